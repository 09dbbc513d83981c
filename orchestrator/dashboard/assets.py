"""Paths and URLs of the dashboard's stylesheets, scripts and third-party browser libraries.

URLs include a content hash, so browsers can cache them indefinitely and still get updates.
"""

from functools import cache
from hashlib import sha256
from pathlib import Path

from collegium.common.web.assets import list_assets

STATIC_FOLDER = Path(__file__).with_name("static")
MODULES_FOLDER = Path(__file__).with_name("node_modules")
VENDOR_FILES = {
    "tabler.css": "@tabler/core/dist/css/tabler.min.css",
    "idiomorph.js": "idiomorph/dist/idiomorph.min.js",
    "webauthn.js": "@simplewebauthn/browser/dist/bundle/index.umd.min.js",
}
"""Third-party libraries: served name to path below `node_modules`, which `npm ci` creates."""
NO_VENDOR_FILES = (
    "this installation lacks the dashboard's browser libraries: install Node 20 with npm, then install "
    "Collegium again with `--force-reinstall --no-deps --no-cache-dir`, or run `make setup` in a checkout"
)


def vendor_path(name: str) -> Path:
    """Return the path of the browser library that is served under `name`."""
    return MODULES_FOLDER / VENDOR_FILES[name]


def missing_vendor_files() -> tuple[str, ...]:
    """Return the names of the browser libraries that `npm ci` has not installed."""
    return tuple(name for name in VENDOR_FILES if not vendor_path(name).is_file())


@cache
def asset_url(name: str) -> str:
    """Return the cache-busting URL of a browser library or static file."""
    folder, path = (
        ("vendor/", vendor_path(name)) if name in VENDOR_FILES else ("", list_assets(STATIC_FOLDER)[name])
    )
    version = sha256(path.read_bytes()).hexdigest()[:12] if path.is_file() else "missing"
    return f"/static/{folder}{name}?v={version}"
