"""A hospital's approvals of the plugins that tasks bring."""

from collections.abc import Callable

from pydantic import BaseModel

from collegium.common.http.proxies import apply_proxy_settings
from collegium.common.machine.errors import MachineStateError, UnknownItemError
from contracts.digests import sha256_digest
from tier_local.common.errors import InvalidInputError
from tier_local.hospital.hospital import Hospital
from tier_local.learning.plugins import store as plugins
from tier_local.site.policy import approval
from tier_local.site.policy.schema import Policy


class PluginSummary(BaseModel):
    """An approved plugin. If it cannot run, `problem` says why."""

    digest: str
    name: str | None = None
    problem: str | None = None


def list_plugins(hospital: Hospital) -> list[PluginSummary]:
    """Return the approved plugins."""
    policy = hospital.read_policy()
    return [_summarize_plugin(hospital, digest, policy) for digest in policy.plugins]


def approve_plugin(
    hospital: Hospital, digest: str, wheel: bytes, progress: Callable[[str], None]
) -> PluginSummary:
    """Install a wheel that has this digest into an environment of its own, and let tasks run it."""
    if (found := sha256_digest(wheel)) != digest:
        raise MachineStateError(f"the wheel has the digest {found}, not {digest}", "wrong_plugin")
    apply_proxy_settings(hospital.settings.proxy_url, hospital.settings.no_proxy)
    plugins.install_plugin(wheel, hospital.settings.model_cache, progress)
    approval.set_plugin_approval(hospital.settings.policy_file, digest, is_approved=True)
    return _summarize_plugin(hospital, digest, hospital.read_policy())


def revoke_plugin(hospital: Hospital, digest: str) -> None:
    """Revoke a plugin's approval, and uninstall it. Work with it stops, even within a round."""
    if digest not in hospital.read_policy().plugins:
        raise UnknownItemError(f"the plugin {digest} is not approved")
    approval.set_plugin_approval(hospital.settings.policy_file, digest, is_approved=False)
    plugins.remove_plugin(digest, hospital.settings.model_cache)


def _summarize_plugin(hospital: Hospital, digest: str, policy: Policy) -> PluginSummary:
    try:
        wheel = plugins.open_plugin(digest, hospital.settings.model_cache).wheel
    except InvalidInputError as error:
        return PluginSummary(digest=digest, problem=str(error))
    refused = [] if policy.trainers == "any" else sorted(wheel.trainers.keys() - policy.trainers)
    problem = f"`trainers` in the policy does not list {', '.join(refused)}" if refused else None
    return PluginSummary(digest=digest, name=wheel.name, problem=problem)
