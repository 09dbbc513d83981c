"""Template rendering, with one Jinja environment per language."""

from functools import cache
from pathlib import Path
from typing import get_args

from fastapi.responses import HTMLResponse
from jinja2 import Environment, FileSystemLoader, StrictUndefined
from starlette.requests import Request

from collegium.study.plots import Axis
from contracts.api.lifecycle import QUALITY_CAUSES
from contracts.protocol.messages import BROKEN_SCORE, UNAVAILABLE_SCORE
from contracts.protocol.settlement import compute_payout, count_tolerated_dishonest
from contracts.task.proposal import get_proposal_format
from contracts.task.tags import get_tags
from orchestrator.dashboard.assets import asset_url
from orchestrator.dashboard.translator import Language, Translator, get_translator, negotiate_language
from orchestrator.reports.federation import Activity
from orchestrator.reports.learning_curve import build_metric_curve
from orchestrator.rounds.rules import explain_failure


def get_request_translator(request: Request) -> Translator:
    """Return the translator for the request's `Accept-Language` header."""
    return get_translator(negotiate_language(request.headers.get("accept-language", "")))


def render(request: Request, template: str, status: int = 200, /, **values: object) -> HTMLResponse:
    """Render a template in the request's language, with the `Translator` as `t` and `ui.html` as `ui`.

    Args:
        request: The request, available to the template as `request`.
        template: Path below `templates/`, without `.html`.
        status: HTTP status code.
        **values: Template variables.
    """
    environment = _environment(get_request_translator(request).language)
    html = environment.get_template(f"{template}.html").render(values, request=request)
    return HTMLResponse(html, status, {"Vary": "Accept-Language"})


@cache
def _environment(language: Language) -> Environment:
    environment = Environment(
        loader=FileSystemLoader(Path(__file__).with_name("templates")),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    environment.globals.update(
        get_tags=get_tags,
        explain_failure=explain_failure,
        build_metric_curve=build_metric_curve,
        Axis=Axis,
        ACTIVITIES=get_args(Activity),
        count_tolerated_dishonest=count_tolerated_dishonest,
        t=get_translator(language),
        asset=asset_url,
        proposal_format=get_proposal_format,
        payout=compute_payout,
        QUALITY_CAUSES=QUALITY_CAUSES,
        BROKEN_SCORE=BROKEN_SCORE,
        UNAVAILABLE_SCORE=UNAVAILABLE_SCORE,
    )
    environment.globals["ui"] = environment.get_template("ui.html").module
    return environment
