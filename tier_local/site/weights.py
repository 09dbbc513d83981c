"""Checks of a task's initial adapter: the site recomputes it, unless its hospital has accepted it.

Whoever chooses the weights that a site trains can make its update a copy of single records. A later round's
parent is beyond a site's checks, and only noise limits what it extracts.
"""

import numpy as np

from collegium.common.system.files import atomic_write
from contracts.adapter.manifest import Tensors
from contracts.digests import digest_chunks
from contracts.errors import InvalidAdapterError
from contracts.task import TaskSpec
from contracts.task.base_model import NoSource
from contracts.task.data import is_builtin_kind
from tier_local.common.errors import InvalidInputError, PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.models.model_cache import model_path
from tier_local.learning.plugins.store import find_kind_plugin
from tier_local.learning.training.initial_adapter import derive_initial_adapter, is_derivable
from tier_local.messages import JobHeader
from tier_local.site.idle import return_freed_memory
from tier_local.site.model import load_task_kind
from tier_local.site.policy.schema import Policy, find_plugin_refusal
from tier_local.site.settings import SiteFile

RECOMPUTED_FOLDER = "recomputed-adapters"
"""In the state folder: an empty file for each task whose initial adapter the site has recomputed."""
OUTSIDE_START = (
    "the task's initial adapter is not the one that this site computes from its spec. It may continue an "
    "earlier model or be fitted to public texts, but it could also be crafted to copy records into your "
    "network's update. If you trust its author, approve with `--accept-weights initial-adapter`. If the "
    "author's machine may only have rounded differently, pass the file with `--initial-adapter`, or as the "
    "body of the REST request"
)
_MAX_ROUNDING_ERROR = 1e-4
"""Relative to a value's size plus its tensor's root mean square, so a tensor of zeros must be exact."""


def require_known_weights(
    site: SiteFile, spec: TaskSpec, policy: Policy, initial: Tensors | None = None
) -> None:
    """Raise `PolicyRefusalError` unless a granted task's initial adapter is recomputed or accepted.

    This applies in every round, because all later parents descend from it. `initial` is as in `is_own_start`.
    """
    if not (_accepts_start(policy, spec) or is_own_start(site, spec, initial)):
        raise PolicyRefusalError(Rule.WEIGHTS, OUTSIDE_START)


def require_first_parent(job: JobHeader, spec: TaskSpec, policy: Policy) -> None:
    """Raise `PolicyRefusalError` if round 1 would train other weights than the initial adapter, unasked."""
    is_other = job.round_number == 1 and job.parent_digest != spec.initial_adapter_digest
    # FLock counts its own rounds, and the hospital has accepted its models with the destination.
    if is_other and not (job.destination == "flock" or _accepts_start(policy, spec)):
        raise PolicyRefusalError(
            Rule.WEIGHTS, f"round 1 starts from {job.parent_digest}, which is not the task's initial adapter"
        )


def is_own_start(site: SiteFile, spec: TaskSpec, initial: Tensors | None = None) -> bool:
    """Return whether a task's initial adapter is the one that its spec yields here. Success is remembered.

    Args:
        site: The site's settings.
        spec: The task.
        initial: The tensors of the file with the spec's `initial_adapter_digest`, if it is at hand. PyTorch's
            initializers round differently on some CPUs, and without the file, only digests can be compared.

    Raises:
        InnerRoundError: The task's model cannot be built.
    """
    marker = site.state_folder / RECOMPUTED_FOLDER / spec.digest
    if marker.exists():
        return True
    is_own = _matches(spec, recompute_initial_adapter(site, spec), initial)
    return_freed_memory()
    if is_own:
        site.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        marker.parent.mkdir(mode=0o700, exist_ok=True)
        atomic_write(marker, b"", is_private=True)
    return is_own


def can_recompute_at_approval(site: SiteFile, spec: TaskSpec, policy: Policy) -> bool:
    """Return whether the hospital has the base model and approved plugin that `is_own_start` needs."""
    if is_derivable(spec):
        return True
    if not is_builtin_kind(spec.data.kind) and find_plugin_refusal(policy, spec.plugin):
        return False
    try:
        find_kind_plugin(spec, site.model_cache)
    except InvalidInputError:
        return False
    model = spec.base_model
    return isinstance(model.source, NoSource) or model_path(model.digest, site.model_cache).is_dir()


def _accepts_start(policy: Policy, spec: TaskSpec) -> bool:
    return "initial-adapter" in policy.grants[spec.digest].outside_weights


def recompute_initial_adapter(site: SiteFile, spec: TaskSpec) -> Tensors:
    """Return the initial adapter that a task's spec yields at this site."""
    if is_derivable(spec):
        return derive_initial_adapter(spec)
    return load_task_kind(site, spec).create_initial_adapter(spec)


def _matches(spec: TaskSpec, own: Tensors, initial: Tensors | None) -> bool:
    try:
        if digest_chunks(spec.manifest.iter_chunks(own)) == spec.initial_adapter_digest:
            return True
    except InvalidAdapterError:
        # The manifest describes another model.
        return False
    if initial is None:
        return False
    for name, values in own.items():
        root_mean_square = np.sqrt(np.square(values, dtype=np.float64).mean())
        if not np.allclose(
            initial[name], values, _MAX_ROUNDING_ERROR, _MAX_ROUNDING_ERROR * root_mean_square
        ):
            return False
    return True
