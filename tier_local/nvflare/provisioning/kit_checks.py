"""Doctor checks of a kit: its certificates and its connection to the server."""

from collections.abc import Iterator
from datetime import datetime

from cryptography.x509 import Certificate, load_der_x509_certificate

from collegium.common.system.checks import Check, check_certificate_validity, failed, note, ok
from tier_local.common.errors import InvalidInputError
from tier_local.nvflare.provisioning.connection import (
    ClientGreeting,
    ConnectionFailedError,
    ServerGreeting,
    connect_to_server,
)
from tier_local.nvflare.provisioning.kit import RENEWAL_HINTS, Kit, KitRole, read_certificate


def check_certificate(kit: Kit, now: datetime) -> Check:
    """Check the TLS certificate in an NVFlare startup kit.

    It must match its key, and both it and the CA's certificate must be valid at `now`. Problems are returned
    in the `Check`, not raised.
    """
    name, renewal = "certificate", RENEWAL_HINTS[kit.role]
    try:
        own, ca = kit.certificate(), read_certificate(kit.root_certificate_file)
        if not kit.has_matching_key():
            return failed(name, f"it does not match the key {kit.key_file}: {renewal}")
    except InvalidInputError as error:
        return failed(name, str(error))
    ca_renewal = "the network needs a new CA, and every hospital a new certificate"
    ca_check = check_certificate_validity("certificate of the network's CA", ca, now, ca_renewal)
    own_check = check_certificate_validity(name, own, now, renewal)
    return ca_check if own_check.state == "ok" and ca_check.state != "ok" else own_check


def probe_server(kit: Kit) -> tuple[Certificate, ServerGreeting]:
    """Connect to the server as the kit's processes do, and return its certificate and its greeting.

    Raises:
        ConnectionFailedError: The connection fails or is refused.
        InvalidInputError: The kit's files are unusable.
    """
    connection, greeting = connect_to_server(kit, ClientGreeting(purpose="probe"))
    with connection:
        return load_der_x509_certificate(connection.getpeercert(binary_form=True) or b""), greeting


def check_server(kit: Kit, now: datetime, *, must_run: bool) -> Iterator[Check]:
    """Check that the server is reachable, has a valid certificate, and accepts this kit and version.

    Connects with mutual TLS, and yields the results as `Check` objects. A failed connection does not raise.

    Args:
        kit: The kit to connect with.
        now: The time at which the certificate must be valid.
        must_run: Whether an unreachable server is a failure rather than a note.
    """
    host, port = kit.server_address()
    try:
        certificate, greeting = probe_server(kit)
    except ConnectionFailedError as error:
        yield (note if error.code == "unreachable" and not must_run else failed)("server", str(error))
        return
    yield ok("server", f"{host}:{port} runs Collegium {greeting.version} and accepts {kit.name}")
    yield check_certificate_validity(
        "certificate of the server", certificate, now, RENEWAL_HINTS[KitRole.SERVER]
    )
