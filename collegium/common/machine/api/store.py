"""The database of a node's or a hospital's REST API: the hub's tokens and audit log, and jobs."""

import time
import weakref
from pathlib import Path
from typing import Annotated, Any, Literal, Self

from pydantic import BaseModel, Field
from sqlalchemy import URL, delete, inspect, select, text

from collegium.common.access.audit_log import AuditLog, AuditLogRow
from collegium.common.database.unit_of_work import UnitOfWork, connect_database
from collegium.common.machine.api.tables import (
    LINEAGE,
    PROVIDER_LABEL,
    DetailRow,
    JobRow,
    TokenRow,
    create_tables,
)
from collegium.common.machine.api.tokens import (
    MAX_WRITE_TOKEN_DAYS,
    SESSION_TTL_S,
    NewToken,
    Scope,
    Token,
    TokenRequest,
)
from collegium.common.machine.errors import UnknownItemError
from collegium.common.notifications.tables import SentNotice
from collegium.common.system.api_settings import API_FOLDER, DATABASE_FILE, FIRST_TOKEN_FILE
from collegium.common.system.files import write_private
from collegium.common.web.audit_context import AuditContext
from collegium.common.web.keyset import Key, Page
from collegium.common.web.tokens import require_within_lifetime
from contracts.audit.hash_chain import check_chain
from contracts.audit.log import AuditEntry, AuditOutcome, AuditRow
from contracts.digests import sha256_digest
from contracts.protocol.terms import DAY_S


class AuditEvent(AuditRow):
    """A row of the audit log. `detail` has arguments or results, as JSON; `body_digest` is its SHA-256."""

    detail: str | None


class AuditCheck(BaseModel):
    """The state of the audit log's hash chain. It is intact if `problems` is empty."""

    rows: int
    last_hash: str | None
    problems: list[str]


class JobError(BaseModel):
    """The reason why a job failed, with a stable `code`. `status` is the HTTP status of such an error."""

    code: str
    detail: str
    status: int = 503


class ApiJob(BaseModel):
    """A long operation. Its `id` is the number of the audit row that started it."""

    id: int
    kind: Annotated[str, Field(examples=["run_doctor"])]
    state: Literal["running", "succeeded", "failed"] = "running"
    progress: str | None = None
    result: Any = None
    error: JobError | None = None


class ApiStore:
    """A machine's API database, which is created if missing. Safe across threads and processes.

    Args:
        settings_file: The machine's `node.toml` or `hospital.toml`.
    """

    def __init__(self, settings_file: Path) -> None:
        self._settings_file, self.folder = settings_file, settings_file.with_name(API_FOLDER)
        self.folder.mkdir(mode=0o700, exist_ok=True)
        self.database = connect_database(URL.create("sqlite", database=str(self.folder / DATABASE_FILE)))
        weakref.finalize(self, self.database.close)
        # Without the write lock, so that a locked database can still be read.
        with self.database.read() as unit:
            is_current = inspect(unit.connection()).has_table(SentNotice.__tablename__)  # the newest
        if not is_current:
            with self.database.write() as unit:
                create_tables(unit)

    def __reduce__(self) -> tuple[type[Self], tuple[Path]]:
        return type(self), (self._settings_file,)

    def create_token(self, request: TokenRequest, issuer: Token | None = None) -> NewToken:
        """Create a token.

        Args:
            request: Its name, scope and lifetime.
            issuer: The caller's token, with which the new one is revoked. None on the command line.

        Raises:
            NotAllowedError: It would outlive the issuer without being read-only.
            UnauthenticatedError: The issuer has just expired or been revoked.
        """
        expires_unix_s = now_unix_s() + (request.days or MAX_WRITE_TOKEN_DAYS) * DAY_S
        if issuer is not None and request.scope is not Scope.READ:
            if request.days is None:
                expires_unix_s = issuer.expires_unix_s
            require_within_lifetime(expires_unix_s, issuer.expires_unix_s)
        columns = {"name": request.name, "scope": request.scope, "expires_unix_s": expires_unix_s}
        with self.database.write() as unit:
            sources = [unit.get(TokenRow, issuer.id)] if issuer else []
            issuers = LINEAGE.collect_issuers(unit, sources, now_unix_s())
            row, secret = TokenRow.issue(unit, now_unix_s(), issuers=issuers, **columns)
        return NewToken(**dict(Token.model_validate(row)), secret=secret)

    def open_session(self, name: str, scope: Scope) -> NewToken:
        """Create a token for a person whom an identity provider has vouched for."""
        columns = {"name": name, "scope": scope, "expires_unix_s": now_unix_s() + SESSION_TTL_S}
        with self.database.write() as unit:
            row, secret = TokenRow.issue(unit, now_unix_s(), issuers=[PROVIDER_LABEL], **columns)
        return NewToken(**dict(Token.model_validate(row)), secret=secret)

    def create_first_token(self) -> None:
        """Write a `policy` token to `FIRST_TOKEN_FILE`, unless the machine has ever had a token."""
        with self.database.read() as unit:
            last_id = unit.scalar(text("SELECT max(seq) FROM sqlite_sequence"))
        if not last_id:
            self._write_first_token()

    def reset_tokens(self) -> None:
        """Revoke all tokens, and write a new one to `FIRST_TOKEN_FILE`."""
        with self.database.write() as unit:
            unit.execute(delete(TokenRow))
        self._write_first_token()

    def authenticate(self, secret: str) -> Token | None:
        """Return the token with this secret, unless it is unknown, expired or revoked. Waits for no lock."""
        with self.database.read() as unit:
            row = TokenRow.authenticate(unit, [secret], now_unix_s()).get(secret)
        return Token.model_validate(row) if row else None

    def list_tokens(self) -> list[Token]:
        """Return the tokens that have not been revoked, oldest first."""
        with self.database.read() as unit:
            return [Token.model_validate(row) for row in unit.scalars(select(TokenRow).order_by(TokenRow.id))]

    def revoke_token(self, token_id: int) -> None:
        """Revoke a token and all that derive from it. Raises `UnknownItemError` if it does not exist."""
        with self.database.write() as unit:
            if (row := unit.get(TokenRow, token_id)) is None:
                raise UnknownItemError(f"there is no token {token_id}")
            LINEAGE.revoke(unit, row)

    def audit(self, context: AuditContext, outcome: AuditOutcome, detail: str | None = None) -> int:
        """Append a row to the audit log, and return its number."""
        entry = context.entry(outcome, now_unix_s())
        with self.database.write() as unit:
            return unit[AuditLog].append(DetailRow.attach(unit, entry, detail)).number

    def list_events(self, after: Key | None, limit: int) -> Page[AuditEvent]:
        """Return one page of the audit log, oldest first."""
        with self.database.read() as unit:
            return unit.page(select(AuditLogRow), AuditLogRow.number, after, limit).map(
                lambda row: _load_event(unit, row)
            )

    def find_last_done(self, operation: str) -> AuditEvent | None:
        """Return the audit log's latest row in which an operation with this text succeeded."""
        query = select(AuditLogRow).filter_by(operation=operation, outcome="done")
        with self.database.read() as unit:
            row = unit.scalar(query.order_by(AuditLogRow.number.desc()).limit(1))
            return _load_event(unit, row) if row else None

    def check_audit_log(self) -> AuditCheck:
        """Find rows of the audit log that were edited, removed or reordered."""
        with self.database.read() as unit:
            rows = list(unit[AuditLog].rows(1, unit[AuditLog].last_number()))
            details = {row.digest: row.text for row in unit.scalars(select(DetailRow))}
        problems = [each.sentence for each in check_chain(rows)] + [
            f"the detail of row {row.number} was edited or removed"
            for row in rows
            if row.body_digest and sha256_digest(details.get(row.body_digest, "").encode()) != row.body_digest
        ]
        return AuditCheck(rows=len(rows), last_hash=rows[-1].hash if rows else None, problems=problems)

    def save_job(self, job: ApiJob, detail: str | None = None) -> None:
        """Create or update a job. The outcome of a finished one goes into the audit log, with `detail`."""
        with self.database.write() as unit:
            unit.merge(JobRow(job.id, job.model_dump_json()))
            if job.state != "running" and (start := unit.get(AuditLogRow, job.id)):
                entry = {name: getattr(start, name) for name in AuditEntry.model_fields}
                entry |= (
                    {"outcome": "refused", "reason": job.error.code} if job.error else {"outcome": "done"}
                )
                ended = AuditEntry(**entry | {"time_unix_s": now_unix_s()})
                unit[AuditLog].append(DetailRow.attach(unit, ended, detail))

    def get_job(self, job_id: int) -> ApiJob:
        """Return a job. Raises `UnknownItemError` if it does not exist."""
        with self.database.read() as unit:
            if (row := unit.get(JobRow, job_id)) is None:
                raise UnknownItemError(f"there is no job {job_id}")
        return ApiJob.model_validate_json(row.job)

    def list_jobs(self) -> list[ApiJob]:
        """Return all jobs, oldest first."""
        with self.database.read() as unit:
            return list(map(ApiJob.model_validate_json, unit.scalars(select(JobRow.job).order_by(JobRow.id))))

    def _write_first_token(self) -> None:
        token = self.create_token(TokenRequest(name="operator", scope=Scope.POLICY))
        write_private(self.folder / FIRST_TOKEN_FILE, token.secret)


def now_unix_s() -> int:
    """Return the current Unix time in whole seconds."""
    return int(time.time())


def _load_event(unit: UnitOfWork, row: AuditLogRow) -> AuditEvent:
    detail = unit.scalar(select(DetailRow.text).filter_by(digest=row.body_digest))
    return AuditEvent.model_construct(**dict(row.to_row()), detail=detail)
