"""The service container that routes receive. Lookup is by class, so it imports no feature."""

from typing import Annotated, Protocol, TypeVar, cast

from fastapi import Depends, Request

from orchestrator.common.clock import WallClock
from orchestrator.database import Database
from orchestrator.web.access.principal import Principal

Service = TypeVar("Service")


class Tokens(Protocol):
    """The part of `identity` that every route needs, as an interface to avoid an import cycle."""

    def authenticate(self, token: str) -> Principal | None:
        """Return the holder of an API token, or None if it is invalid."""


class Services:
    """Holds one instance of each service, looked up as `services[DraftService]`.

    Args:
        database: The audited database.
        clock: Source of the current time.
        tokens: Authenticates API tokens.
        *others: All other services.
    """

    def __init__(self, database: Database, clock: WallClock, tokens: Tokens, *others: object) -> None:
        self.database = database
        self.clock = clock
        self.tokens = tokens
        self._by_class = {type(service): service for service in (tokens, *others)}

    def __getitem__(self, kind: type[Service]) -> Service:
        """Return the instance of a service class, or raise `KeyError`."""
        return cast(Service, self._by_class[kind])


def get_services(request: Request) -> Services:
    """Return the service container of the request's application."""
    found: Services = request.app.state.services
    return found


async def _services(request: Request) -> Services:
    # Async, so that FastAPI does not run it in a thread.
    return get_services(request)


ServicesDep = Annotated[Services, Depends(_services)]
