"""What routes work with. They name a service by its class, so nothing here knows a subject."""

from typing import Annotated, Protocol, TypeVar, cast

from fastapi import Depends, Request

from orchestrator.common.clock import Clock
from orchestrator.database import Database
from orchestrator.web.access.principal import Principal

Service = TypeVar("Service")


class Tokens(Protocol):
    """What every route needs of ``identity``, which has routes itself."""

    def authenticate(self, token: str) -> Principal | None:
        """Who holds the token; None when it is worth nothing."""


class Services:
    """One of each: ``services[GovernanceActionService]``. What is written to ``records`` is audited."""

    def __init__(self, database: Database, clock: Clock, tokens: Tokens, *others: object) -> None:
        self.database = database
        self.clock = clock
        self.tokens = tokens
        self._by_class = {type(service): service for service in (tokens, *others)}

    def __getitem__(self, kind: type[Service]) -> Service:
        """The service of a class. Raises KeyError."""
        return cast(Service, self._by_class[kind])


def get_services(request: Request) -> Services:
    """The app's services."""
    found: Services = request.app.state.services
    return found


async def _services(request: Request) -> Services:
    # Asynchronous, so that no thread is asked for it.
    return get_services(request)


ServicesOfApp = Annotated[Services, Depends(_services)]
