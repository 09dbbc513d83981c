"""The typed client of the hub's REST API."""

from collections.abc import Iterator, Mapping, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, TypeVar

from collegium.client import artifacts
from collegium.client.events import Event, EventStream
from collegium.client.session import Session, parse_response
from collegium.common.hub_errors import HubRejectedError, HubUnavailableError
from collegium.common.system.files import atomic_write
from contracts.api.base import ResponseModel
from contracts.api.council import CouncilResponse, GovernanceActionResponse
from contracts.api.drafts import TaskTemplateResponse
from contracts.api.enrolment import EnrolmentDecisionResponse, EnrolmentResponse, InviteResponse
from contracts.api.identity import SessionResponse, TicketResponse, TokenResponse, TokenSecretResponse
from contracts.api.ledger import FaultResponse, PointsResponse
from contracts.api.lifecycle import TaskStatus
from contracts.api.models import ModelResponse
from contracts.api.nodes import NodeResponse
from contracts.api.rounds import RoundResponse
from contracts.api.statistics import DatasetStatistics, StatisticsResponse
from contracts.api.status import EgressSummary, NetworkStatus
from contracts.api.tasks import ImprovementResponse, TaskResponse
from contracts.api.withdrawals import WithdrawalResponse
from contracts.protocol.governance_actions import GovernanceActionFile
from contracts.protocol.terms import Terms

if TYPE_CHECKING:
    from contracts.validation.results import Validation
    from contracts.validation.statistics import NetworkValidation

Item = TypeVar("Item", bound=ResponseModel)


class Client(Session):
    """Client of the hub's REST API.

    Methods that return an iterator fetch further pages on demand. Every method may raise ``HubRejectedError``
    or ``HubUnavailableError``. For operations without a method, use ``get``, ``post``, ``put`` and
    ``delete``.

    Args:
        url: The hub's base URL.
        token: An API token, or None for the operations that need no authentication.
        timeout_s: The timeout of each socket operation.
        max_attempts: How often ``post`` and ``put`` are tried when the hub is unreachable or busy.
        transport: A custom httpx transport, for example in tests.

    Example:
        ```python
        from collegium import Client

        with Client("https://hub.example.org", token) as hub:
            for round_ in hub.rounds(task=1):
                print(round_.round, round_.phase)
        ```
    """

    # Governance actions

    def council(self) -> CouncilResponse:
        """Return the council's members and its signature threshold."""
        return parse_response(CouncilResponse, self.get("/v1/council"))

    def actions(self, status: str | None = None) -> Iterator[GovernanceActionResponse]:
        """List governance actions, newest first, optionally filtered by a ``status`` such as "waiting"."""
        return self._list(GovernanceActionResponse, "/v1/governance-actions", status=status)

    def action(self, digest: str) -> GovernanceActionResponse:
        """Return the governance action with this digest."""
        return parse_response(GovernanceActionResponse, self.get(f"/v1/governance-actions/{digest}"))

    def action_spec(self, digest: str) -> bytes:
        """Return the JSON spec of the task that an action creates. Compare its digest after parsing it."""
        return self.send("GET", f"/v1/governance-actions/{digest}/spec").content

    def submit_action(self, file: GovernanceActionFile) -> GovernanceActionResponse:
        """Send a governance action to the hub, with the council signatures collected so far."""
        return self._post(GovernanceActionResponse, "/v1/governance-actions", file.model_dump(mode="json"))

    def discard_action(self, digest: str) -> None:
        """Remove a pending governance action from the hub."""
        self.delete(f"/v1/governance-actions/{digest}")

    def admit_node(self, node: str, *, signer: str, group: int, name: str) -> GovernanceActionResponse:
        """Draft the governance action that admits a node. It takes effect once the council has signed it.

        Args:
            node: The node's account address.
            signer: The address of the key that signs its round messages.
            group: The group that its points are credited to.
            name: Its display name.
        """
        body = {"node": node, "signer": signer, "group": group, "name": name}
        return self._post(GovernanceActionResponse, "/v1/nodes", body)

    def create_task(self, *, name: str, terms: Terms) -> GovernanceActionResponse:
        """Draft the governance action that creates a task. Upload its spec and initial adapter first."""
        return self._post(GovernanceActionResponse, "/v1/tasks", {"name": name, "terms": terms.model_dump()})

    def pause_task(self, task: int, *, if_match: str | None = None) -> GovernanceActionResponse:
        """Draft the governance action that pauses a task. It takes effect once the council has signed it.

        Pausing aborts the open round without assigning faults.

        Args:
            task: The task's number.
            if_match: An ETag; the request fails if the task has changed since.
        """
        return self._post(GovernanceActionResponse, f"/v1/tasks/{task}/pause", if_match=if_match)

    def unpause_task(self, task: int, *, if_match: str | None = None) -> GovernanceActionResponse | None:
        """Draft the governance action that resumes a paused task once the council has signed it.

        If only its `quality_alert` has paused the task, it goes on at once, and the result is None.

        Args:
            task: The task's number.
            if_match: An ETag; the request fails if the task has changed since.
        """
        action = self.delete(f"/v1/tasks/{task}/pause", if_match=if_match)
        return None if action is None else parse_response(GovernanceActionResponse, action)

    def cancel_task(self, task: int, *, if_match: str | None = None) -> GovernanceActionResponse:
        """Draft the governance action that cancels a task. It takes effect once the council has signed it.

        Args:
            task: The task's number.
            if_match: An ETag; the request fails if the task has changed since.
        """
        return self._post(GovernanceActionResponse, f"/v1/tasks/{task}/cancellation", if_match=if_match)

    # Nodes

    def nodes(self) -> Iterator[NodeResponse]:
        """List all nodes, ordered by address."""
        return self._list(NodeResponse, "/v1/nodes")

    def report_sites(self, node: str, status: NetworkStatus) -> None:
        """Report the status of the hospital sites in the operator's own network."""
        self.send("PUT", f"/v1/nodes/{node}/sites", json=status.model_dump(mode="json"))

    def report_egress(self, node: str, site: str, summary: EgressSummary) -> None:
        """Report a summary of the data that left a site.

        Args:
            node: The address of the operator's own node.
            site: The site's name.
            summary: The summary of its egress log.
        """
        self.send("PUT", f"/v1/nodes/{node}/sites/{site}/egress", json=summary.model_dump(mode="json"))

    def report_statistics(self, node: str, template: str, statistics: DatasetStatistics) -> None:
        """Replace the counts of the operator's own network for the task template with this digest."""
        self.send("PUT", f"/v1/nodes/{node}/statistics/{template}", json=statistics.model_dump())

    def report_validation(self, node: str, task: int, report: "NetworkValidation") -> None:
        """Replace the report of the operator's own network about one of a task's models.

        The hub responds with 404 until it has indexed the final round that produced the model.
        """
        self.send("PUT", f"/v1/nodes/{node}/validations/{task}", json=report.model_dump(mode="json"))

    def report_withdrawal(
        self, node: str, *, task: int, first_round: int, records: int
    ) -> WithdrawalResponse:
        """Report that patients withdrew consent for records that the operator's network trained on.

        Args:
            node: The address of the operator's own node.
            task: The task that trained on the records.
            first_round: The first round that trained on them.
            records: The number of withdrawn records.

        Returns:
            The stored withdrawal, with the models that it affects.
        """
        body = {"task": task, "first_round": first_round, "records": records}
        return self._post(WithdrawalResponse, f"/v1/nodes/{node}/withdrawals", body)

    # Tasks

    def tasks(self) -> Iterator[TaskResponse]:
        """List all tasks on chain, ordered by number."""
        return self._list(TaskResponse, "/v1/tasks")

    def task(self, task: int) -> TaskResponse:
        """Return the task with this number."""
        return parse_response(TaskResponse, self.get(f"/v1/tasks/{task}"))

    def lifecycle(self, task: int) -> TaskStatus:
        """Return what a task waits for, and each network's and hospital's part in it."""
        return parse_response(TaskStatus, self.get(f"/v1/tasks/{task}/lifecycle"))

    # Rounds

    def rounds(self, task: int) -> Iterator[RoundResponse]:
        """List a task's rounds in order."""
        return self._list(RoundResponse, f"/v1/tasks/{task}/rounds")

    def improvements(self, task: int) -> Iterator[ImprovementResponse]:
        """List how much each final or rejected round of a task lowered the validation loss, in order."""
        return self._list(ImprovementResponse, f"/v1/tasks/{task}/improvements")

    def round(self, task: int, round_number: int) -> RoundResponse | None:
        """Return one round of a task, or None if it has not been requested yet."""
        try:
            return parse_response(RoundResponse, self.get(f"/v1/tasks/{task}/rounds/{round_number}"))
        except HubRejectedError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                return None
            raise

    # The ledger

    def points(self, *, task: int | None = None, node: str | None = None) -> Iterator[PointsResponse]:
        """List the reward points that nodes earned per round, in integer on-chain units."""
        return self._list(PointsResponse, "/v1/points", task=task, node=node)

    def faults(self, *, task: int | None = None, node: str | None = None) -> Iterator[FaultResponse]:
        """List nodes' recorded failures in rounds, such as a missed reply, optionally by task or node."""
        return self._list(FaultResponse, "/v1/faults", task=task, node=node)

    # Models and artifacts

    def models(self, task: int | None = None) -> Iterator[ModelResponse]:
        """List the models produced by finalized rounds, newest first, optionally of one task only."""
        return self._list(ModelResponse, "/v1/models", task=task)

    def validation(self, task: int, model: str | None = None) -> "Validation | None":
        """Return a model's metrics on the networks' test patients, or None if no network has reported.

        Args:
            task: The task's number.
            model: The model's digest. Default: the task's latest.
        """
        from contracts.validation.results import Validation

        try:
            found = parse_response(Validation, self.get(f"/v1/tasks/{task}/validation", model=model))
        except HubRejectedError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                return None
            raise
        if model not in (None, found.model_digest):
            raise HubUnavailableError(f"the hub sent the validation of another model than {model}")
        return found

    def download_validation(self, task: int, model: str, folder: Path) -> "Validation | None":
        """Save a model's validation in its folder, and return it.

        If there is none, an earlier file is removed.
        """
        from contracts.validation.results import VALIDATION_FILE

        if (found := self.validation(task, model)) is None:
            (folder / VALIDATION_FILE).unlink(missing_ok=True)
        else:
            atomic_write(folder / VALIDATION_FILE, found.model_dump_json().encode())
        return found

    def study_report(self, task: int, model: str | None = None) -> str:
        """Return the study report of a task's validated model, by default of the latest, as HTML."""
        return self.send(
            "GET", f"/v1/tasks/{task}/study-report", params={"model": model} if model else {}
        ).text

    def task_templates(self) -> Iterator[TaskTemplateResponse]:
        """List the task templates, from which an admin can create tasks."""
        return self._list(TaskTemplateResponse, "/v1/task-templates")

    def put_task_template(self, spec_digest: str) -> TaskTemplateResponse:
        """Publish a task spec as a template. Upload the spec and its initial adapter first."""
        return parse_response(TaskTemplateResponse, self.put(f"/v1/task-templates/{spec_digest}"))

    def delete_task_template(self, spec_digest: str) -> None:
        """Remove a task template."""
        self.delete(f"/v1/task-templates/{spec_digest}")

    def template_spec(self, template: str) -> bytes:
        """Return the JSON of a task template's spec. Compare its digest after parsing it."""
        return self.send("GET", f"/v1/task-templates/{template}/spec").content

    def statistics(self, template: str) -> Iterator[StatisticsResponse]:
        """List the counts that the networks have reported for the task template with this digest."""
        return self._list(StatisticsResponse, f"/v1/task-templates/{template}/statistics")

    def model_card(self, digest: str) -> str:
        """Return the text of the model card for the model with this digest."""
        return self.send("GET", f"/v1/models/{digest}/card").text

    def upload(self, digest: str, file: Path) -> None:
        """Upload a file as the artifact with this SHA-256 digest. Large uploads are resumable."""
        artifacts.upload(self, digest, file)

    def upload_bytes(self, digest: str, data: bytes) -> None:
        """Upload bytes as the artifact with this SHA-256 digest."""
        self.send("PUT", f"/v1/artifacts/{digest}", content=data)

    def download(self, digest: str, file: Path) -> None:
        """Download an artifact. The file appears only when it is complete and matches the digest."""
        artifacts.download(self, digest, file)

    # Exports for auditors

    def export_evidence(self, task: int, file: BinaryIO) -> None:
        """Write a task's evidence bundle, a zip archive, to an open binary file."""
        artifacts.download_export(self, f"/v1/tasks/{task}/evidence", file)

    def export_audit_log(self, file: BinaryIO) -> None:
        """Write the complete audit log to an open binary file."""
        artifacts.download_export(self, "/v1/audit/export", file)

    # Events

    def events(self, *, after: int | None = None, for_s: float | None = None) -> Iterator[Event]:
        """Yield the hub's events as they happen, reconnecting after outages without missing any.

        Args:
            after: The ID of the last event already seen, or None to start from now.
            for_s: Stop at the first heartbeat after this many seconds, at most 15 s later. None never stops.
        """
        return (event for events in self.follow(after=after, for_s=for_s) for event in events)

    def follow(self, *, after: int | None = None, for_s: float | None = None) -> Iterator[tuple[Event, ...]]:
        """Yield the hub's events live, each in a 1-tuple, and an empty tuple on each connection.

        It reconnects after outages. After the first empty tuple no event is missed, so that is the moment to
        read the current state.

        Args:
            after: The ID of the last event already seen, or None to start from now.
            for_s: How long to read, or None for no limit.
        """
        return EventStream(self, after, for_s=for_s).batches()

    # Enrolment

    def enrolments(self) -> Iterator[EnrolmentResponse]:
        """List enrolments, oldest first."""
        return self._list(EnrolmentResponse, "/v1/enrolments")

    def invite_network(self, network: str, *, group: int, ttl_s: int) -> InviteResponse:
        """Create an invite with which one network can enrol.

        Args:
            network: The network's name.
            group: The group that its node will join.
            ttl_s: How long the invite is valid.
        """
        body = {"network": network, "group": group, "ttl_s": ttl_s}
        return self._post(InviteResponse, "/v1/enrolments/invites", body)

    def approve_enrolment(self, enrolment: int, check_number: str | None = None) -> EnrolmentDecisionResponse:
        """Approve an enrolment and draft the governance action that admits its node.

        Args:
            enrolment: The enrolment's ID.
            check_number: The fingerprint of the network's signed statement, as its operator gave it to you,
                for example by phone. If given, the hub approves only if it matches.
        """
        body = {"check_number": check_number}
        return self._post(EnrolmentDecisionResponse, f"/v1/enrolments/{enrolment}/approval", body)

    def end_enrolment(self, enrolment: int) -> EnrolmentDecisionResponse:
        """End an approved enrolment and draft the governance action that dismisses its node."""
        return self._post(EnrolmentDecisionResponse, f"/v1/enrolments/{enrolment}/end")

    def refuse_enrolment(self, enrolment: int, reason: str) -> EnrolmentResponse:
        """Reject an enrolment with a reason."""
        return self._post(EnrolmentResponse, f"/v1/enrolments/{enrolment}/refusal", {"reason": reason})

    # Tokens

    def tokens(self) -> Iterator[TokenResponse]:
        """List the API tokens that are not revoked, oldest first."""
        return self._list(TokenResponse, "/v1/tokens")

    def current_token(self) -> TokenResponse:
        """Return the details of the API token that this client uses."""
        return parse_response(TokenResponse, self.get("/v1/tokens/current"))

    def create_token(
        self,
        name: str,
        role: str,
        *,
        ttl_s: int,
        node: str | None = None,
        operations: Sequence[str] | None = None,
        read_only: bool = False,
    ) -> TokenSecretResponse:
        """Create an API token. The response holds its secret.

        Args:
            name: A label for the token.
            role: The role whose permissions it has.
            ttl_s: How long it is valid.
            node: The address of the node that it is bound to, if any.
            operations: The operations that it is restricted to, or None for all that the role allows.
            read_only: Allow only operations that change nothing. Such a token may outlive an operator's own.
        """
        body = {"name": name, "role": role, "ttl_s": ttl_s, "node": node, "operations": operations}
        return self._post(TokenSecretResponse, "/v1/tokens", body | {"read_only": read_only})

    def rotate_token(self, token: int) -> TokenSecretResponse:
        """Replace a token's secret. The old secret stops working at once."""
        return self._post(TokenSecretResponse, f"/v1/tokens/{token}/rotation")

    def revoke_token(self, token: int | None = None) -> None:
        """Revoke the token with this ID, or by default the one that this client uses."""
        self.delete(f"/v1/tokens/{'current' if token is None else token}")

    # Sessions

    def sessions(self) -> Iterator[SessionResponse]:
        """List the active dashboard sessions, ordered by ID."""
        return self._list(SessionResponse, "/v1/sessions")

    def end_session(self, session: int) -> None:
        """Sign a dashboard session out at once."""
        self.delete(f"/v1/sessions/{session}")

    def dashboard_ticket(self) -> TicketResponse:
        """Create a single-use link that signs a browser in to the dashboard."""
        return self._post(TicketResponse, "/dashboard/tickets")

    def _post(
        self, model: type[Item], path: str, body: Mapping[str, Any] | None = None, if_match: str | None = None
    ) -> Item:
        return parse_response(model, self.post(path, body, if_match=if_match))

    def _list(self, model: type[Item], path: str, **query: str | int | None) -> Iterator[Item]:
        return (parse_response(model, item) for item in self.items(path, **query))
