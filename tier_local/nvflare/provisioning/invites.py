"""Invites, with which a hospital gets a certificate for a key that never leaves its machine.

An invite holds the network's CA certificate, the server's address, and a key whose certificate expires with
the invite. That key opens a TLS connection to the server, and signs the hospital's certificate request:

1. The node creates the invite, and keeps only its certificate (`create_invite`).
2. The hospital sends its signed request to the server until it gets a reply (`request_certificate`).
3. The server holds the request for the node (`InviteRelay`). It can neither forge nor sign one.
4. The node verifies the request, and signs it with the CA (`accept_request`). That uses up the invite.
"""

import json
import ssl
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Annotated, Literal, Self

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from pydantic import BaseModel, ConfigDict, Field, ValidationError, model_validator

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError, bad_input
from collegium.common.machine.errors import MachineStateError
from collegium.common.system.files import atomic_write, staging_folder, sync_folder
from contracts.digests import Digest, sha256_digest
from contracts.sanitize import describe_validation_error
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import read_input
from tier_local.common.network import SiteName
from tier_local.nvflare.provisioning import provision
from tier_local.nvflare.provisioning.connection import (
    ALPN_PROTOCOL,
    ClientGreeting,
    ConnectionFailedError,
    InvitedRequest,
    ServerGreeting,
    connect_to_server,
)
from tier_local.nvflare.provisioning.kit import Kit, KitRole, get_subject, hash_certificate, read_certificate
from tier_local.nvflare.provisioning.members import write_shared

INVITE_NAME_PREFIX = "invite:"
"""Starts the name in an invite's certificate, which therefore cannot be a member's."""
MAX_LIFETIME_S = 30 * 86_400
CERTIFICATE_TIMEOUT_S = 120.0
_POLL_S = 1.0
_CLOCK_SKEW = timedelta(hours=1)
_SUFFIX = ".invite.json"
_SIGNATURE_CONTEXT = b"Collegium certificate request\0"
_ECDSA = ec.ECDSA(hashes.SHA256())
_PEM = serialization.Encoding.PEM


class HospitalInvite(BaseModel):
    """An invite for one hospital. `key` is secret: whoever has it can join once, under that name."""

    model_config = ConfigDict(frozen=True, extra="forbid", hide_input_in_errors=True)

    format: Literal["collegium.hospital-invite/1"] = "collegium.hospital-invite/1"
    network: Annotated[str, Field(min_length=1, max_length=100)]
    name: SiteName
    server_host: Annotated[str, Field(pattern=r"^[A-Za-z0-9_.:\-]{1,253}$")]
    server_port: Annotated[int, Field(ge=1, le=65_535)]
    ca_certificate: str
    certificate: str
    key: Annotated[str, Field(repr=False)]

    @model_validator(mode="after")
    def _check_credentials(self) -> Self:
        _load_certificate(self.ca_certificate)
        if self._load_key().public_key() != _load_certificate(self.certificate).public_key():
            raise ValueError("the key does not belong to the certificate")
        return self

    @classmethod
    def parse(cls, text: str | bytes) -> Self:
        """Parse an invite file. Raises `CommandError`, whose message never contains the key."""
        try:
            return cls.model_validate_json(text)
        except ValidationError as error:
            fault = describe_validation_error(error, "the file")
            message = f"not an invite from `collegium node invite` ({fault})"
            raise bad_input(message, "invalid_invite") from None

    @property
    def ca_fingerprint(self) -> str:
        """The SHA-256 of the certificate of the network's CA."""
        return hash_certificate(_load_certificate(self.ca_certificate))

    @property
    def expires(self) -> datetime:
        """When the invite expires."""
        return _load_certificate(self.certificate).not_valid_after_utc

    def sign(self, request: bytes) -> InvitedRequest:
        """Sign a hospital's certificate request with the invite's key."""
        signature = self._load_key().sign(_SIGNATURE_CONTEXT + request, _ECDSA)
        return InvitedRequest(name=self.name, request=request, signature=signature)

    def write_kit(self, folder: Path) -> Kit:
        """Write the files with which `connect_to_server` connects as this invite."""
        kit = Kit(folder, KitRole.SITE, self.name)
        startup = {"servers": [{"service": {"target": f"{self.server_host}:{self.server_port}"}}]}
        kit.key_file.parent.mkdir()
        kit.key_file.with_name(kit.startup_file_name).write_text(json.dumps(startup))
        kit.root_certificate_file.write_text(self.ca_certificate)
        kit.certificate_file.write_text(self.certificate)
        atomic_write(kit.key_file, self.key.encode(), is_private=True)
        return kit

    def _load_key(self) -> ec.EllipticCurvePrivateKey:
        try:
            key = serialization.load_pem_private_key(self.key.encode(), password=None)
        except TypeError:
            raise ValueError("the key is encrypted") from None
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError("the key is of the wrong type")
        return key


class IssuedInvite(BaseModel):
    """What the node keeps of a hospital's latest invite, next to the member list. It holds no secret.

    Once the invite is used, it also has the digest of the request, and the `signed` file.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", ser_json_bytes="base64", val_json_bytes="base64")

    certificate: str
    expires_unix_s: int
    request_digest: Digest | None = None
    signed: bytes | None = None

    @property
    def is_open(self) -> bool:
        """Whether the invite can still be used."""
        return self.signed is None and time.time() < self.expires_unix_s


def create_invite(
    ca_folder: Path, members_folder: Path, network: str, name: str, lifetime_s: int
) -> HospitalInvite:
    """Create an invite for a hospital. It replaces that hospital's earlier invite, but not yet its key.

    Raises:
        InvalidInputError: The folder holds no CA.
    """
    host, port = provision.read_server_address(ca_folder)
    ca = read_certificate(ca_folder / "rootCA.pem")
    ca_key = serialization.load_pem_private_key(read_input(ca_folder / "rootCA.key", "the CA's key"), None)
    assert isinstance(ca_key, rsa.RSAPrivateKey)
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, INVITE_NAME_PREFIX + name)]))
        .issuer_name(ca.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(now + timedelta(seconds=lifetime_s))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False
        )
        .sign(ca_key, hashes.SHA256())
    )
    invite = HospitalInvite(
        network=network,
        name=name,
        server_host=host,
        server_port=port,
        ca_certificate=ca.public_bytes(_PEM).decode(),
        certificate=certificate.public_bytes(_PEM).decode(),
        key=key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode(),
    )
    issued = IssuedInvite(certificate=invite.certificate, expires_unix_s=int(invite.expires.timestamp()))
    _store_invite(members_folder, name, issued)
    return invite


def read_invites(members_folder: Path) -> dict[str, IssuedInvite]:
    """Return each hospital's latest invite, by its name. A damaged one counts as revoked."""
    invites = {}
    for file in members_folder.glob(f"*{_SUFFIX}"):
        try:
            invites[file.name.removesuffix(_SUFFIX)] = IssuedInvite.model_validate_json(file.read_bytes())
        except (FileNotFoundError, ValidationError):
            continue
    return invites


def revoke_invite(members_folder: Path, name: str) -> None:
    """Revoke a hospital's invite, if it has one."""
    (members_folder / (name + _SUFFIX)).unlink(missing_ok=True)
    sync_folder(members_folder)


def require_invited(members_folder: Path, sent: InvitedRequest) -> IssuedInvite:
    """Return the open invite that has signed a request, or raise `InvalidInputError`."""
    invite = read_invites(members_folder).get(sent.name)
    if invite is None or not invite.is_open:
        raise InvalidInputError(f"{sent.name} has no open invite")
    invite_key = _load_certificate(invite.certificate).public_key()
    assert isinstance(invite_key, ec.EllipticCurvePublicKey)
    try:
        invite_key.verify(sent.signature, _SIGNATURE_CONTEXT + sent.request, _ECDSA)
    except InvalidSignature:
        raise InvalidInputError(f"the invite of {sent.name} did not sign the request") from None
    return invite


def accept_request(ca_folder: Path, members_folder: Path, sent: InvitedRequest) -> str:
    """Certify the key in a request that an open invite has signed, and return that key's fingerprint.

    The caller must keep others from changing the invites meanwhile.

    Raises:
        InvalidInputError: No open invite signed the request, or the CA is missing. Or the request is invalid,
            which revokes the invite.
    """
    invite = require_invited(members_folder, sent)
    # An absent CA must not revoke the invite.
    provision.read_ca_fingerprint(ca_folder)
    try:
        signed = provision.sign_request(ca_folder, sent.request, sent.name, members_folder)
    except InvalidInputError:
        revoke_invite(members_folder, sent.name)
        raise
    used = invite.model_copy(update={"request_digest": sha256_digest(sent.request), "signed": signed})
    _store_invite(members_folder, sent.name, used)
    return provision.read_request(sent.request).public_key_sha256


class InviteRelay:
    """The server's part: holds one request per open invite for the node. Thread-safe.

    Nothing is stored on disk, because a hospital repeats its request until it is signed.
    """

    def __init__(self, members_folder: Path) -> None:
        self._members_folder = members_folder
        self._requests: dict[str, InvitedRequest] = {}
        self._lock = threading.Lock()

    def serve(self, connection: ssl.SSLSocket, certificate: x509.Certificate) -> None:
        """Exchange greetings with a client that has an invite's certificate."""
        if connection.selected_alpn_protocol() == ALPN_PROTOCOL:
            self._reply(ClientGreeting.receive(connection), certificate).send(connection)

    def pop_request(self) -> InvitedRequest | None:
        """Remove and return the request that has waited longest, if any."""
        with self._lock:
            return self._requests.pop(next(iter(self._requests), ""), None)

    def _reply(self, greeting: ClientGreeting, certificate: x509.Certificate) -> ServerGreeting:
        name, sent = get_subject(certificate).removeprefix(INVITE_NAME_PREFIX), greeting.request
        invite = read_invites(self._members_folder).get(name)
        if invite is None or _load_certificate(invite.certificate) != certificate:
            return ServerGreeting(refusal="not_a_member")
        if sent is None or sent.name != name:
            return ServerGreeting(refusal="not_a_member")
        if not greeting.is_compatible:
            return ServerGreeting(refusal="incompatible_version")
        if invite.signed is None:
            with self._lock:
                self._requests[name] = sent
        elif invite.request_digest != sha256_digest(sent.request):
            return ServerGreeting(refusal="key_replaced")
        return ServerGreeting(signed=invite.signed)


def request_certificate(
    invite: HospitalInvite, request: bytes, kit_folder: Path, progress: Callable[[str], None]
) -> bytes:
    """Send a certificate request to the invite's server until the node has signed it; return the signed file.

    Args:
        invite: The hospital's invite.
        request: The hospital's request. The same one may be sent again, for example after a crash.
        kit_folder: The hospital's kit, which holds the invite's key meanwhile.
        progress: Is told what the hospital waits for.

    Raises:
        CommandError: The invite has expired or was used or revoked, or the connection or the node fails.
    """
    if invite.expires <= datetime.now(UTC):
        message = f"the invite expired at {invite.expires:%F %R} UTC: ask the network for another"
        raise MachineStateError(message, "invite_expired")
    greeting = ClientGreeting(purpose="invite", request=invite.sign(request))
    deadline_s, shown = time.monotonic() + CERTIFICATE_TIMEOUT_S, None
    with staging_folder(kit_folder / "invite") as folder:
        kit = invite.write_kit(folder)
        while True:
            try:
                connection, reply = connect_to_server(kit, greeting)
            except ConnectionFailedError as error:
                if error.code != "unreachable":
                    raise _translate_refusal(invite, error) from error
                code, cause = "unreachable", str(error)
            else:
                connection.close()
                if reply.signed is not None:
                    return reply.signed
                code, cause = (
                    "not_certified",
                    "the network's node, which needs its API and its CA, has not signed",
                )
            if time.monotonic() > deadline_s:
                raise CommandError(f"{cause}; try the invite again", code=code, exit_code=ExitCode.TIMED_OUT)
            if code != shown:
                progress(f"waiting: {cause}" if code == "unreachable" else "waiting for the certificate")
                shown = code
            time.sleep(_POLL_S)


def _translate_refusal(invite: HospitalInvite, error: ConnectionFailedError) -> CommandError:
    if error.code == "key_replaced":
        return MachineStateError(
            "the invite was used for another key. Unless that was you, it was stolen: have the network run "
            f"`collegium node hospital --remove {invite.name}` at once. Then ask for another invite",
            "invite_used",
        )
    if error.code == "not_a_member":
        message = "the network has revoked or replaced the invite, or refused the request: ask for another"
        return MachineStateError(message, "invite_unknown")
    return CommandError(str(error), code=error.code)


def _store_invite(members_folder: Path, name: str, invite: IssuedInvite) -> None:
    write_shared(members_folder / (name + _SUFFIX), invite.model_dump_json(indent=2).encode())


def _load_certificate(pem: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate(pem.encode())
