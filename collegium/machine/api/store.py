"""The tokens, audit log and jobs of a node's or a hospital's REST API, in one SQLite file."""

import sqlite3
import time
from contextlib import closing
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator

from collegium.machine.errors import NotFoundError
from collegium.system.files import write_private
from collegium.web.errors import UnauthenticatedError
from collegium.web.tokens import generate_secret, hash_secret, require_within_lifetime
from contracts.api.base import Name, StrictInteger

API_FOLDER = "api"
"""The API's folder, next to the machine's settings. No sandbox of a site or of a node can read it."""
DATABASE_FILE = "api.sqlite"
FIRST_TOKEN_FILE = "operator.token"
MAX_WRITE_TOKEN_DAYS = 90
_DAY_S = 86_400
_LOCK_TIMEOUT_S = 30.0
_TABLES = """
CREATE TABLE IF NOT EXISTS tokens (
    id INTEGER PRIMARY KEY, hash BLOB UNIQUE, name TEXT, scope TEXT, expires_unix_s INTEGER,
    is_revoked INTEGER DEFAULT 0
);
CREATE TABLE IF NOT EXISTS issuers (token INTEGER PRIMARY KEY, issuer INTEGER);
CREATE TABLE IF NOT EXISTS audit (
    id INTEGER PRIMARY KEY, time_unix_s INTEGER, actor TEXT, action TEXT, outcome TEXT, detail TEXT
);
CREATE TABLE IF NOT EXISTS jobs (id INTEGER PRIMARY KEY, job TEXT);
"""
_REVOKE = """
WITH RECURSIVE derived(id) AS (VALUES (?) UNION SELECT token FROM issuers JOIN derived ON issuer = id)
UPDATE tokens SET is_revoked = 1 WHERE id IN derived
"""


class Scope(StrEnum):
    """The permissions of a token. Each scope includes those before it."""

    READ = "read"
    OPERATE = "operate"
    POLICY = "policy"

    def includes(self, other: "Scope") -> bool:
        """Return whether a token with this scope may do what requires `other`."""
        return list(Scope).index(self) >= list(Scope).index(other)


class TokenRequest(BaseModel):
    """A new token's name, scope and lifetime.

    Only a `read` token may be valid for more than 90 days, or outlive the token that creates it. Without
    `days`, any other expires with that token.
    """

    model_config = ConfigDict(extra="forbid")

    name: Annotated[Name, Field(examples=["prometheus"])]
    scope: Scope
    days: Annotated[StrictInteger, Field(ge=1, le=3650)] | None = None

    @model_validator(mode="after")
    def _limit_lifetime(self) -> Self:
        if self.scope is not Scope.READ and self.days and self.days > MAX_WRITE_TOKEN_DAYS:
            raise ValueError(f"only a read token may be valid for more than {MAX_WRITE_TOKEN_DAYS} days")
        return self


class Token(BaseModel):
    """An API token, without its secret."""

    id: int
    name: str
    scope: Scope
    expires_unix_s: int
    is_revoked: bool


class NewToken(Token):
    """An API token with its secret, which is shown only once."""

    secret: str


class AuditEvent(BaseModel):
    """An attempted change, or an invalid token. `outcome` is `ok`, an error code, or else `started`."""

    id: int
    time_unix_s: int
    actor: str
    action: str
    outcome: str
    detail: str | None


class JobError(BaseModel):
    """The reason why a job failed, with a stable `code`."""

    code: str
    detail: str


class Job(BaseModel):
    """A long operation. Its `id` is that of the audit event that started it."""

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
        self.folder = settings_file.with_name(API_FOLDER)
        self.folder.mkdir(mode=0o700, exist_ok=True)
        with closing(self._connect()) as database:
            database.executescript(_TABLES)

    def create_token(self, request: TokenRequest, issuer: Token | None = None) -> NewToken:
        """Create a token. Only the hash of its secret is stored.

        Args:
            request: Its name, scope and lifetime.
            issuer: The caller's token, with which the new one is revoked. None on the command line.

        Raises:
            NotAllowedError: It would outlive the issuer without being read-only.
            UnauthenticatedError: The issuer has just been revoked.
        """
        secret = generate_secret()
        expires_unix_s = int(time.time()) + (request.days or MAX_WRITE_TOKEN_DAYS) * _DAY_S
        if issuer is not None and request.scope is not Scope.READ:
            if request.days is None:
                expires_unix_s = issuer.expires_unix_s
            require_within_lifetime(expires_unix_s, issuer.expires_unix_s)
        with closing(self._connect()) as database, database:
            database.execute("BEGIN IMMEDIATE")
            token_id = database.execute(
                "INSERT INTO tokens (hash, name, scope, expires_unix_s) VALUES (?, ?, ?, ?)",
                (_hash(secret), request.name, request.scope.value, expires_unix_s),
            ).lastrowid
            # A client can delay its request's body until after a revocation.
            link = "INSERT INTO issuers SELECT ?, id FROM tokens WHERE id = ? AND NOT is_revoked"
            if issuer is not None and not database.execute(link, (token_id, issuer.id)).rowcount:
                raise UnauthenticatedError("your token has been revoked")
        return NewToken(**self._read("SELECT * FROM tokens WHERE id = ?", token_id)[0], secret=secret)

    def create_first_token(self) -> None:
        """Write a `policy` token to `FIRST_TOKEN_FILE`, unless the machine has ever had a token."""
        if not self.list_tokens():
            self._write_first_token()

    def reset_tokens(self, action: str) -> None:
        """Revoke all tokens, write a new one to `FIRST_TOKEN_FILE`, and audit the action that caused it."""
        self._write("UPDATE tokens SET is_revoked = 1")
        self._write_first_token()
        self.add_command_event(action)

    def authenticate(self, secret: str) -> Token | None:
        """Return the token with this secret, unless it is unknown, expired or revoked."""
        query = "SELECT * FROM tokens WHERE hash = ? AND expires_unix_s > ? AND NOT is_revoked"
        return next((Token(**row) for row in self._read(query, _hash(secret), time.time())), None)

    def list_tokens(self) -> list[Token]:
        """Return all tokens, oldest first."""
        return [Token(**row) for row in self._read("SELECT * FROM tokens ORDER BY id")]

    def revoke_token(self, token_id: int) -> None:
        """Revoke a token and all that derive from it. Raises `NotFoundError` if it does not exist."""
        if token_id not in (token.id for token in self.list_tokens()):
            raise NotFoundError(f"there is no token {token_id}")
        self._write(_REVOKE, token_id)

    def add_event(self, actor: str, action: str, outcome: str = "started") -> int:
        """Append an event to the audit log, and return its id."""
        statement = "INSERT INTO audit (time_unix_s, actor, action, outcome) VALUES (?, ?, ?, ?)"
        return self._write(statement, int(time.time()), actor, action, outcome)

    def add_command_event(self, action: str) -> None:
        """Append a completed action of the command line to the audit log."""
        self.add_event("command line", action, "ok")

    def set_detail(self, event_id: int, detail: str) -> None:
        """Store the arguments of an audit event that its URL does not show."""
        self._write("UPDATE audit SET detail = ? WHERE id = ?", detail, event_id)

    def set_outcome(self, event_id: int, outcome: str) -> None:
        """Store the outcome of an audit event."""
        self._write("UPDATE audit SET outcome = ? WHERE id = ?", outcome, event_id)

    def list_events(self) -> list[AuditEvent]:
        """Return the audit log, oldest first."""
        return [AuditEvent(**row) for row in self._read("SELECT * FROM audit ORDER BY id")]

    def save_job(self, job: Job) -> None:
        """Create or update a job. The outcome of a finished job also goes into the audit log."""
        if job.state != "running":
            self.set_outcome(job.id, job.error.code if job.error else "ok")
        self._write("INSERT OR REPLACE INTO jobs VALUES (?, ?)", job.id, job.model_dump_json())

    def get_job(self, job_id: int) -> Job:
        """Return a job. Raises `NotFoundError` if it does not exist."""
        for row in self._read("SELECT job FROM jobs WHERE id = ?", job_id):
            return Job.model_validate_json(row["job"])
        raise NotFoundError(f"there is no job {job_id}")

    def list_jobs(self) -> list[Job]:
        """Return all jobs, oldest first."""
        return [Job.model_validate_json(row["job"]) for row in self._read("SELECT job FROM jobs ORDER BY id")]

    def _write_first_token(self) -> None:
        token = self.create_token(TokenRequest(name="operator", scope=Scope.POLICY))
        write_private(self.folder / FIRST_TOKEN_FILE, token.secret)

    def _connect(self) -> sqlite3.Connection:
        return sqlite3.connect(self.folder / DATABASE_FILE, timeout=_LOCK_TIMEOUT_S, isolation_level=None)

    def _read(self, query: str, *parameters: object) -> list[sqlite3.Row]:
        with closing(self._connect()) as database:
            database.row_factory = sqlite3.Row
            return database.execute(query, parameters).fetchall()

    def _write(self, statement: str, *parameters: object) -> int:
        with closing(self._connect()) as database:
            return database.execute(statement, parameters).lastrowid or 0


def _hash(secret: str) -> bytes:
    return bytes.fromhex(hash_secret(secret))
