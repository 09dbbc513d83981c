"""Round and fault pages."""

from typing import Literal

from fastapi.responses import Response

from collegium.common.web.errors import NotFoundError
from contracts.protocol.governance_actions import VoidRound, Waive
from contracts.protocol.settlement import Fault
from orchestrator.artifacts.service import ArtifactService
from orchestrator.chain.projection.lookups import require_round
from orchestrator.dashboard.context import PageContext, PageContextDep, PageRouter
from orchestrator.dashboard.pages.tasks import load_spec_context
from orchestrator.events.queries import StreamRepository
from orchestrator.governance.council.service import GovernanceActionService
from orchestrator.rounds.absences import load_absences
from orchestrator.rounds.comments import CommentRequest, CommentService, load_comments
from orchestrator.rounds.reports import compute_weight_shares, read_report
from orchestrator.rounds.responses import build_fault_response, build_round_responses
from orchestrator.rounds.rules import explain_failure
from orchestrator.web.paths import NodeInPath, RoundInPath, TaskInPath

router = PageRouter("/tasks/{task}/rounds/{round_number}")

_MAX_EVENTS, _MAX_FAULTS = 400, 100
_SUBMISSION_EVENTS = ("round.proposed", "round.committed", "round.attested")


@router.get("", name="get_round")
def show_round(task: TaskInPath, round_number: RoundInPath, ctx: PageContextDep) -> Response:
    """Show a round's proposals, votes, timeline and points."""
    store = ctx.services[ArtifactService].store
    with ctx.read_consortium() as consortium:
        unit, found = consortium.unit, consortium.task(task)
        state = require_round(unit, task, round_number)
        events = unit[StreamRepository].newest(
            ctx.session, _MAX_EVENTS, task, round_number, _SUBMISSION_EVENTS
        )
        return ctx.render(
            "tasks/round",
            consortium=consortium,
            task=found,
            **load_spec_context(ctx, found),
            round=build_round_responses(unit, [state], ctx.services.clock)[0],
            effects={each.node: state.get_measured_effect(each) for each in state.proposals},
            failure=explain_failure(state),
            absences=load_absences(unit, state),
            reports={each.node: read_report(store, each.report_digest) for each in state.proposals},
            weight_shares=compute_weight_shares(store, found.spec_digest, state),
            submission_times={(each.kind, each.node): each.created_unix_s for each in events},
        )


@router.form("/void", "draft_action")
def void(task: TaskInPath, round_number: RoundInPath, ctx: PageContextDep) -> Response:
    """Draft a governance action that discards the model and the points of a round."""
    return _draft_action(ctx, "void", VoidRound(task=task, round=round_number), round=round_number)


@router.get("/faults/{node}", name="list_faults")
def show_fault(
    task: TaskInPath, round_number: RoundInPath, node: NodeInPath, ctx: PageContextDep
) -> Response:
    """Show a network's failure in a round, such as a missed vote, with its fine, explanation and ruling."""
    with ctx.read_consortium() as consortium:
        unit = consortium.unit
        state = require_round(unit, task, round_number)
        result = next((each for each in state.results if each.node == node), None)
        if result is None or result.fault is Fault.NONE:
            raise NotFoundError("this network has no fault in that round")
        comments = load_comments(unit, ctx.session, [(task, round_number)])
        faults = consortium.chain.results("fault", (), _MAX_FAULTS, None, node)
        return ctx.render(
            "tasks/fault",
            consortium=consortium,
            task=consortium.task(task),
            fault=build_fault_response(unit, result),
            absences=[each for each in load_absences(unit, state) if each.node == node],
            comments={each.kind: each for each in comments if each.node == node},
            earlier=sum((each.task, each.round) < (task, round_number) for each in faults),
        )


@router.form("/faults/{node}/waiver", "draft_action")
def waive(task: TaskInPath, round_number: RoundInPath, node: NodeInPath, ctx: PageContextDep) -> Response:
    """Draft a governance action that waives a network's fine for its failure in a round."""
    return _draft_action(ctx, "waive", Waive(task=task, round=round_number, node=node), name=_name(ctx, node))


@router.form("/faults/{node}/ruling", "uphold_fault")
def uphold(task: TaskInPath, round_number: RoundInPath, node: NodeInPath, ctx: PageContextDep) -> Response:
    """Record why the admin does not excuse a network's failure in a round, such as a missed vote."""
    return _comment(ctx, "upheld", (task, round_number, node))


@router.form("/faults/{node}/explanation", "explain_fault")
def explain(task: TaskInPath, round_number: RoundInPath, node: NodeInPath, ctx: PageContextDep) -> Response:
    """Record a network's explanation of its failure in a round, such as a missed vote."""
    return _comment(ctx, "explained", (task, round_number, node))


def _draft_action(ctx: PageContext, kind: str, call: VoidRound | Waive, **values: object) -> Response:
    actions = ctx.services[GovernanceActionService]
    return ctx.confirm(kind, _parent_path(ctx), lambda: actions.draft_action(call), **values)


def _comment(
    ctx: PageContext, kind: Literal["upheld", "explained"], subject: tuple[int, int, str]
) -> Response:
    def keep() -> None:
        ctx.services[CommentService].add(ctx.session, kind, subject, ctx.parse_form(CommentRequest))

    return ctx.confirm(kind, _parent_path(ctx), keep, name=_name(ctx, subject[2]))


def _name(ctx: PageContext, node: str) -> str:
    with ctx.read_consortium() as consortium:
        return consortium.name(node)


def _parent_path(ctx: PageContext) -> str:
    return ctx.request.url.path.rpartition("/")[0]
