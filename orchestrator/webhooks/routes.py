"""REST endpoints for webhooks and their deliveries."""

from http import HTTPStatus
from typing import Annotated

from fastapi import APIRouter, Depends, Path
from pydantic import ConfigDict, Field

from collegium.common.web.pagination import PagingDep
from contracts.api.base import ListPage
from contracts.api.events import DeliveryResponse, WebhookResponse, WebhookSecretResponse
from orchestrator.web.authorization import AuthenticatedRoute, Caller
from orchestrator.web.bodies import Body
from orchestrator.web.idempotency.handler import mark_no_store
from orchestrator.web.services import ServicesDep
from orchestrator.webhooks.service import WebhookService

router = APIRouter(prefix="/v1/webhooks", tags=["webhooks"], route_class=AuthenticatedRoute)

WebhookInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the webhook's number")]
DeliveryInPath = Annotated[int, Path(ge=1, lt=1 << 63, description="the delivery's number")]


class WebhookRequest(Body):
    """A receiver's URL and the event kinds to send. `round.*` selects a family; an empty list means all."""

    model_config = ConfigDict(
        json_schema_extra={"example": {"url": "https://hooks.example.org/collegium", "kinds": ["round.*"]}}
    )

    url: Annotated[str, Field(min_length=1, max_length=2000)]
    kinds: Annotated[tuple[str, ...], Field(max_length=50)] = ()


@router.post("", status_code=HTTPStatus.CREATED, dependencies=[Depends(mark_no_store)])
def create_webhook(request: WebhookRequest, services: ServicesDep, caller: Caller) -> WebhookSecretResponse:
    """Subscribe a URL to future events. The signing secret is shown only in this response."""
    created, secret = services[WebhookService].subscribe(caller, request.url, request.kinds)
    return WebhookSecretResponse.from_source(created, secret=secret)


@router.get("")
def list_webhooks(services: ServicesDep, caller: Caller, paging: PagingDep) -> ListPage[WebhookResponse]:
    """List webhooks. Operators see only their own network's."""
    page = services[WebhookService].list(caller, paging.after(int), paging.limit)
    return paging.respond(page.map(WebhookResponse.model_validate))


@router.delete("/{webhook}", status_code=HTTPStatus.NO_CONTENT)
def delete_webhook(webhook: WebhookInPath, services: ServicesDep, caller: Caller) -> None:
    """Delete a webhook and its deliveries."""
    services[WebhookService].remove(caller, webhook)


@router.post("/{webhook}/tries", status_code=HTTPStatus.NO_CONTENT)
def send_test_event(webhook: WebhookInPath, services: ServicesDep, caller: Caller) -> None:
    """Send a `webhook.test` event to this webhook only."""
    services[WebhookService].send_test_event(caller, webhook)


@router.get("/{webhook}/deliveries")
def list_deliveries(
    webhook: WebhookInPath, services: ServicesDep, caller: Caller, paging: PagingDep
) -> ListPage[DeliveryResponse]:
    """List a webhook's deliveries, newest first."""
    page = services[WebhookService].deliveries(caller, webhook, paging.after(int), paging.limit)
    return paging.respond(page.map(DeliveryResponse.model_validate))


@router.post("/{webhook}/deliveries/{delivery}/replay", status_code=HTTPStatus.ACCEPTED)
def replay_delivery(
    webhook: WebhookInPath, delivery: DeliveryInPath, services: ServicesDep, caller: Caller
) -> DeliveryResponse:
    """Send a delivery again, with the same message id."""
    return DeliveryResponse.model_validate(services[WebhookService].replay(caller, webhook, delivery))
