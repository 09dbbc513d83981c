"""Builds services out of settings: the one place that knows which adapter stands behind which port."""

from dataclasses import dataclass, field

from contracts.protocol.deployment import Deployment
from orchestrator.artifacts.folder import FolderArtifactStore
from orchestrator.artifacts.grants import Grants
from orchestrator.artifacts.ports import ArtifactStore
from orchestrator.artifacts.service import ArtifactService
from orchestrator.artifacts.space import Space
from orchestrator.audit.refusals import RefusalLog
from orchestrator.audit.self_check import AuditSelfCheck
from orchestrator.audit.service import AuditedDatabase, AuditService
from orchestrator.chain.outbox.gas_allowance import GasAllowance
from orchestrator.chain.rules import ContractSigners
from orchestrator.chain.signatures import SignatureService
from orchestrator.chain.signers import RpcContractSigners
from orchestrator.common.clock import Clock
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
from orchestrator.models.evaluations import EvaluationService
from orchestrator.models.service import ModelService
from orchestrator.options import AppOptions
from orchestrator.reports.compliance.evidence import EvidenceService
from orchestrator.rounds.comments.service import CommentService
from orchestrator.rounds.messages.service import MessageService
from orchestrator.settings import Settings, SettingsError
from orchestrator.web.access.concurrency_limiter import RequestSlots
from orchestrator.web.access.throttle import Throttle
from orchestrator.web.idempotency.service import IdempotencyService
from orchestrator.web.services import Services
from orchestrator.webhooks.deliveries import WebhookDeliveries
from orchestrator.webhooks.http import HttpReceivers
from orchestrator.webhooks.ports import WebhookReceivers
from orchestrator.webhooks.service import WebhookKey, WebhookService


@dataclass(frozen=True)
class WebhookConfig:
    """What webhooks need; ``key`` None where there are none."""

    receivers: WebhookReceivers = field(default_factory=lambda: HttpReceivers(development=False))
    key: WebhookKey | None = None


def build_services(
    unaudited: Database,
    artifacts: ArtifactStore,
    deployment: Deployment,
    clock: Clock,
    outlet: WebhookConfig,
    options: AppOptions,
    contract_signers: ContractSigners | None,
) -> Services:
    """The services over given adapters."""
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
        actions,
        RequestSlots(),
        # What strangers cause without being let in is no deed: attempts have audit rows of their own.
        NodeSignInService(unaudited, clock, tokens, deployment, options.public_url, signatures),
        AuditService(unaudited, clock, RefusalLog(unaudited, clock)),
        ModelService(database, artifacts),
        DraftService(database, artifacts, actions),
        EvidenceService(database, artifacts, deployment),
        EventFeed(database, tokens.filter_valid),
        ArtifactService(
            database, artifacts, Grants(database, artifacts, tokens), clock, options.artifact_daily_bytes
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
        EvaluationService(database, clock),
        IdempotencyService(database, clock),
        WebhookService(database, outlet.receivers, outlet.key, clock),
    )


def open_database(settings: Settings) -> SqlDatabase:
    """The records that the settings name."""
    return connect_database(settings.database_url)


def open_signers(settings: Settings, deployment: Deployment) -> ContractSigners | None:
    """What asks contracts for their signatures; None without the chain's address."""
    if settings.rpc_url is None:
        return None
    return RpcContractSigners(settings.chain_rpc_urls(), deployment)


def open_artifacts(settings: Settings) -> ArtifactStore:
    """The artifact store that the settings name. Raises SettingsError."""
    if (url := settings.artifact_bucket_url) is not None:
        # botocore is loaded where it is used: it would be a tenth of every start.
        from orchestrator.artifacts.bucket import BucketArtifactStore

        if settings.artifact_quota_bytes:
            raise SettingsError("artifact_quota_bytes is for a folder; set the bucket's own quota instead")
        space = Space(
            settings.artifact_folder, settings.artifact_limit_bytes, None, settings.artifact_reserve_bytes
        )
        return BucketArtifactStore(url, space, credentials_file=settings.artifact_credentials_file)
    return FolderArtifactStore(
        settings.artifact_folder,
        settings.artifact_limit_bytes,
        quota_bytes=settings.artifact_quota_bytes or None,
        reserve_bytes=settings.artifact_reserve_bytes,
    )


def load_webhook_config(settings: Settings) -> WebhookConfig:
    """What webhooks need, as the settings say. Raises SettingsError."""
    key = settings.webhook_key()
    return WebhookConfig(
        receivers=HttpReceivers(settings.development), key=None if key is None else WebhookKey(key)
    )


def build_deliveries(database: Database, outlet: WebhookConfig, clock: Clock) -> WebhookDeliveries | None:
    """What delivers webhooks; None without a key."""
    if outlet.key is None:
        return None
    return WebhookDeliveries(database, outlet.receivers, outlet.key, clock)
