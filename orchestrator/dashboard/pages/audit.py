"""Audit log pages: search, integrity status and export."""

from datetime import UTC, date, datetime, time
from typing import Annotated, Literal

from fastapi import Query
from fastapi.responses import Response
from pydantic import BaseModel, BeforeValidator, Field

from contracts.protocol.messages import Address
from contracts.protocol.terms import DAY_S
from orchestrator.audit.export import MEDIA_TYPE, stream_log
from orchestrator.audit.queries import AuditFilter
from orchestrator.audit.self_check import AuditSelfCheck
from orchestrator.audit.service import search_log
from orchestrator.dashboard.context import PageContextDep, PageRouter
from orchestrator.dashboard.rendering import get_request_translator
from orchestrator.reports.routes import stream_download
from orchestrator.web.bodies import NoNullBytes

router = PageRouter("/audit")

_ROWS = 50
_Text = Annotated[str, Field(max_length=200), NoNullBytes]
_EMPTY_IS_NONE = BeforeValidator(lambda value: value.strip() or None if isinstance(value, str) else value)


class AuditSearch(BaseModel):
    """The audit page's filters. `since` and `until` are inclusive dates in UTC."""

    text: Annotated[_Text | None, _EMPTY_IS_NONE] = None
    role: Annotated[_Text | None, _EMPTY_IS_NONE] = None
    outcome: Annotated[Literal["done", "refused"] | None, _EMPTY_IS_NONE] = None
    task: Annotated[Annotated[int, Field(ge=1, lt=1 << 53)] | None, _EMPTY_IS_NONE] = None
    node: Annotated[Address | None, _EMPTY_IS_NONE] = None
    since: Annotated[date | None, _EMPTY_IS_NONE] = None
    until: Annotated[date | None, _EMPTY_IS_NONE] = None
    before: Annotated[int, Field(ge=0, lt=1 << 53)] = 0


@router.get("", name="list_audit_rows")
def show_audit(ctx: PageContextDep, search: Annotated[AuditSearch, Query()]) -> Response:
    """Show the audit log, newest first, filtered by the search form.

    The search text also matches the display names of operations, networks and tasks.
    """
    t, text = get_request_translator(ctx.request), (search.text or "").lower()
    named = (each.removeprefix("operation-") for each in t.ids if text and each.startswith("operation-"))
    state = ctx.services[AuditSelfCheck].state()
    with ctx.read_consortium() as consortium:
        nodes, tasks = consortium.nodes.values(), consortium.tasks.values()
        audit_filter = AuditFilter(
            **search.model_dump(exclude={"since", "until", "before"}),
            since_unix_s=_day_start_unix_s(search.since) if search.since else None,
            until_unix_s=_day_start_unix_s(search.until) + DAY_S if search.until else None,
            matching_operations=tuple(each for each in named if text in t(f"operation-{each}").lower()),
            matching_nodes=tuple(each.node for each in nodes if text in (each.name or "").lower()),
            matching_tasks=tuple(each.task for each in tasks if text in (each.name or "").lower()),
            is_newest_first=True,
        )
        page = search_log(consortium.unit, (search.before,) if search.before else None, _ROWS, audit_filter)
        return ctx.render("audit", consortium=consortium, page=page, state=state)


@router.form("/check", "verify_audit_log")
def verify_again(ctx: PageContextDep) -> Response:
    """Make the worker check the audit log's integrity again from the first entry."""
    return ctx.confirm("check", "/audit", ctx.services[AuditSelfCheck].restart)


@router.get("/log.jsonl", name="export_audit_log")
def export(ctx: PageContextDep) -> Response:
    """Download the audit log in the format that `collegium audit verify` reads."""
    return stream_download(
        ctx.request, ctx.session, stream_log(ctx.services.database), "log.jsonl", MEDIA_TYPE
    )


def _day_start_unix_s(day: date) -> int:
    return int(datetime.combine(day, time(), UTC).timestamp())
