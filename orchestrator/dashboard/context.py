"""The per-request context of a page: the signed-in user, permissions, rendering and form handling.

Each page's route is named after the equivalent API operation, so the dashboard and the API share one
permission table and the same operation names in the audit log.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Annotated, Any, TypeVar

from fastapi import APIRouter, Depends, Request
from fastapi.responses import RedirectResponse, Response
from pydantic import BaseModel, ValidationError
from starlette.datastructures import QueryParams

from collegium.common.web.audit_context import set_audit_caller, set_refusal_reason
from collegium.common.web.errors import (
    ApiError,
    ConflictError,
    NotFoundError,
    UnauthenticatedError,
    UnavailableError,
    UnprocessableError,
)
from contracts.api.council import GovernanceActionResponse
from contracts.api.enrolment import EnrolmentDecisionResponse
from contracts.api.nodes import NodeResponse
from contracts.errors import ProtocolError
from orchestrator.dashboard.html_route import HtmlRoute, PageError
from orchestrator.dashboard.rendering import render
from orchestrator.reports.consortium import ConsortiumView
from orchestrator.web.access import permissions
from orchestrator.web.access.principal import Principal
from orchestrator.web.authorization import get_operation_id
from orchestrator.web.services import Services, ServicesDep

Model = TypeVar("Model", bound=BaseModel)
Route = TypeVar("Route", bound=Callable[..., Any])
FormOutcome = Response | str | GovernanceActionResponse | EnrolmentDecisionResponse
"""Where a form leads: a response, a path, or the governance action that it drafted."""


@dataclass(frozen=True)
class PageContext:
    """A signed-in user's request for a page. Templates get it as `ctx`."""

    request: Request
    services: Services
    session: Principal

    @property
    def form(self) -> QueryParams:
        """The submitted form fields; empty for a GET request."""
        form: QueryParams = self.request.state.form
        return form

    def may(self, operation: str) -> bool:
        """Return whether the user may perform the API operation with this id."""
        return permissions.may(self.session, operation)

    @contextmanager
    def read_consortium(self) -> Iterator[ConsortiumView]:
        """Open a read transaction and yield a consistent snapshot of the council, nodes and tasks."""
        with self.services.database.read() as unit:
            yield ConsortiumView(unit, self.services.clock)

    def render(self, template: str, status: int = 200, /, **values: object) -> Response:
        """Render a dashboard page as an HTML response. The template gets this context as `ctx`.

        Args:
            template: Path below `templates/`, without `.html`.
            status: HTTP status code.
            **values: Template variables.
        """
        return render(self.request, template, status, ctx=self, **{"problem": None, **values})

    def list_members(self) -> list[NodeResponse]:
        """Return the admitted networks, sorted by name."""
        with self.read_consortium() as consortium:
            return [each for each in consortium.nodes.values() if each.admitted]

    def parse_form(self, model: type[Model], **values: object) -> Model:
        """Validate the form against a pydantic model, ignoring empty and unknown fields.

        Args:
            model: The request model.
            **values: Values that override the form's.

        Raises:
            ValidationError: A field is missing or invalid.
        """
        sent = {name: text.strip() for name, text in self.form.items() if name in model.model_fields}
        return model.model_validate(
            {name: text for name, text in sent.items() if text} | values, strict=False
        )

    def handle_form(self, template: str, perform: Callable[[], FormOutcome], /, **values: object) -> Response:
        """Render a form on GET, and process it on POST.

        If the submission fails with an expected error, the form is rendered again with the error and
        the user's input.

        Args:
            template: The form's template.
            perform: Processes the submission, and returns where it leads.
            **values: Template variables.
        """
        if self.request.method != "POST":
            return self.render(template, **values)
        try:
            done = perform()
        except (
            UnprocessableError,
            NotFoundError,
            ConflictError,
            UnavailableError,
            ProtocolError,
            ValidationError,
        ) as error:
            problem = PageError.from_error(error)
            set_refusal_reason(problem.code)
            status = error.status if isinstance(error, ApiError) else 422
            return self.render(template, status, **values, problem=problem)
        if not isinstance(done, Response | str):
            done = "/networks" if done.action is None else f"/council/{done.action}"
        return RedirectResponse(done, 303) if isinstance(done, str) else done

    def confirm(self, kind: str, back: str, perform: Callable[[], object], /, **values: object) -> Response:
        """Render a confirmation page on GET, and run the action on POST.

        Args:
            kind: Selects the messages `confirm-KIND`, `summary-confirm-KIND` and `confirm-KIND-submit`.
            back: Path to return to, after cancelling or by default after the action.
            perform: Runs the action. A `FormOutcome` that it returns replaces `back`.
            **values: Variables of those messages.
        """

        def run() -> FormOutcome:
            return done if isinstance(done := perform(), FormOutcome) else back

        return self.handle_form("confirm", run, kind=kind, back=back, values=values)


async def _build_context(request: Request, services: ServicesDep) -> PageContext:
    session: Principal | None = request.state.session
    if session is None:
        raise UnauthenticatedError("sign in first")
    set_audit_caller(session.name, session.role, session.account)
    request.state.about = {"node": session.node}
    permissions.require(session, get_operation_id(request.scope))
    return PageContext(request, services, session)


PageContextDep = Annotated[PageContext, Depends(_build_context)]
"""Dependency that requires a session with permission for the route's operation."""


class PageRouter(APIRouter):
    """A router for pages, which respond with HTML and are not part of the OpenAPI schema."""

    def __init__(self, prefix: str = "") -> None:
        super().__init__(prefix=prefix, route_class=HtmlRoute, include_in_schema=False)

    def form(self, path: str, operation: str) -> Callable[[Route], Route]:
        """Register one endpoint for GET and POST, with the permissions and audit name of an API operation."""
        return self.api_route(path, methods=["GET", "POST"], name=operation)
