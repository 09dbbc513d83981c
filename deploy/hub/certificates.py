"""The hub's own CA and TLS certificates, and a test handshake that validates any certificate.

A key is written before its certificate and then reused, so an interrupted run can be repeated.
"""

import ipaddress
import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from collegium.common.system.checks import RENEWAL_WINDOW_DAYS
from collegium.common.system.privileges import Account, acting_as, require_root_only
from deploy.hub.folders import PRIVATE_MODE, PUBLIC_MODE, install_file

_CLOCK_SKEW = timedelta(days=1)
_INTERNAL_LIFETIME = timedelta(days=3650)
_PUBLIC_LIFETIME = timedelta(days=820)
"""Apple's systems reject server certificates that are valid for more than 825 days."""
_CA_KEY_USAGE = x509.KeyUsage(
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=False,
    encipher_only=False,
    decipher_only=False,
)


def key_path(certificate: Path) -> Path:
    """Return the path of the private key for a certificate that the hub created."""
    return certificate.with_suffix(".key")


def ensure_ca(file: Path) -> bool:
    """Create the hub's own CA certificate and key unless ``file`` exists; return whether it was created."""
    if file.exists():
        return False
    name = f"Collegium hub CA {x509.random_serial_number() % 16**8:08x}"
    _issue(file, name, [x509.BasicConstraints(ca=True, path_length=0), _CA_KEY_USAGE])
    return True


def ensure_certificate(
    file: Path, hosts: tuple[str, ...], ca_file: Path | None, owner: Account | None = None
) -> bool:
    """Write a TLS server certificate if it is missing or outdated, and create its private key if necessary.

    An existing certificate is outdated if it expires soon or has other host names. One from another issuer is
    never replaced.

    Args:
        file: The certificate; its key is at ``key_path(file)``.
        hosts: The DNS names and IP addresses that it is valid for.
        ca_file: The certificate of the CA that signs it; None makes it self-signed.
        owner: The owner of the key file; None is the current user.

    Returns:
        Whether a certificate was written.

    Raises:
        OSError: A file cannot be read or written.
        ValueError: An existing file is not a valid certificate or key.
    """
    names = x509.SubjectAlternativeName([_alternative_name(host) for host in hosts])
    if file.exists() and not _is_outdated(load_certificate(file), names, load_certificate(ca_file or file)):
        return False
    usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
    _issue(file, hosts[0], [x509.BasicConstraints(ca=False, path_length=None), usage, names], ca_file, owner)
    return True


def load_certificate(file: Path) -> x509.Certificate:
    """Load the first of the PEM certificates in a file.

    Raises:
        ValueError: The file contains none.
    """
    try:
        return x509.load_pem_x509_certificates(file.read_bytes())[0]
    except ValueError:
        raise ValueError(f"{file} contains no PEM certificate") from None


def find_tls_problem(certificate: Path, key: Path, ca_file: Path | None, host: str) -> str | None:
    """Run an in-memory TLS handshake and return why a client would reject the server, or None.

    Args:
        certificate: The server's certificate chain.
        key: The server's private key.
        ca_file: The CA that the client trusts; None uses the system's trust store.
        host: The host name that the client expects.

    Raises:
        OSError: A file cannot be read.
        ValueError: A file contains no certificate.
    """
    for file in (certificate, *([ca_file] if ca_file else [])):
        load_certificate(file)
    key.open("rb").close()
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        server_context.load_cert_chain(certificate, key, password="")
    except ssl.SSLError:
        return f"{key} is not the key of the first certificate in {certificate}, or is password-protected"
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = ssl.create_default_context(cafile=ca_file).wrap_bio(to_client, to_server, server_hostname=host)
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    try:
        for end in (client, server, client):
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLCertVerificationError as error:
        remedy = "get a new one"
        if "issuer" in error.verify_message or "self" in error.verify_message:
            remedy = "add the intermediate certificates to that file, or set ca_file for a private CA"
        return f"clients would reject {certificate} for {host} ({error.verify_message.rstrip('.')}): {remedy}"
    return None


def _is_outdated(
    certificate: x509.Certificate, names: x509.SubjectAlternativeName, issuer: x509.Certificate
) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
        current_names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, TypeError, InvalidSignature, x509.ExtensionNotFound):
        return False
    return current_names != names or certificate.not_valid_after_utc < datetime.now(UTC) + timedelta(
        days=RENEWAL_WINDOW_DAYS
    )


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host.encode("idna").decode())


def _ensure_key(file: Path, owner: Account | None = None) -> ec.EllipticCurvePrivateKey:
    if not file.exists():
        key = ec.generate_private_key(ec.SECP256R1())
        install_file(
            file, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), PRIVATE_MODE, owner
        )
    with acting_as(owner):
        return _read_key(file)


def _read_key(file: Path) -> ec.EllipticCurvePrivateKey:
    require_root_only(file)
    with suppress(ValueError, TypeError):
        if isinstance(key := load_pem_private_key(file.read_bytes(), None), ec.EllipticCurvePrivateKey):
            return key
    raise ValueError(f"{file} is not an unencrypted EC key as the hub creates them")


def _issue(
    file: Path,
    common_name: str,
    extensions: list[x509.ExtensionType],
    ca_file: Path | None = None,
    owner: Account | None = None,
) -> None:
    """Write a certificate, and its key if that is missing. Without a CA, it is self-signed."""
    key, now = _ensure_key(key_path(file), owner), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name[:64])])
    signer = _read_key(key_path(ca_file)) if ca_file else key
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(load_certificate(ca_file).subject if ca_file else name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(now + (_PUBLIC_LIFETIME if ca_file else _INTERNAL_LIFETIME))
    )
    key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    signer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    for extension in (key_id, signer_id, *extensions):
        is_critical = isinstance(extension, x509.BasicConstraints | x509.KeyUsage)
        builder = builder.add_extension(extension, is_critical)
    install_file(file, builder.sign(signer, hashes.SHA256()).public_bytes(Encoding.PEM), PUBLIC_MODE)
