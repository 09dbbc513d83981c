"""Routes for static files. Only known names are served, and each file is compressed once."""

import gzip
from functools import cache
from pathlib import Path

from fastapi import APIRouter, Request
from fastapi.responses import Response

from collegium.web.errors import NotFoundError
from orchestrator.dashboard import assets
from orchestrator.dashboard.html_route import HtmlRoute

_MEDIA_TYPES = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
_IMMUTABLE = "public, max-age=31536000, immutable"

router = APIRouter(prefix="/static", route_class=HtmlRoute, include_in_schema=False)


@router.get("/vendor/{name}")
def read_vendor_file(name: str, request: Request) -> Response:
    """Serve a third-party browser library."""
    if name not in assets.VENDOR_FILES or not assets.vendor_path(name).is_file():
        raise NotFoundError("static file not found")
    return _file(assets.vendor_path(name), request)


@router.get("/{name}")
def read_static_file(name: str, request: Request) -> Response:
    """Serve one of the dashboard's own stylesheets, scripts or images."""
    if name not in _own_files():
        raise NotFoundError("static file not found")
    return _file(assets.STATIC_FOLDER / name, request)


def _file(path: Path, request: Request) -> Response:
    # URLs with a content hash can be cached indefinitely; others must be revalidated.
    headers = {
        "Cache-Control": _IMMUTABLE if "v" in request.query_params else "no-cache",
        "Vary": "Accept-Encoding",
    }
    is_compressed = "gzip" in request.headers.get("accept-encoding", "")
    if is_compressed:
        headers["Content-Encoding"] = "gzip"
    return Response(_content(path, is_compressed), headers=headers, media_type=_MEDIA_TYPES[path.suffix])


@cache
def _content(path: Path, is_compressed: bool) -> bytes:
    # Cached, so that slow clients share one copy in memory.
    plain = path.read_bytes()
    return gzip.compress(plain, compresslevel=6, mtime=0) if is_compressed else plain


@cache
def _own_files() -> frozenset[str]:
    return frozenset(path.name for path in assets.STATIC_FOLDER.iterdir() if path.suffix in _MEDIA_TYPES)
