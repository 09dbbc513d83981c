"""Styles, scripts and browser libraries: where they lie, and the addresses that they have.

An address carries the hash of the content: a browser may keep it for ever, and gets a changed one at once.
"""

from functools import cache
from hashlib import sha256
from pathlib import Path

STATIC_FOLDER = Path(__file__).with_name("static")
MODULES_FOLDER = Path(__file__).with_name("node_modules")
VENDOR_FILES = {
    "tabler.css": "@tabler/core/dist/css/tabler.min.css",
    "idiomorph.js": "idiomorph/dist/idiomorph.min.js",
    "echarts.js": "echarts/dist/echarts.min.js",
    "webauthn.js": "@simplewebauthn/browser/dist/bundle/index.umd.min.js",
}
"""The browser libraries that the pages load, by the name they are served under, from ``npm ci``'s folder."""


def vendor_path(name: str) -> Path:
    """Where npm put a browser library."""
    return MODULES_FOLDER / VENDOR_FILES[name]


def missing_vendor_files() -> tuple[str, ...]:
    """The browser libraries that are not installed; ``npm ci`` in this folder installs them."""
    return tuple(name for name in VENDOR_FILES if not vendor_path(name).is_file())


@cache
def asset_url(name: str) -> str:
    """Of a browser library, or of one of our own files."""
    folder, path = ("vendor/", vendor_path(name)) if name in VENDOR_FILES else ("", STATIC_FOLDER / name)
    version = sha256(path.read_bytes()).hexdigest()[:12] if path.is_file() else "missing"
    return f"/static/{folder}{name}?v={version}"
