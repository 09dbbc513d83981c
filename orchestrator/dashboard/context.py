"""A signed-in user's request for a page: who asks, what they may, and how a form is taken.

A page's route is named after the operation of the API that does the same. So one table says who may
(``permissions``), and the audit log has the same word for both.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Annotated, Any, TypeVar

from fastapi import APIRouter, Depends, Request
from fastapi.responses import RedirectResponse, Response
from pydantic import BaseModel, ValidationError
from starlette.datastructures import QueryParams

from contracts.errors import ProtocolError
from orchestrator.common.errors import (
    ConflictError,
    NotFoundError,
    OrchestratorError,
    UnauthenticatedError,
    UnavailableError,
    UnprocessableError,
)
from orchestrator.dashboard.html_route import Problem
from orchestrator.dashboard.rendering import render
from orchestrator.reports.overview.consortium import Consortium
from orchestrator.web.access import permissions
from orchestrator.web.access.audit_context import identify, set_refusal_reason
from orchestrator.web.access.principal import Principal
from orchestrator.web.authorization import get_operation_id
from orchestrator.web.services import Services, ServicesOfApp

Model = TypeVar("Model", bound=BaseModel)
Route = TypeVar("Route", bound=Callable[..., Any])


@dataclass(frozen=True)
class PageContext:
    """In templates it is ``ctx``."""

    request: Request
    services: Services
    session: Principal

    @property
    def form(self) -> QueryParams:
        """The fields that were sent; none with a GET."""
        form: QueryParams = self.request.state.form
        return form

    def may(self, operation: str) -> bool:
        """Whether the API would let this user."""
        return permissions.may(self.session, operation)

    @contextmanager
    def read_consortium(self) -> Iterator[Consortium]:
        """One consistent state, for as long as the page is made."""
        with self.services.database.read() as unit:
            yield Consortium(unit, self.services.clock)

    def render(self, template: str, status: int = 200, /, **values: object) -> Response:
        """A page with the navigation."""
        return render(self.request, template, status, ctx=self, **{"problem": None, **values})

    def get_int(self, field: str) -> int | None:
        """A whole number of the form, if there is one."""
        text = self.form.get(field, "")
        return int(text) if text.isascii() and text.isdecimal() and len(text) < 19 else None

    def parse_form(self, model: type[Model], **values: object) -> Model:
        """The form's fields that the model has, and these. Raises ValidationError."""
        sent = {name: text.strip() for name, text in self.form.items() if name in model.model_fields}
        return model.model_validate(
            {name: text for name, text in sent.items() if text} | values, strict=False
        )

    def handle_form(
        self, template: str, perform: Callable[[], Response | str], /, **values: object
    ) -> Response:
        """Show a form, or have it done, and go where that says. One that is refused keeps what was typed."""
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
            problem = Problem.from_error(error)
            set_refusal_reason(problem.code)
            status = error.status if isinstance(error, OrchestratorError) else 422
            return self.render(template, status, **values, problem=problem)
        return RedirectResponse(done, 303) if isinstance(done, str) else done

    def confirm(
        self, kind: str, back: str, perform: Callable[[], Response | str], /, **values: object
    ) -> Response:
        """A page that asks before it does. Its texts are ``ask-QUESTION`` and ``lead-ask-QUESTION``."""
        return self.handle_form("confirm", perform, kind=kind, back=back, values=values)


async def _build_context(request: Request, services: ServicesOfApp) -> PageContext:
    session: Principal | None = request.state.session
    if session is None:
        raise UnauthenticatedError("sign in first")
    identify(session.name, session.role, session.account)
    request.state.about = {"node": session.node}
    permissions.require(session, get_operation_id(request.scope))
    return PageContext(request, services, session)


PageContextDep = Annotated[PageContext, Depends(_build_context)]
"""Raises Unauthenticated, NotAllowedError."""


def form_route(router: APIRouter, path: str, operation: str) -> Callable[[Route], Route]:
    """The route of a form, which shows it and takes it."""
    return router.api_route(path, methods=["GET", "POST"], name=operation)
