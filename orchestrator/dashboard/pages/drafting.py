"""The form for a new task: a name, a purpose, terms and networks for a task that is already built."""

from typing import Annotated

from fastapi import Query
from fastapi.responses import Response

from contracts.api.drafts import TemplateTaskRequest
from contracts.api.statistics import DatasetStatistics
from contracts.digests import Digest
from contracts.protocol.deployment import Deployment
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.protocol.terms import parse_term_assignments
from contracts.task.data import example_parts
from orchestrator.dashboard.context import PageContext, PageContextDep, PageRouter
from orchestrator.dashboard.html_route import PageError
from orchestrator.governance.drafts.rules import InvalidDraftError
from orchestrator.governance.drafts.service import DraftService
from orchestrator.tasks.lifecycle import load_template_parts, redact_part
from orchestrator.tasks.queries import SpecRepository

router = PageRouter()


@router.form("/tasks/new", "draft_task")
def draft_task(
    ctx: PageContextDep,
    template: Digest | None = None,
    like: Annotated[int | None, Query(ge=1, lt=1 << 63)] = None,
    start_from: Digest | None = None,
) -> Response:
    """Show the form for a new task, or store the task's spec and draft the action that creates it.

    `template` selects a task template, and `like` an existing task instead. `start_from` selects the model to
    continue from.
    """
    drafts = ctx.services[DraftService]
    with ctx.services.database.read() as unit:
        templates = unit[SpecRepository].task_templates()
    digest = template or next((each.task_template for each in templates), None)
    try:
        if like is not None:
            defaults = drafts.suggest_repetition(like)
        elif digest is not None:
            defaults = drafts.suggest_task(digest)
        else:
            return ctx.render("tasks/new", task_templates=templates, spec=None)
        spec = drafts.load_source(defaults.task_template)
    except InvalidDraftError as error:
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
        raise InvalidDraftError("requested_nodes", "select at least one network")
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
