"""A consortium on this machine whose hospitals behave like installed ones."""

import shutil
from collections.abc import Mapping, Sequence
from dataclasses import replace

from collegium.task_folder import BuiltTask
from deploy.consortium.consortium import Consortium
from deploy.consortium.layout import RunLayout
from deploy.consortium.partition import write_partition
from tests.support.kind_data import Rows
from tier_local.learning.tasks.task import Task


def create_installed_consortium(
    task: Task,
    built: BuiltTask,
    rows: Rows,
    partition: Mapping[str, Mapping[str, Sequence[int]]],
    layout: RunLayout,
) -> Consortium:
    """Return a consortium whose hospitals can register further records, and go on without each other."""
    # A site changes only the records in its own folder.
    folders = {
        network: {
            name: shutil.move(each, layout.network(network) / name / "records") for name, each in own.items()
        }
        for network, own in write_partition(task.check(rows), partition, layout.data).items()
    }
    consortium = Consortium.create(built, folders, layout, task.model_cache)
    networks = {name: each.model_copy(update={"min_sites": 1}) for name, each in consortium.networks.items()}
    return replace(consortium, networks=networks)
