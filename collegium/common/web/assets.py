"""The stylesheet, theme switch and logo that the hub's dashboard and a hospital's console share."""

from functools import cache
from pathlib import Path

MEDIA_TYPES = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}


@cache
def list_assets(own_folder: Path) -> dict[str, Path]:
    """Return the shared files and those of an application's own folder, by name."""
    paths = (*Path(__file__).with_name("static").iterdir(), *own_folder.iterdir())
    return {path.name: path for path in paths if path.suffix in MEDIA_TYPES}
