"""Consortia for tests that do not call `simulate`."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from collegium.task_folder import BuiltTask
from deploy.consortium.consortium import Consortium
from deploy.consortium.layout import RunLayout
from deploy.consortium.partition import find_hospitals
from deploy.demo.profile import TINY, Profile
from deploy.demo.run import POLICY, DemoOptions, prepare_example
from tests.support.task_specs import changed, task_spec

SPEC = changed(task_spec(), initial_adapter_digest="0x" + "ab" * 32)


def create_consortium(
    layout: RunLayout, networks: Sequence[str], policy: Mapping[str, object] | None = None, **terms: object
) -> Consortium:
    """Write the policies of two hospitals in each network, for a task that is never trained."""
    folders = {name: {site: layout.data / name / site for site in TINY.hospitals} for name in networks}
    task = BuiltTask(SPEC, SPEC.build_terms(**terms), layout.task)
    return Consortium.create(task, folders, layout, layout.folder / "models", policy=policy)


def create_demo_consortium(profile: Profile, layout: RunLayout, model_cache: Path) -> Consortium:
    """Write the records and policies of a demo profile's hospitals, and build its task."""
    task = prepare_example(profile, DemoOptions(model_cache), layout).update(terms=dict(profile.terms))
    folders = find_hospitals(layout.data)
    return Consortium.create(task.build(layout.task), folders, layout, model_cache, policy=POLICY)
