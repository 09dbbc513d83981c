"""REST endpoints for task templates, and for creating a task from one."""

from http import HTTPStatus
from typing import Annotated, Any

from fastapi import APIRouter, Path

from collegium.common.web.pagination import PagingDep
from contracts.api.base import ListPage
from contracts.api.council import GovernanceActionResponse
from contracts.api.drafts import TaskTemplateResponse, TemplateTaskRequest
from contracts.api.lifecycle import TaskPart
from contracts.api.statistics import DatasetStatistics, StatisticsResponse
from contracts.digests import Digest
from orchestrator.governance.drafts.service import DraftService
from orchestrator.governance.members.policies import require_operator
from orchestrator.tasks.lifecycle import load_template_parts, redact_part
from orchestrator.tasks.queries import SpecRepository
from orchestrator.web.authorization import AuthenticatedRoute, CurrentPrincipal
from orchestrator.web.paths import NodeInPath
from orchestrator.web.services import ServicesDep

router = APIRouter(prefix="/v1", tags=["tasks"], route_class=AuthenticatedRoute)

TaskTemplateInPath = Annotated[Digest, Path(description="the digest of the template's spec")]


@router.get("/task-templates")
def list_task_templates(services: ServicesDep, paging: PagingDep) -> ListPage[TaskTemplateResponse]:
    """List the task templates from which tasks can be created, by digest."""
    with services.database.read() as unit:
        task_templates = unit[SpecRepository].task_templates()
    return paging.by_key(task_templates, lambda each: each.task_template, str)


@router.put("/task-templates/{digest}")
def put_task_template(digest: TaskTemplateInPath, services: ServicesDep) -> TaskTemplateResponse:
    """Make an uploaded spec a task template. The spec and its initial adapter are then never deleted."""
    return services[DraftService].add_template(digest)


@router.delete("/task-templates/{digest}", status_code=HTTPStatus.NO_CONTENT)
def delete_task_template(digest: TaskTemplateInPath, services: ServicesDep) -> None:
    """Remove a task template. Tasks created from it are not affected."""
    services[DraftService].delete_template(digest)


@router.get("/task-templates/{digest}/spec")
def get_template_spec(digest: TaskTemplateInPath, services: ServicesDep) -> dict[str, Any]:
    """Get a task template's spec, for which a network can count its records."""
    return (
        services[DraftService]
        .load_template(digest)
        .model_dump(mode="json", by_alias=True, exclude_unset=True)
    )


@router.put("/nodes/{node}/statistics/{digest}")
def report_statistics(
    node: NodeInPath,
    digest: TaskTemplateInPath,
    statistics: DatasetStatistics,
    services: ServicesDep,
    caller: CurrentPrincipal,
) -> StatisticsResponse:
    """Report how many records the operator's network has for a task template, replacing earlier counts."""
    require_operator(caller, node)
    return services[DraftService].store_statistics(digest, node, statistics)


@router.get("/task-templates/{digest}/statistics")
def list_statistics(digest: TaskTemplateInPath, services: ServicesDep) -> ListPage[StatisticsResponse]:
    """List the counts that each network has reported for a task template. Not paginated."""
    with services.database.read() as unit:
        return ListPage(items=tuple(unit[SpecRepository].list_statistics(digest)), next_cursor=None)


@router.get("/task-templates/{digest}/networks")
def list_template_networks(
    digest: TaskTemplateInPath, services: ServicesDep, caller: CurrentPrincipal
) -> ListPage[TaskPart]:
    """List which networks and hospitals have agreed or refused to count for a template. Not paginated."""
    with services.database.read() as unit:
        parts = load_template_parts(unit, digest)
    return ListPage(items=tuple(redact_part(each, caller) for each in parts), next_cursor=None)


@router.post("/drafts", status_code=HTTPStatus.ACCEPTED, responses={507: {}})
def draft_task(request: TemplateTaskRequest, services: ServicesDep) -> GovernanceActionResponse:
    """Draft the governance action that creates a task from a template, and store the task's spec."""
    return services[DraftService].create(request)
