"""Site status and egress summaries, as networks report them. The hub cannot verify these reports."""

from collections import Counter, defaultdict
from dataclasses import dataclass

from sqlalchemy import case, select

from collegium.common.web.errors import NotFoundError
from contracts.api.nodes import NetworkStatusResponse, PrivacySpentResponse, SiteEgressResponse, SiteResponse
from contracts.api.status import EgressSummary, NetworkStatus, TaskEgress
from contracts.versions import NODE_MESSAGES
from orchestrator.chain.projection.lookups import require_node, require_task
from orchestrator.chain.projection.queries import ProjectionRepository
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, UnitOfWork
from orchestrator.events.queries import StreamRepository
from orchestrator.events.rules import Announcement
from orchestrator.governance.members.policies import require_operator
from orchestrator.governance.members.tables import Contact, ReportedSite
from orchestrator.tasks.lifecycle import store_reports
from orchestrator.web.access.principal import Principal

NO_STATUS = NetworkStatusResponse(last_contact_unix_s=None, certificate_expires_unix_s=None, sites=())


@dataclass(frozen=True)
class StatusService:
    """Stores status reports. An unchanged report creates no audit row and no event."""

    database: Database
    clock: WallClock

    def report(self, caller: Principal, node: str, status: NetworkStatus) -> NetworkStatusResponse:
        """Replace a network's reported sites and tasks, record the time of contact, and return its status.

        Emits a `sites.reported` event if anything but the tasks and the jobs' progress changed. The egress
        summary of a site that no longer shares it is deleted.

        Args:
            caller: Must be the network's operator.
            node: The network's node address.
            status: All of its sites; sites that are left out are deleted.

        Raises:
            NotAllowedError: The caller is not the network's operator.
            NotFoundError: The node was never admitted.
        """
        require_operator(caller, node)
        now_unix_s = self.clock.now_unix_s()
        with self.database.write() as unit:
            require_node(unit, node)
            before = load_statuses(unit, node).get(node, NO_STATUS)
            jobs = [job.model_dump() for job in status.jobs]
            unit.merge(
                Contact(
                    node,
                    now_unix_s,
                    status.certificate_expires_unix_s,
                    jobs,
                    status.version,
                    status.unnamed_sites,
                )
            )
            store_reports(unit, node, status.tasks, now_unix_s)
            known = {site.name: site for site in unit.scalars(select(ReportedSite).filter_by(node=node))}
            for reported in status.sites:
                site = known.pop(reported.name, None) or ReportedSite(
                    node, reported.name, reported.problem, now_unix_s
                )
                if site.problem != reported.problem:
                    site.problem, site.since_unix_s = reported.problem, now_unix_s
                site.certificate_expires_unix_s = reported.certificate_expires_unix_s
                site.version = reported.version
                if site.summary_unix_s is not None and not reported.shares_summary:
                    site.summary = site.summary_unix_s = None
                unit.add(site)
            for gone in known.values():
                unit.delete(gone)
            unit.flush()
            after = load_statuses(unit, node)[node]
            if after != before.model_copy(update={"last_contact_unix_s": now_unix_s}):
                unit.note_change()
                event = Announcement("sites.reported", node=node, facts={"sites": len(after.sites)})
                unit[StreamRepository].append(event, now_unix_s)
            return after

    def report_egress(
        self, caller: Principal, node: str, name: str, summary: EgressSummary
    ) -> SiteEgressResponse:
        """Replace and return the summary of the data that has left one hospital site.

        Args:
            caller: Must be the network's operator.
            node: The network's node address.
            name: Name of a site in the network's status report.
            summary: The site's summary of its egress log.

        Raises:
            NotAllowedError: The caller is not the network's operator.
            NotFoundError: The network has not reported this site.
        """
        require_operator(caller, node)
        with self.database.write() as unit:
            site = unit.get(ReportedSite, (node, name))
            if site is None:
                raise NotFoundError(f"{node} has not reported a site named {name}")
            if site.summary != (text := summary.model_dump_json()):
                site.summary, site.summary_unix_s = text, self.clock.now_unix_s()
            return SiteEgressResponse.from_source(summary, site=name, reported_unix_s=site.summary_unix_s)


def load_statuses(unit: UnitOfWork, node: str | None = None) -> dict[str, NetworkStatusResponse]:
    """Return the last reported status of one network or of all, keyed by node address."""
    only = {} if node is None else {"node": node}
    sites = defaultdict(list)
    for site in sorted(unit.scalars(select(ReportedSite).filter_by(**only)), key=lambda site: site.name):
        sites[site.node].append(SiteResponse.model_validate(site))
    return {
        contact.node: NetworkStatusResponse.from_source(
            contact,
            sites=sites[contact.node],
            is_compatible=contact.version is None or NODE_MESSAGES.is_used_by(contact.version),
        )
        for contact in unit.scalars(select(Contact).filter_by(**only))
    }


def load_egress(unit: UnitOfWork, node: str) -> list[SiteEgressResponse]:
    """Return the summaries of outgoing data that a network's hospitals share, sorted by site name."""
    query = select(ReportedSite.name, ReportedSite.summary_unix_s, ReportedSite.summary).filter_by(node=node)
    return [
        SiteEgressResponse.from_source(
            EgressSummary.model_validate_json(text), site=name, reported_unix_s=unix_s
        )
        for name, unix_s, text in sorted(unit.execute(query), key=lambda row: str(row.name))
        if text is not None
    ]


def load_privacy_spent(unit: UnitOfWork, task: int) -> list[PrivacySpentResponse]:
    """Return the privacy budget spent on a task by each network that ever approved it.

    Raises:
        NotFoundError: The task does not exist.
    """
    digest = require_task(unit, task).terms.spec_digest
    # A hospital that is only counted is one more that has not reported its noise.
    sites = Counter({each.node: each.unnamed_sites for each in unit.scalars(select(Contact))})
    reported: dict[str, list[TaskEgress]] = defaultdict(list)
    for node, text in unit.execute(
        select(ReportedSite.node, case((ReportedSite.summary.contains(digest), ReportedSite.summary)))
    ):
        sites[node] += 1
        tasks = () if text is None else EgressSummary.model_validate_json(text).tasks
        reported[node] += [each for each in tasks if each.spec_digest == digest]
    return [
        PrivacySpentResponse.from_sites(node, sites[node], reported[node])
        for node in unit[ProjectionRepository].approvals(task)
    ]
