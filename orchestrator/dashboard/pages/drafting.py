"""Pages for a new task: upload a built task as a template, then give it a name, a purpose and terms."""

from functools import partial
from http import HTTPStatus
from typing import Annotated, Any
from urllib.parse import urlencode

from fastapi import Query
from fastapi.responses import RedirectResponse, Response
from pydantic import BaseModel, Json, StringConstraints

from contracts.api.drafts import TemplateTaskRequest
from contracts.api.statistics import DatasetStatistics
from contracts.digests import Digest
from contracts.errors import ProtocolError
from contracts.protocol.deployment import Deployment
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.protocol.terms import parse_term_assignments
from contracts.task.data import example_parts
from orchestrator.artifacts.checks import load_spec
from orchestrator.artifacts.ranges import content_length
from orchestrator.artifacts.service import ArtifactService
from orchestrator.artifacts.uploads import Uploads
from orchestrator.dashboard.context import PageContext, PageContextDep, PageRouter
from orchestrator.dashboard.html_route import PageError
from orchestrator.governance.drafts.rules import InvalidDraftError
from orchestrator.governance.drafts.service import DraftService
from orchestrator.tasks.lifecycle import load_template_parts, redact_part
from orchestrator.tasks.queries import SpecRepository

router = PageRouter()

_Assignments = Annotated[tuple[Annotated[str, StringConstraints(max_length=100)], ...], Query()]


class _UploadedTask(BaseModel):
    """The digest of a built task's `task.json`, whose files are stored, and the text of its `terms.json`."""

    spec: Digest
    terms: Json[dict[str, Any]] = {}


@router.put("/files/{digest}", name="put_artifact")
async def upload_file(digest: Digest, ctx: PageContextDep) -> Response:
    """Store one file of a built task, streamed like an upload to the API."""
    uploads: Uploads = ctx.request.app.state.uploads
    put = partial(
        ctx.services[ArtifactService].put, digest, ctx.session, length_bytes=content_length(ctx.request)
    )
    await uploads.run(ctx.request, ctx.session, put)
    return Response(status_code=HTTPStatus.NO_CONTENT)


@router.form("/tasks/upload", "put_task_template")
def upload_task(ctx: PageContextDep) -> Response:
    """Make a built task a template once `upload.js` has stored its files, and go on to the form for it."""
    drafts = ctx.services[DraftService]

    def add() -> str:
        uploaded = ctx.parse_form(_UploadedTask)
        spec = load_spec(drafts.artifacts, uploaded.spec)
        # A template has no terms of its own, so the form's URL carries them.
        changed = set(spec.build_terms(**uploaded.terms)) - set(spec.build_terms())
        drafts.add_template(spec.digest, asks_for_counts=False)
        query = {"template": spec.digest, "term": sorted(f"{name}={value}" for name, value in changed)}
        return f"/tasks/new?{urlencode(query, doseq=True)}"

    return ctx.handle_form("tasks/upload", add)


@router.form("/task-templates/{digest}/removal", "delete_task_template")
def remove_template(digest: Digest, ctx: PageContextDep) -> Response:
    """Remove a task template."""
    drafts = ctx.services[DraftService]
    name = drafts.load_template(digest).name
    return ctx.confirm("remove-template", "/tasks/new", lambda: drafts.delete_template(digest), name=name)


@router.form("/tasks/new", "draft_task")
def draft_task(
    ctx: PageContextDep,
    template: Digest | None = None,
    like: Annotated[int | None, Query(ge=1, lt=1 << 63)] = None,
    start_from: Digest | None = None,
    term: _Assignments = (),
) -> Response:
    """Show the form for a new task, or store the task's spec and draft the action that creates it.

    `template` selects a task template, and `like` an existing task instead. `start_from` selects the model to
    continue from. Each `term`, as `NAME=VALUE`, replaces one of a template's default terms.
    """
    drafts = ctx.services[DraftService]
    with ctx.services.database.read() as unit:
        templates = unit[SpecRepository].task_templates()
    digest = template or next((each.task_template for each in templates), None)
    try:
        if like is not None:
            defaults = drafts.suggest_repetition(like)
        elif digest is not None:
            defaults = drafts.suggest_task(digest, parse_term_assignments(term))
        else:
            return RedirectResponse("/tasks/upload", HTTPStatus.SEE_OTHER)
        spec = drafts.load_source(defaults.task_template)
    except ProtocolError as error:
        problem = PageError.from_error(error)
        return ctx.render("tasks/new", 422, task_templates=templates, spec=None, problem=problem)
    defaults = defaults.model_copy(update={"start_from": start_from})
    with ctx.services.database.read() as unit:
        statistics = unit[SpecRepository].list_statistics(spec.digest)
        asks_for_counts = any(each.asks_for_counts for each in templates if each.task_template == spec.digest)
        parts = load_template_parts(unit, spec.digest) if asks_for_counts or statistics else []
    return ctx.handle_form(
        "tasks/new",
        lambda: drafts.create(_parse_request(ctx, defaults)),
        task_templates=templates,
        spec=spec,
        example=example_parts(spec.data, spec.example) if spec.example else (),
        defaults=defaults,
        statistics={each.node: each for each in statistics},
        template_parts=[redact_part(each, ctx.session) for each in parts],
        total=DatasetStatistics.total([each.statistics for each in statistics]),
        members=ctx.list_members(),
        treasury=ctx.services[Deployment].treasury,
    )


def _parse_request(ctx: PageContext, defaults: TemplateTaskRequest) -> TemplateTaskRequest:
    """Apply the submitted form to its defaults. A decimal may have a comma."""
    # The API would read an empty list as all networks.
    if not (nodes := ctx.form.getlist("requested_nodes")):
        raise InvalidDraftError("requested_nodes", "select at least one network", "no_networks")
    given = {
        name: text.strip().replace(",", ".") for name, text in ctx.form.items() if name in defaults.terms
    }
    terms = parse_term_assignments(f"{name}={text}" for name, text in given.items() if text)
    return ctx.parse_form(
        TemplateTaskRequest,
        task_template=defaults.task_template,
        start_from=defaults.start_from,
        # A browser omits a checkbox that is not checked.
        terms=defaults.terms | {"gate": ZERO_ADDRESS} | terms,
        requested_nodes=nodes,
    )
