"""The trusted certificate authorities (CAs): the system's, plus those in ``COLLEGIUM_CA_FILE``."""

import ctypes
import os
import socket
import ssl
from datetime import UTC, datetime
from functools import cache
from pathlib import Path

from collegium.common.system.privileges import UnsafePathError, require_root_only

CA_VARIABLE = "COLLEGIUM_CA_FILE"

# OpenSSL's X509_V_ERR_…
_NOT_YET_VALID, _EXPIRED = 9, 10
_HOSTNAME_MISMATCH = (62, 64)
_UNKNOWN_CA = (2, 18, 19, 20, 21)

_MFD_CLOEXEC = 1


class CaBundleError(OSError):
    """The CA file cannot be read, is unsafe, or contains no certificate."""


def load_ssl_context() -> ssl.SSLContext:
    """Return the cached SSL context that verifies servers. Raises ``CaBundleError``."""
    return _context(os.environ.get(CA_VARIABLE, ""))


def create_ssl_context() -> ssl.SSLContext:
    """Like ``load_ssl_context``, but return a new context, which the caller may change."""
    return _context.__wrapped__(os.environ.get(CA_VARIABLE, ""))


def ca_bundle_path() -> str | None:
    """Return the path of one PEM file with all trusted CAs, for libraries that accept no SSL context.

    The file joins ``COLLEGIUM_CA_FILE`` and the system's bundle. It is created in memory, so the path
    (``/proc/self/fd/N``) is valid only in this process.

    Returns:
        The path, or None if ``COLLEGIUM_CA_FILE`` is not set.

    Raises:
        CaBundleError: The configured file is unusable.
    """
    file = os.environ.get(CA_VARIABLE)
    return _combine_bundles(file) if file else None


def is_unknown_ca(error: ssl.SSLCertVerificationError) -> bool:
    """Return whether a certificate failed verification because its CA is not trusted."""
    return error.verify_code in _UNKNOWN_CA


def describe_certificate_error(
    server: str, error: ssl.SSLCertVerificationError, ca_source: str | None = None
) -> str:
    """Return a message that says why a server's certificate failed verification, and the remedy.

    Args:
        server: The server's host and port.
        error: The failure.
        ca_source: Names the file of trusted CAs, if the connection does not use this machine's.
    """
    machine, what = socket.gethostname(), f"the certificate of {server}"
    clock = f"the clock of {machine}, which shows {datetime.now(UTC):%Y-%m-%d %H:%M} UTC"
    if is_unknown_ca(error):
        if ca_source is None and (file := os.environ.get(CA_VARIABLE)):
            ca_source = f"{file} ({CA_VARIABLE})"
        remedy = f"add its certificate to {ca_source}" if ca_source else f"set its file in {CA_VARIABLE}"
        return f"{what} is signed by a CA that {machine} does not trust; if you trust it, {remedy}"
    if error.verify_code in _HOSTNAME_MISMATCH:
        return f"{what} is for another name; connect by a name that it lists, or have it reissued"
    if error.verify_code == _EXPIRED:
        return f"{what} has expired; have its operator renew it, or correct {clock}"
    if error.verify_code == _NOT_YET_VALID:
        return f"{what} is not valid yet; correct the issuer's clock, or {clock}"
    return f"{what} is rejected on {machine} ({error.verify_message}); have its operator reissue it"


@cache
def _context(file: str) -> ssl.SSLContext:
    """Build the context once: loading the system's CAs takes longer than a request."""
    context = ssl.create_default_context()
    # A hospital may distribute the intermediate CA that signs its servers, without the root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        if file:
            require_root_only(Path(file))
            context.load_verify_locations(file)
    except UnsafePathError as error:
        raise CaBundleError(f"{CA_VARIABLE}: {error}") from error
    except OSError as error:
        reason = "it holds no certificate" if isinstance(error, ssl.SSLError) else error.strerror
        raise CaBundleError(
            f"{CA_VARIABLE} on {socket.gethostname()} names {file}: {reason}; use a readable PEM file"
        ) from error
    return context


@cache
def _combine_bundles(file: str) -> str:
    """Concatenate the bundles in an in-memory file, so that nothing is left behind after a crash."""
    _context(file)
    # Python builds for an old glibc, such as conda-forge's, lack os.memfd_create.
    descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(b"ca-bundle", _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "memfd_create")
    with open(descriptor, "wb", closefd=False) as joined:
        for each in filter(None, (file, ssl.get_default_verify_paths().cafile)):
            joined.write(Path(each).read_bytes() + b"\n")
    return f"/proc/self/fd/{descriptor}"
