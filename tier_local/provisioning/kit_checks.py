"""Doctor checks of a kit: its certificates and its connection to the server."""

import socket
import ssl
from collections.abc import Iterator
from datetime import UTC, datetime

from collegium.system.checks import Check, check_certificate_validity, failed, note, ok
from tier_local.errors import InvalidInputError
from tier_local.provisioning.kit import RENEWAL_HINTS, Certificate, Kit, Role

_CONNECT_SECONDS = 10.0


def check_certificate(kit: Kit, now: datetime) -> Check:
    """Check the TLS certificate in an NVFlare startup kit.

    It must match its key, and both it and the CA's certificate must be valid at `now`. Problems are returned
    in the `Check`, not raised.
    """
    name, renewal = "certificate", RENEWAL_HINTS[kit.role]
    try:
        own, ca = kit.certificate(), Certificate.read(kit.root_certificate_file)
        if not own.matches(kit.key_file):
            return failed(name, f"it does not match the key {kit.key_file}: {renewal}")
    except InvalidInputError as error:
        return failed(name, str(error))
    ca_check = check_certificate_validity(
        "certificate of the network's CA",
        *(ca.valid_from, ca.valid_until, now),
        "the network needs a new CA, and every hospital a new certificate",
    )
    own_check = check_certificate_validity(name, own.valid_from, own.valid_until, now, renewal)
    return ca_check if own_check.state == "ok" and ca_check.state != "ok" else own_check


def fetch_server_validity(kit: Kit) -> tuple[datetime, datetime]:
    """Connect to the server and return the start and end of its certificate's validity.

    Uses mutual TLS with the network's CA, as NVFlare does.

    Raises:
        OSError: The connection or the handshake fails.
    """
    host, port = kit.server_address()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(kit.root_certificate_file)
    context.load_cert_chain(kit.certificate_file, kit.key_file)
    with (
        socket.create_connection((host, port), _CONNECT_SECONDS) as plain,
        context.wrap_socket(plain, server_hostname=host) as connection,
    ):
        certificate = connection.getpeercert() or {}
    valid_from, valid_until = (
        datetime.fromtimestamp(ssl.cert_time_to_seconds(str(certificate[end])), UTC)
        for end in ("notBefore", "notAfter")
    )
    return valid_from, valid_until


def check_server(kit: Kit, now: datetime, *, must_run: bool) -> Iterator[Check]:
    """Check that the server is reachable and has a valid certificate from the network's CA.

    Connects with mutual TLS, and yields the results as `Check` objects. A failed connection does not raise.

    Args:
        kit: The kit to connect with.
        now: The time at which the certificate must be valid.
        must_run: Whether an unreachable server is a failure rather than a note.
    """
    host, port = kit.server_address()
    try:
        valid_from, valid_until = fetch_server_validity(kit)
    except socket.gaierror as error:
        yield failed(
            "server",
            f"the host name {host} cannot be resolved ({error.strerror}): add it to DNS or /etc/hosts",
        )
    except ssl.SSLError as error:
        yield failed(
            "server",
            f"TLS with {host}:{port} fails ({getattr(error, 'verify_message', None) or error.reason}): "
            "check that no other program uses the port, that both clocks are right, and that "
            "`collegium node renew` was run in time",
        )
    except OSError as error:
        yield (failed if must_run else note)(
            "server",
            f"cannot connect to {host}:{port} ({error.strerror or error}): start the network's node, "
            "and open this port in the firewalls",
        )
    else:
        yield ok("server", f"reachable at {host}:{port}, with a certificate from the network's CA")
        yield check_certificate_validity(
            "certificate of the server", valid_from, valid_until, now, RENEWAL_HINTS[Role.SERVER]
        )
