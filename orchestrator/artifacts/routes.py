"""REST endpoints for streaming and resumable artifact uploads and downloads."""

from functools import partial
from http import HTTPStatus
from typing import Annotated, Any

from fastapi import APIRouter, Header, Path, Request, Response

from collegium.common.web.preconditions import entity_tag, matches_if_none_match
from collegium.common.web.problems import problem_response
from contracts.api.models import ArtifactResponse
from contracts.digests import Digest
from orchestrator.artifacts.downloads import Downloads
from orchestrator.artifacts.ranges import content_length, parse_content_range, parse_range
from orchestrator.artifacts.service import ArtifactService
from orchestrator.artifacts.uploads import Uploads
from orchestrator.web.authorization import CurrentPrincipal, StreamingRoute
from orchestrator.web.closing_stream import ClosingStream
from orchestrator.web.services import ServicesDep

PREFIX = "/v1/artifacts"
OFFSET_HEADER = "Upload-Offset"
_MEDIA_TYPE = "application/octet-stream"
router = APIRouter(prefix=PREFIX, tags=["artifacts"], route_class=StreamingRoute)

_CONTENT = {_MEDIA_TYPE: {"schema": {"type": "string", "format": "binary"}}}
_BYTES: dict[int | str, dict[str, Any]] = {200: {"content": _CONTENT}}

DigestInPath = Annotated[Digest, Path(description="SHA-256 as 0x and 64 lower-case hex digits")]
RangeHeader = Annotated[str | None, Header(alias="Range", description="one range, `bytes=FIRST-LAST`")]
IfRangeHeader = Annotated[str | None, Header(alias="If-Range", description="the `ETag` that the range is of")]
ContentRangeHeader = Annotated[
    str | None,
    Header(
        alias="Content-Range",
        description="the body is `bytes FIRST-LAST/TOTAL`; without a body, `bytes */TOTAL` queries progress",
    ),
]


@router.put(
    "/{digest}",
    status_code=HTTPStatus.CREATED,
    responses={
        200: {"model": ArtifactResponse, "description": "It is stored already."},
        410: {},
        507: {},
        202: {"model": ArtifactResponse, "description": "Chunk stored; continue at `Upload-Offset`."},
    },
    openapi_extra={"requestBody": {"content": _CONTENT, "required": True}},
)
async def put_artifact(
    digest: DigestInPath,
    request: Request,
    response: Response,
    services: ServicesDep,
    principal: CurrentPrincipal,
    _: ContentRangeHeader = None,
) -> ArtifactResponse:
    """Upload an artifact. Returns 201 if it is new, and 200 if it was already stored.

    Large artifacts can be sent in consecutive chunks with `Content-Range`. To resume an interrupted upload,
    send `Content-Range: bytes */TOTAL` without a body and continue from the response's `Upload-Offset`.
    """
    uploads: Uploads = request.app.state.uploads
    artifacts, upload_range = services[ArtifactService], parse_content_range(request)
    if upload_range is None:
        put = partial(artifacts.put, digest, principal, length_bytes=content_length(request))
        is_new = await uploads.run(request, principal, put)
        if not is_new:
            response.status_code = HTTPStatus.OK
        return ArtifactResponse(digest=digest, complete=True)
    append = partial(artifacts.append, digest, principal, upload_range)
    progress = await uploads.run(request, principal, append)
    response.headers[OFFSET_HEADER] = str(progress.offset_bytes)
    if not progress.is_complete:
        response.status_code = HTTPStatus.ACCEPTED
    return ArtifactResponse(digest=digest, complete=progress.is_complete)


@router.head("/{digest}", response_class=ClosingStream, responses={**_BYTES, 410: {}})
def get_artifact_size(digest: DigestInPath, services: ServicesDep, principal: CurrentPrincipal) -> Response:
    """Get an artifact's size. The permissions are the same as for downloading it."""
    size_bytes = services[ArtifactService].size_bytes(digest, principal)
    return Response(headers=_headers(digest, size_bytes), media_type=_MEDIA_TYPE)


@router.get(
    "/{digest}",
    response_class=ClosingStream,
    responses={
        **_BYTES,
        206: {"content": _CONTENT, "description": "The range that was asked for."},
        304: {"description": "Not modified."},
        410: {},
        416: {},
    },
)
def get_artifact(
    digest: DigestInPath,
    request: Request,
    services: ServicesDep,
    principal: CurrentPrincipal,
    _: RangeHeader = None,
    __: IfRangeHeader = None,
) -> Response:
    """Download an artifact or a byte range. Only admins and the coordinator can read unpublished ones."""
    downloads: Downloads = request.app.state.downloads
    size_bytes = services[ArtifactService].size_bytes(digest, principal)
    headers, store = _headers(digest, size_bytes), services[ArtifactService].store
    span = (
        None
        if matches_if_none_match(request, headers["ETag"])
        else parse_range(request, headers["ETag"], size_bytes)
    )
    if span is None:
        return ClosingStream(downloads.limit(principal, store.chunks(digest)), headers, _MEDIA_TYPE)
    if span.start == span.stop:
        return problem_response(
            HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE,
            "range_not_satisfiable",
            f"the artifact has {size_bytes} bytes, and the range holds none of them",
            {"Content-Range": f"bytes */{size_bytes}"},
        )
    headers["Content-Length"] = str(span.stop - span.start)
    headers["Content-Range"] = f"bytes {span.start}-{span.stop - 1}/{size_bytes}"
    chunks = downloads.limit(principal, store.chunks(digest, span.start, span.stop))
    return ClosingStream(chunks, headers, _MEDIA_TYPE, HTTPStatus.PARTIAL_CONTENT)


def _headers(digest: str, size_bytes: int) -> dict[str, str]:
    return {
        "Content-Length": str(size_bytes),
        "Accept-Ranges": "bytes",
        "ETag": entity_tag(digest),
        "Cache-Control": "private, immutable, max-age=31536000",
    }
