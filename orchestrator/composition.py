"""Composition root: builds the hub's services and their dependencies from the settings."""

from collegium.common.access.refusals import RefusalLog
from contracts.protocol.deployment import Deployment
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.artifacts.grants import Grants
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.artifacts.receiving import Space
from orchestrator.artifacts.service import ArtifactService
from orchestrator.audit.self_check import AuditSelfCheck
from orchestrator.audit.service import AuditedDatabase
from orchestrator.chain.outbox.gas_allowance import GasAllowance
from orchestrator.chain.rules import ContractSigners
from orchestrator.chain.signatures import SignatureService
from orchestrator.chain.signers import RpcContractSigners
from orchestrator.common.clock import WallClock
from orchestrator.database import Database, SqlDatabase, connect_database
from orchestrator.events.feed import EventFeed
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.governance.drafts.service import DraftService
from orchestrator.governance.enrolment.service import EnrolmentService
from orchestrator.governance.members.policies import PolicyService
from orchestrator.governance.members.status import StatusService
from orchestrator.governance.members.withdrawals import WithdrawalService
from orchestrator.identity.node_sign_in import NodeSignInService
from orchestrator.identity.sessions import SessionService
from orchestrator.identity.tokens import TokenService
from orchestrator.identity.users import UserService
from orchestrator.models.validation import ValidationService
from orchestrator.options import AppOptions
from orchestrator.reports.evidence import EvidenceService
from orchestrator.rounds.comments import CommentService
from orchestrator.rounds.messages.service import MessageService
from orchestrator.settings import Settings, SettingsError, describe_setting
from orchestrator.tasks.queries import SpecRepository
from orchestrator.web.access.api_limits import Throttle
from orchestrator.web.access.concurrency_limiter import RequestSlots
from orchestrator.web.idempotency.service import IdempotencyService
from orchestrator.web.services import Services


def build_services(
    unaudited: Database,
    artifacts: ArtifactStore,
    deployment: Deployment,
    clock: WallClock,
    options: AppOptions,
    contract_signers: ContractSigners | None,
) -> Services:
    """Create all services that the routes use.

    Args:
        unaudited: The plain database; most services get an audited wrapper around it.
        artifacts: Store for adapters, reports and specs.
        deployment: The consortium's contracts.
        clock: Source of the current time.
        options: Public URL, limits and quotas.
        contract_signers: Verifies ERC-1271 wallet signatures, if available.
    """
    database = AuditedDatabase(unaudited, clock)
    tokens, throttle = TokenService(database, clock), Throttle(options.limits)
    signatures = SignatureService(contract_signers, throttle)
    actions = GovernanceActionService(database, artifacts, deployment, clock, signatures)
    allowance = GasAllowance(options.node_gas_daily)
    return Services(
        database,
        clock,
        tokens,
        options,
        throttle,
        signatures,
        actions,
        RequestSlots(),
        # Writes by unauthenticated clients are not audited as changes; refusals have their own rows.
        NodeSignInService(unaudited, clock, tokens, deployment, options.public_url, signatures),
        RefusalLog(unaudited, clock.now_unix_s),
        DraftService(database, artifacts, actions),
        EvidenceService(database, artifacts, deployment, options.rpc_urls),
        EventFeed(database, tokens.filter_valid),
        ArtifactService(
            database,
            artifacts,
            Grants(database, artifacts, tokens),
            clock,
            options.artifact_daily_bytes,
            lambda unit, digest: unit[SpecRepository].names_file(digest),
        ),
        MessageService(database, artifacts, deployment, clock, signatures, allowance),
        PolicyService(database, clock),
        StatusService(database, clock),
        WithdrawalService(database, clock),
        SessionService(database, clock),
        UserService(database, clock),
        CommentService(database, clock),
        AuditSelfCheck(database, clock),
        deployment,
        EnrolmentService(database, deployment, clock, signatures, actions),
        ValidationService(database, artifacts, clock),
        IdempotencyService(database, clock),
    )


def open_database(settings: Settings) -> SqlDatabase:
    """Connect to the configured database."""
    return connect_database(settings.database_url)


def open_signers(settings: Settings, deployment: Deployment) -> ContractSigners | None:
    """Create the verifier for ERC-1271 wallet signatures, or return None if `rpc_url` is not set."""
    if settings.rpc_url is None:
        return None
    return RpcContractSigners(settings.chain_rpc_urls(), deployment)


def open_artifacts(settings: Settings) -> ArtifactStore:
    """Open the configured artifact store: an S3 bucket or a folder.

    Raises:
        SettingsError: The artifact settings contradict each other, or the bucket's key is missing.
    """
    if (url := settings.artifact_bucket_url) is not None:
        # Only hubs that use S3 need botocore loaded.
        from orchestrator.artifacts.bucket import BucketArtifactStore, KeyFileError

        if settings.artifact_quota_bytes:
            raise SettingsError("artifact_quota_bytes is for a folder; set the bucket's own quota instead")
        space = Space(
            settings.artifact_folder, settings.artifact_limit_bytes, None, settings.artifact_reserve_bytes
        )
        try:
            return BucketArtifactStore(url, space, credentials_file=settings.artifact_credentials_file)
        except KeyFileError as error:
            raise SettingsError(f"{describe_setting('artifact_credentials_file')}: {error}") from None
    return FolderArtifactStore(
        settings.artifact_folder,
        settings.artifact_limit_bytes,
        quota_bytes=settings.artifact_quota_bytes or None,
        reserve_bytes=settings.artifact_reserve_bytes,
    )
