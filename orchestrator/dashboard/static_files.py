"""Routes for static files. Only known names are served, and each file is compressed once."""

import gzip
from functools import cache
from pathlib import Path

from fastapi import APIRouter, Request
from fastapi.responses import Response

from collegium.common.web.assets import MEDIA_TYPES, list_assets
from collegium.common.web.errors import NotFoundError
from orchestrator.dashboard import assets
from orchestrator.dashboard.html_route import HtmlRoute

_IMMUTABLE = "public, max-age=31536000, immutable"

router = APIRouter(prefix="/static", route_class=HtmlRoute, include_in_schema=False)


@router.get("/{name:path}")
def read_static_file(name: str, request: Request) -> Response:
    """Serve one of the dashboard's stylesheets, scripts or images, or a third-party browser library."""
    if (path := _list_files().get(name)) is None or not path.is_file():
        raise NotFoundError("static file not found")
    # URLs with a content hash can be cached indefinitely; others must be revalidated.
    headers = {
        "Cache-Control": _IMMUTABLE if "v" in request.query_params else "no-cache",
        "Vary": "Accept-Encoding",
    }
    is_compressed = "gzip" in request.headers.get("accept-encoding", "")
    if is_compressed:
        headers["Content-Encoding"] = "gzip"
    return Response(_content(path, is_compressed), headers=headers, media_type=MEDIA_TYPES[path.suffix])


@cache
def _content(path: Path, is_compressed: bool) -> bytes:
    # Cached, so that slow clients share one copy in memory.
    plain = path.read_bytes()
    return gzip.compress(plain, compresslevel=6, mtime=0) if is_compressed else plain


@cache
def _list_files() -> dict[str, Path]:
    own = list_assets(assets.STATIC_FOLDER)
    return own | {f"vendor/{name}": assets.vendor_path(name) for name in assets.VENDOR_FILES}
