"""The new-task wizard. The draft is kept in a hidden form field; nothing is stored until the last step."""

from typing import Annotated, Any

from fastapi import Query
from fastapi.responses import Response
from pydantic import TypeAdapter

from collegium.common.web.errors import UnprocessableError
from contracts.api.drafts import DraftPreview, DraftProblem, TaskDraft
from contracts.api.statistics import DatasetStatistics
from contracts.digests import Digest
from contracts.protocol.deployment import Deployment
from contracts.protocol.terms import MIN_SEATS
from contracts.task.tags import get_tags
from orchestrator.dashboard.context import PageContext, PageContextDep, PageRouter
from orchestrator.governance.drafts.rules import InvalidDraftError, list_unused_fields, parse_draft_form
from orchestrator.governance.drafts.service import DraftService
from orchestrator.tasks.lifecycle import load_template_parts, redact_part
from orchestrator.tasks.queries import SpecRepository

router = PageRouter()

STEPS = {
    "model": ("name", "purpose", "task_template"),
    "records": ("kind", "system", "prompt", "labels", "example_text", "example_completion", "too_long"),
    "training": (
        "steps",
        "epochs",
        "inner_rounds",
        "gradient_averaging",
        "batch_size",
        "learning_rate",
        "rule",
    ),
    "rounds": (
        *("rounds", "proposers", "voters", "min_seats", "with_money"),
        *("early_stopping_rounds", "min_improvement"),
        *("training_s", "committing_s", "revealing_s", "attesting_s", "appeal_s", "notice_s"),
    ),
    "networks": ("requested_nodes",),
    "terms": (),
}
"""The wizard's steps in order, each with the `TaskDraft` fields that it edits."""
_NAMES = list(STEPS)
_VALUES = TypeAdapter(dict[str, Any])
_DECIMALS = ("epochs", "learning_rate", "min_improvement")
"""These fields also accept a decimal comma."""
_MALFORMED = "the submitted task draft is malformed; reload the page and start again"
_LISTS = ("labels", "strata", "requested_nodes")


@router.form("/tasks/new", "draft_task")
def draft_task(
    ctx: PageContextDep,
    like: Annotated[int | None, Query(ge=1, lt=1 << 63)] = None,
    start_from: Digest | None = None,
) -> Response:
    """Show or process one step of the new-task wizard.

    `like` prefills the draft from an existing task. `start_from` selects the model to continue from.

    The last step stores the task spec and drafts the governance action that creates the task.
    """
    drafts = ctx.services[DraftService]
    members = ctx.list_members()
    if ctx.request.method == "GET":
        begun = (
            drafts.draft_from_task(like, start_from)
            if like
            else TaskDraft.model_construct(name="", task_template="", kind="choices")
        )
        step, go, values = _NAMES[0], "show", begun.model_dump(mode="json")
        values["min_seats"] = min(begun.min_seats, max(MIN_SEATS, len({each.group for each in members})))
    else:
        step, go = ctx.form.get("step", ""), ctx.form.get("go", "next")
        values = _merge_step(ctx, step)
    with ctx.services.database.read() as unit:
        templates = unit[SpecRepository].task_templates()
        chosen = next((each for each in templates if each.task_template == values.get("task_template")), None)
        statistics = unit[SpecRepository].list_statistics(chosen.task_template) if chosen else []
        is_counted = chosen and (chosen.asks_for_counts or statistics)
        parts = load_template_parts(unit, chosen.task_template) if chosen and is_counted else []
    if chosen and not get_tags(chosen.kind).generates_text:
        values["kind"] = "template"
    draft, preview = _preview(drafts, values)
    if step == "networks" and not values["requested_nodes"]:  # the API would read this as all networks
        preview = DraftPreview(
            problem=DraftProblem(
                field="requested_nodes", code="too_few_groups", detail="select at least one network"
            )
        )
    index, problem = _NAMES.index(step), preview.problem
    invalid_index = next(
        (n for n, own in enumerate(STEPS.values()) if problem and problem.field in own), len(STEPS) - 1
    )
    is_blocked = problem is not None and invalid_index <= index and go in ("next", "stay", "create")
    index = (
        invalid_index
        if is_blocked
        else min(max(index + {"next": 1, "back": -1}.get(go, 0), 0), len(STEPS) - 1)
    )
    variables = {
        "steps": _NAMES,
        "step": _NAMES[index],
        "values": values,
        "preview": preview,
        "draft_problem": problem if is_blocked or index == len(STEPS) - 1 else None,
        "task_templates": templates,
        "statistics": {each.node: each for each in statistics},
        "template_parts": [redact_part(each, ctx.session) for each in parts],
        "total": DatasetStatistics.total([each.statistics for each in statistics]),
        "members": members,
        "has_treasury": ctx.services[Deployment].treasury is not None,
    }
    if go == "create" and draft is not None and problem is None:
        return ctx.handle_form("tasks/new", lambda: drafts.create(draft), **variables)
    return ctx.render("tasks/new", **variables)


def _merge_step(ctx: PageContext, step: str) -> dict[str, Any]:
    """Merge this step's fields into the submitted draft. Raises `UnprocessableError` if it is malformed."""
    try:
        values, fields = _VALUES.validate_json(ctx.form.get("draft", "")), STEPS[step]
    except (ValueError, KeyError) as error:
        raise UnprocessableError(_MALFORMED) from error
    is_malformed = any(not isinstance(values.get(name) or [], list) for name in _LISTS)
    if is_malformed or values.keys() - TaskDraft.model_fields.keys():
        raise UnprocessableError(_MALFORMED)
    if step == "model" and values.get("task_template") != ctx.form.get("task_template"):
        # These were calibrated for the other template's loss.
        values |= {"tolerance": None, "min_improvement": None, "early_stopping_rounds": None}
    if step == "records" and values.get("kind") != ctx.form.get("kind"):
        # A rate for classification would memorize free text.
        values["learning_rate"] = None
    for name in fields:
        text = ctx.form.get(name, "").replace("\r\n", "\n").strip()
        lines = [line.strip() for line in text.split("\n") if line.strip()]
        special = {
            "labels": lines,
            "requested_nodes": ctx.form.getlist("requested_nodes"),
            "with_money": bool(text),
            "gradient_averaging": bool(text),
        }
        values[name] = special.get(name, text.replace(",", ".") if name in _DECIMALS else text)
    return values


def _preview(drafts: DraftService, values: dict[str, Any]) -> tuple[TaskDraft | None, DraftPreview]:
    # Fields of the other task type stay in the form, in case the user switches back, but are not validated.
    unused = list_unused_fields(str(values.get("kind")))
    try:
        draft = parse_draft_form({name: value for name, value in values.items() if name not in unused})
    except InvalidDraftError as error:
        return None, DraftPreview(problem=error.problem)
    return draft, drafts.preview(draft)
