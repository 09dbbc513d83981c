"""A consortium whose task is never trained."""

from collections.abc import Mapping, Sequence

from collegium.task_folder import BuiltTask
from deploy.consortium.consortium import Consortium
from deploy.consortium.layout import RunLayout
from deploy.demo.profile import TINY
from tests.support.task_specs import changed, task_spec

SPEC = changed(task_spec(), initial_adapter_digest="0x" + "ab" * 32)


def create_consortium(
    layout: RunLayout, networks: Sequence[str], policy: Mapping[str, object] | None = None, **terms: object
) -> Consortium:
    """Write the policies of two hospitals in each network."""
    folders = {name: {site: layout.data / name / site for site in TINY.hospitals} for name in networks}
    task = BuiltTask(SPEC, SPEC.build_terms(**terms), layout.task)
    return Consortium.create(task, folders, layout, layout.folder / "models", policy=policy)
