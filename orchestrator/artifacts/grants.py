"""Grants: tokens with which a drawn node downloads a round's artifacts, and a proposer uploads its own.

The round coordinator sends them with its requests. However many grants a node gets, it can upload only a few
files per round, none larger than a proposal file or a report.
"""

from dataclasses import dataclass

from sqlalchemy import delete, select

from collegium.common.web.errors import ConflictError, NotAllowedError, TooLargeError
from contracts.api.rounds import GrantResponse
from contracts.protocol.messages import MAX_REPORT_BYTES
from contracts.task.proposal import get_proposal_format
from orchestrator.artifacts.checks import load_spec
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.artifacts.tables import UploadGrant
from orchestrator.audit.service import mask_digest
from orchestrator.chain.projection.lookups import require_drawn, require_round, require_task
from orchestrator.database import Database
from orchestrator.identity.revocation import collect_issuers
from orchestrator.identity.tables import TokenRecord
from orchestrator.identity.tokens import TokenCreateRequest, TokenService
from orchestrator.web.access.principal import GRANT, Principal

OPERATIONS = ("get_artifact", "get_artifact_size", "put_artifact")
TTL_S = 7 * 86_400
"""A node whose grant has expired asks the coordinator for a new one."""
MAX_FILES = 4
"""An adapter and its report, twice: a node may have to train again after a reorganisation."""


@dataclass(frozen=True)
class Grants:
    """Creates grants, and checks uploads against them."""

    database: Database
    artifacts: ArtifactStore
    tokens: TokenService

    def create(self, task: int, round_number: int, node: str, by: Principal) -> GrantResponse:
        """Create a grant: an API token with which a proposer or voter transfers an open round's artifacts.

        The node's previous grant for the task is revoked.

        A node that was dismissed after the draw gets a grant too, so that the coordinator carries on. Like
        all of that node's tokens, it does not authenticate.

        Args:
            task: Task number.
            round_number: Round number.
            node: Address of a drawn node.
            by: The caller, from whom the grant is derived.

        Raises:
            NotFoundError: The round does not exist.
            ConflictError: It is closed.
            NotAllowedError: The node was not drawn.
        """
        with self.database.read() as unit:
            state, terms = require_round(unit, task, round_number), require_task(unit, task).terms
        if state.phase.closed:
            raise ConflictError(f"round {round_number} of task {task} is closed", code="wrong_phase")
        require_drawn(state, node)
        max_bytes = 0
        if node in state.proposers:
            spec = load_spec(self.artifacts, terms.spec_digest)
            max_bytes = max(get_proposal_format(spec).file_bytes, MAX_REPORT_BYTES)
        request = TokenCreateRequest(
            name=GRANT, role="operator", node=node, operations=OPERATIONS, ttl_s=TTL_S
        )
        with self.database.write() as unit:
            files = []
            if (last := unit.get(UploadGrant, (task, node))) is not None:
                unit.execute(delete(TokenRecord).filter_by(id=last.token, node=node, name=GRANT))
                files = last.files if last.round == round_number else []
            issuers = collect_issuers(unit, by, self.tokens.clock.now_unix_s())
            token = self.tokens.add(unit, request, issued_by=by.name, issuers=issuers)
            unit.merge(UploadGrant(task, node, round_number, token.token, max_bytes, files))
        return GrantResponse(secret=token.secret)

    def authorize_upload(self, principal: Principal, digest: str, size_bytes: int | None) -> None:
        """Check and count an upload against the limits of a node's per-round API token (its grant).

        Call this before any of the upload is stored.

        Args:
            principal: The uploading node.
            digest: The artifact's digest.
            size_bytes: Its announced size, or None if unknown.

        Raises:
            NotAllowedError: The token is not a proposer's grant, or its files for the round are used up.
            TooLargeError: The size is unknown, or larger than a proposal file.
        """
        with self.database.write() as unit:
            grant = unit.scalar(select(UploadGrant).filter_by(token=principal.token, node=principal.node))
            if principal.name != GRANT or grant is None or not grant.max_bytes:
                raise NotAllowedError(
                    "a node stores files only with the grant of a proposer", code="no_grant"
                )
            if size_bytes is None or size_bytes > grant.max_bytes:
                raise TooLargeError(f"an upload must state its size, at most {grant.max_bytes} bytes")
            if (file := mask_digest(digest)) not in grant.files:
                if len(grant.files) >= MAX_FILES:
                    raise NotAllowedError(
                        f"a proposer stores {MAX_FILES} files in a round", code="grant_used"
                    )
                grant.files = [*grant.files, file]
