"""Start-up check that the installed NVFlare is the version that the patches were written for.

In another version a patch could silently stop applying and leave a security hole open.

Tests: `tests/unit/tier_local/nvflare/test_version.py`.
"""

from importlib import metadata

SUPPORTED_NVFLARE_VERSION = "2.9.0"
"""Must equal the pins in `pyproject.toml` and `constraints.txt`."""


class UnsupportedNvflareError(RuntimeError):
    """NVFlare is missing, or is not the supported version."""


def require_supported_nvflare() -> None:
    """Check the installed version of NVFlare, without importing it.

    Raises:
        UnsupportedNvflareError: It is not exactly `SUPPORTED_NVFLARE_VERSION`.
    """
    try:
        installed = metadata.version("nvflare")
    except metadata.PackageNotFoundError:
        installed = None
    if installed != SUPPORTED_NVFLARE_VERSION:
        found = "NVFlare is not installed" if installed is None else f"NVFlare {installed} is installed"
        raise UnsupportedNvflareError(
            f"{found}, but Collegium's security patches support only {SUPPORTED_NVFLARE_VERSION}; "
            f"run `pip install nvflare=={SUPPORTED_NVFLARE_VERSION}`"
        )
