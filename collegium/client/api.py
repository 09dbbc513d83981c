"""The hub's usual operations as methods, the others by ``Session``; each may raise ``HubError``."""

from collections.abc import Iterator, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import BinaryIO, TypeVar

from collegium.client import artifacts
from collegium.client.errors import HubRejectedError
from collegium.client.events import Event, EventStream
from collegium.client.session import Session, parse_response
from contracts.api.base import ResponseModel
from contracts.api.comparison import ComparisonResponse
from contracts.api.council import CouncilResponse, GovernanceActionResponse
from contracts.api.drafts import TaskTemplateResponse
from contracts.api.enrolment import EnrolmentDecisionResponse, EnrolmentResponse, InviteResponse
from contracts.api.events import DeliveryResponse, WebhookResponse, WebhookSecretResponse
from contracts.api.identity import SessionResponse, TicketResponse, TokenResponse, TokenSecretResponse
from contracts.api.ledger import FaultResponse, PointsResponse
from contracts.api.models import ModelResponse
from contracts.api.nodes import NodeResponse
from contracts.api.rounds import RoundResponse
from contracts.api.status import EgressSummary, NetworkStatus
from contracts.api.tasks import TaskResponse
from contracts.api.withdrawals import WithdrawalResponse
from contracts.protocol.governance_actions import GovernanceActionFile
from contracts.protocol.terms import Terms

Item = TypeVar("Item", bound=ResponseModel)


class Client(Session):
    """A session with the hub, in the name of a token."""

    # The council's orders

    def council(self) -> CouncilResponse:
        """Its members, and how many must sign."""
        return parse_response(CouncilResponse, self.get("/v1/council"))

    def actions(self, status: str | None = None) -> Iterator[GovernanceActionResponse]:
        """Orders, newest first; all, or those ``waiting``."""
        return self._list(GovernanceActionResponse, "/v1/governance-actions", status=status)

    def action(self, digest: str) -> GovernanceActionResponse:
        """One of them."""
        return parse_response(GovernanceActionResponse, self.get(f"/v1/governance-actions/{digest}"))

    def submit_action(self, file: GovernanceActionFile) -> GovernanceActionResponse:
        """Hand in an order with the signatures that it has."""
        return parse_response(
            GovernanceActionResponse, self.post("/v1/governance-actions", file.model_dump(mode="json"))
        )

    def discard_action(self, digest: str) -> None:
        """Have the hub forget an order."""
        self.delete(f"/v1/governance-actions/{digest}")

    def admit_node(self, node: str, *, signer: str, group: int, name: str) -> GovernanceActionResponse:
        """Draft a node's admission."""
        body = {"node": node, "signer": signer, "group": group, "name": name}
        return parse_response(GovernanceActionResponse, self.post("/v1/nodes", body))

    def create_task(self, *, name: str, terms: Terms) -> GovernanceActionResponse:
        """Draft a task's creation; its spec and initial adapter are stored already."""
        return parse_response(
            GovernanceActionResponse, self.post("/v1/tasks", {"name": name, "terms": terms.model_dump()})
        )

    def pause_task(self, task: int, *, if_match: str | None = None) -> GovernanceActionResponse:
        """Draft the order to abort the open round, without faults, and open no other."""
        return parse_response(
            GovernanceActionResponse, self.post(f"/v1/tasks/{task}/pause", if_match=if_match)
        )

    def unpause_task(self, task: int, *, if_match: str | None = None) -> GovernanceActionResponse:
        """Draft the order to let rounds be requested again."""
        return parse_response(
            GovernanceActionResponse, self.delete(f"/v1/tasks/{task}/pause", if_match=if_match)
        )

    def cancel_task(self, task: int, *, if_match: str | None = None) -> GovernanceActionResponse:
        """Draft the order to end a task."""
        return parse_response(
            GovernanceActionResponse, self.post(f"/v1/tasks/{task}/cancellation", if_match=if_match)
        )

    # Nodes

    def nodes(self) -> Iterator[NodeResponse]:
        """All nodes, by address."""
        return self._list(NodeResponse, "/v1/nodes")

    def report_sites(self, node: str, status: NetworkStatus) -> None:
        """Say how the operator's own network is."""
        self.send("PUT", f"/v1/nodes/{node}/sites", json=status.model_dump(mode="json"))

    def report_egress(self, node: str, site: str, summary: EgressSummary) -> None:
        """Say what left one of its sites."""
        self.send("PUT", f"/v1/nodes/{node}/sites/{site}/egress", json=summary.model_dump(mode="json"))

    def report_withdrawal(
        self, node: str, *, task: int, first_round: int, records: int
    ) -> WithdrawalResponse:
        """Say that records of the operator's own network were withdrawn."""
        body = {"task": task, "first_round": first_round, "records": records}
        return parse_response(WithdrawalResponse, self.post(f"/v1/nodes/{node}/withdrawals", body))

    # Tasks

    def tasks(self) -> Iterator[TaskResponse]:
        """All tasks on chain, by number."""
        return self._list(TaskResponse, "/v1/tasks")

    def task(self, task: int) -> TaskResponse:
        """A task on chain."""
        return parse_response(TaskResponse, self.get(f"/v1/tasks/{task}"))

    # Rounds

    def rounds(self, task: int) -> Iterator[RoundResponse]:
        """A task's rounds, by number."""
        return self._list(RoundResponse, f"/v1/tasks/{task}/rounds")

    def round(self, task: int, round_number: int) -> RoundResponse | None:
        """A round; None before it is requested."""
        try:
            return parse_response(RoundResponse, self.get(f"/v1/tasks/{task}/rounds/{round_number}"))
        except HubRejectedError as error:
            if error.status == HTTPStatus.NOT_FOUND:
                return None
            raise

    # The ledger

    def points(self, *, task: int | None = None, node: str | None = None) -> Iterator[PointsResponse]:
        """Points in units, by task, round and node."""
        return self._list(PointsResponse, "/v1/points", task=task, node=node)

    def faults(self, *, task: int | None = None, node: str | None = None) -> Iterator[FaultResponse]:
        """Faults, by task, round and node."""
        return self._list(FaultResponse, "/v1/faults", task=task, node=node)

    # Models and artifacts

    def models(self, task: int | None = None) -> Iterator[ModelResponse]:
        """The models of final rounds, newest first; all, or a task's."""
        return self._list(ModelResponse, "/v1/models", task=task)

    def compare_models(self, a: str, b: str) -> ComparisonResponse:
        """The results of b less those of a."""
        return parse_response(ComparisonResponse, self.get("/v1/models/compare", a=a, b=b))

    def task_templates(self) -> Iterator[TaskTemplateResponse]:
        """The base models that a draft can choose from."""
        return self._list(TaskTemplateResponse, "/v1/task-templates")

    def put_task_template(self, spec_digest: str) -> TaskTemplateResponse:
        """Offer a spec as a template; it and its initial adapter are stored already."""
        return parse_response(TaskTemplateResponse, self.put(f"/v1/task-templates/{spec_digest}"))

    def delete_task_template(self, spec_digest: str) -> None:
        """Take an task_template off the list."""
        self.delete(f"/v1/task-templates/{spec_digest}")

    def model_card(self, digest: str) -> str:
        """What is known of a model, as a document for people."""
        return self.send("GET", f"/v1/models/{digest}/card").text

    def upload(self, digest: str, file: Path) -> None:
        """Store a file's bytes under their digest."""
        artifacts.upload(self, digest, file)

    def upload_bytes(self, digest: str, data: bytes) -> None:
        """Store bytes under their digest."""
        self.send("PUT", f"/v1/artifacts/{digest}", content=data)

    def download(self, digest: str, file: Path) -> None:
        """Write an artifact to a file, which appears when it is whole and right."""
        artifacts.download(self, digest, file)

    # What auditors take away

    def export_evidence(self, task: int, file: BinaryIO) -> None:
        """Write a task's evidence bundle."""
        artifacts.download_export(self, f"/v1/tasks/{task}/evidence", file)

    def export_audit_log(self, file: BinaryIO) -> None:
        """Write the whole audit log."""
        artifacts.download_export(self, "/v1/audit/export", file)

    # What happens

    def events(self, *, after: int | None = None, for_s: float | None = None) -> Iterator[Event]:
        """Every event after a number (None: from now on), also those while the hub or the network was away.

        For ever, or until the first sign of life after ``for_s``: at most 15 s later.
        """
        return (event for events in self.follow(after=after, for_s=for_s) for event in events)

    def follow(self, *, after: int | None = None, for_s: float | None = None) -> Iterator[tuple[Event, ...]]:
        """The same, and nothing, ``()``, whenever the stream has begun: from then on nothing is missed."""
        return EventStream(self, after, for_s=for_s).batches()

    # Networks on their way in

    def enrolments(self) -> Iterator[EnrolmentResponse]:
        """Enrolments, oldest first."""
        return self._list(EnrolmentResponse, "/v1/enrolments")

    def invite_network(self, network: str, *, group: int, ttl_s: int) -> InviteResponse:
        """Make an invite for one network."""
        body = {"network": network, "group": group, "ttl_s": ttl_s}
        return parse_response(InviteResponse, self.post("/v1/enrolments/invites", body))

    def approve_enrolment(self, enrolment: int, check_number: str | None = None) -> EnrolmentDecisionResponse:
        """Draft the admission of the network's node; with a check number, only if it is the statement's."""
        body = {"check_number": check_number}
        return parse_response(
            EnrolmentDecisionResponse, self.post(f"/v1/enrolments/{enrolment}/approval", body)
        )

    def end_enrolment(self, enrolment: int) -> EnrolmentDecisionResponse:
        """End an approved enrolment, and draft the order that dismisses its node."""
        return parse_response(EnrolmentDecisionResponse, self.post(f"/v1/enrolments/{enrolment}/end"))

    def refuse_enrolment(self, enrolment: int, reason: str) -> EnrolmentResponse:
        """Say no to a statement."""
        return parse_response(
            EnrolmentResponse, self.post(f"/v1/enrolments/{enrolment}/refusal", {"reason": reason})
        )

    # Tokens

    def tokens(self) -> Iterator[TokenResponse]:
        """The tokens that were not revoked, oldest first."""
        return self._list(TokenResponse, "/v1/tokens")

    def current_token(self) -> TokenResponse:
        """The token of this session."""
        return parse_response(TokenResponse, self.get("/v1/tokens/current"))

    def create_token(
        self,
        name: str,
        role: str,
        *,
        ttl_s: int,
        node: str | None = None,
        operations: Sequence[str] | None = None,
    ) -> TokenSecretResponse:
        """Make a token."""
        body = {"name": name, "role": role, "ttl_s": ttl_s, "node": node, "operations": operations}
        return parse_response(TokenSecretResponse, self.post("/v1/tokens", body))

    def rotate_token(self, token: int) -> TokenSecretResponse:
        """Give a token a new secret; the old one is worthless at once."""
        return parse_response(TokenSecretResponse, self.post(f"/v1/tokens/{token}/rotation"))

    def revoke_token(self, token: int | None = None) -> None:
        """Make a token worthless at once; without a number, the one that asks."""
        self.delete(f"/v1/tokens/{'current' if token is None else token}")

    # Webhooks

    def webhooks(self) -> Iterator[WebhookResponse]:
        """The receivers, by number."""
        return self._list(WebhookResponse, "/v1/webhooks")

    def create_webhook(self, url: str, kinds: Sequence[str] = ()) -> WebhookSecretResponse:
        """Tell a receiver of what happens from now on."""
        return parse_response(
            WebhookSecretResponse, self.post("/v1/webhooks", {"url": url, "kinds": list(kinds)})
        )

    def delete_webhook(self, webhook: int) -> None:
        """Tell a receiver nothing more."""
        self.delete(f"/v1/webhooks/{webhook}")

    def deliveries(self, webhook: int) -> Iterator[DeliveryResponse]:
        """A receiver's deliveries, newest first."""
        return self._list(DeliveryResponse, f"/v1/webhooks/{webhook}/deliveries")

    def replay_delivery(self, webhook: int, delivery: int) -> DeliveryResponse:
        """Deliver once more."""
        return parse_response(
            DeliveryResponse, self.post(f"/v1/webhooks/{webhook}/deliveries/{delivery}/replay")
        )

    # Sessions

    def sessions(self) -> Iterator[SessionResponse]:
        """The browsers that are signed in, by number."""
        return self._list(SessionResponse, "/v1/sessions")

    def end_session(self, session: int) -> None:
        """Sign a browser out at once."""
        self.delete(f"/v1/sessions/{session}")

    def dashboard_ticket(self) -> TicketResponse:
        """A link that signs one browser in, once."""
        return parse_response(TicketResponse, self.post("/dashboard/tickets"))

    def _list(self, model: type[Item], path: str, **query: str | int | None) -> Iterator[Item]:
        return (parse_response(model, item) for item in self.items(path, **query))
