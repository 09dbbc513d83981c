"""Operations that show a node's state."""

from collections.abc import Callable
from functools import partial
from typing import Annotated

from collegium.common.machine.api.tokens import Scope
from collegium.common.machine.operations.commands import Notify
from collegium.common.machine.operations.declaration import Deferred, InUrl, Operation
from collegium.common.system.checks import DoctorReport, all_pass
from deploy.node.node import NodeInstallation
from deploy.node.operations.inputs import SafeTaskNumber
from tier_global.daemon.doctor import run_service_checks
from tier_global.node.config import NodeConfig
from tier_global.node.status import NodeStatus, read_status


def _format_activity(result: NodeStatus) -> str:
    lines = [
        f"node {result.address}, signing key {result.signer}",
        f"on chain: {result.on_chain}",
        *(f"{each.stored_at}  task {each.task}, round {each.round}: {each.kind}" for each in result.replies),
        *(
            f"{failure.failed_at}  task {failure.task}, round {failure.round}: "
            f"{failure.stage} failed ({failure.code}): {failure.reason}"
            for failure in result.failures
        ),
        *(
            f"{refused.refused_at}  refused {refused.messages} message(s) of bundle {refused.digest}; "
            f"allowed: {', '.join(result.allowed_bundles)}"
            for refused in result.refused_bundles
        ),
        *(f"FORGED: {wait.detail}" for wait in result.waits or ()),
    ]
    return "\n".join(lines)


@Operation(route="GET /v1/activity", command="status", scope=Scope.READ, output=_format_activity)
def get_activity(node: NodeInstallation) -> NodeStatus:
    """Show the node's signing key, its admission on chain, and its replies and failures in rounds."""
    return read_status(node.config)


def _check_node(
    config: NodeConfig, task: int | None, notify: bool, progress: Callable[[str], None]
) -> DoctorReport:
    progress("running the checks")
    checks = run_service_checks(config, task)
    if notify:
        from collegium.common.notifications.destinations import send_test

        checks += send_test(config.notify, f"network {config.network_name or config.address}")
    return DoctorReport(is_ok=all_pass(checks), checks=checks)


@Operation(route="POST /v1/doctor", command="doctor", scope=Scope.OPERATE)
def run_doctor(
    node: NodeInstallation,
    task: Annotated[SafeTaskNumber | None, InUrl("Also check that the hospitals can run this task.")] = None,
    notify: Notify = False,
) -> Deferred[DoctorReport]:
    """Check everything a round needs: keys, chain, hub, clock, certificates, disk, server, hospitals."""
    return Deferred(partial(_check_node, node.config, task, notify))
