"""The routes of a hospital's console: static files whose script calls the REST API."""

from pathlib import Path

from fastapi import APIRouter, Response
from fastapi.responses import HTMLResponse

from collegium.common.web.assets import MEDIA_TYPES, list_assets
from collegium.common.web.errors import NotFoundError

_FOLDER = Path(__file__).with_name("static")
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'"
)

# The endpoints are `async`, so that requests without a token occupy none of the API's threads.
router = APIRouter(include_in_schema=False)


@router.get("/")
async def get_console() -> HTMLResponse:
    """Serve the console's page, which holds nothing about the hospital."""
    return HTMLResponse((_FOLDER / "console.html").read_bytes(), headers={"Content-Security-Policy": _POLICY})


@router.get("/console/{name}")
async def get_console_asset(name: str) -> Response:
    """Serve a stylesheet, script or image."""
    if (path := list_assets(_FOLDER).get(name)) is None:
        raise NotFoundError("static file not found")
    return Response(path.read_bytes(), media_type=MEDIA_TYPES[path.suffix])
