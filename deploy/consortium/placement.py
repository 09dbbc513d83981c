"""From a simulation's data and options to a folder of records for each hospital."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from collegium.common.cli.output import print_status
from contracts.task.training import MIN_MASKING_SITES
from deploy.consortium.partition import DataFolders, Partitioner, find_hospitals, write_partition
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.mapping import TomlSource
from tier_local.learning.data.records import TRAINING_FILE
from tier_local.learning.data.tables import DataSource
from tier_local.learning.tasks.check import CheckResult
from tier_local.learning.tasks.task import Task

_EXTERNAL = "external"


def place_records(
    task: Task,
    data: DataSource,
    partitioner: Partitioner,
    site_column: str | None,
    network_column: str | None,
    mapping: TomlSource | None,
    folder: Path,
) -> DataFolders:
    """Divide the usable rows among hospitals in `folder`, unless `data` is such a tree already."""
    is_random = partitioner != Partitioner(seed=partitioner.seed, limit=partitioner.limit)
    if isinstance(data, str | Path) and any(Path(data).glob(f"*/*/{TRAINING_FILE}")):
        if is_random or partitioner.limit or site_column or network_column or mapping:
            raise InvalidInputError(
                f"{data} is already partitioned: omit the options that partition, limit or map data"
            )
        return find_hospitals(Path(data))
    if not (site_column or is_random):
        site_column = task.columns.get("site")
    elif not (site_column or network_column) and (ignored := task.columns.get("site")):
        print_status(f"dividing the patients at random, not by the site column {ignored!r}")
    if task.spec.training.secure_aggregation and site_column and not network_column:
        raise InvalidInputError(
            f"secure aggregation needs {MIN_MASKING_SITES} hospitals per network, but each value of "
            f"{site_column!r} would be a network: group them with --column network=NAME (in Python, "
            "network_column), or pass --networks to divide the patients at random"
        )
    if task.spec.training.secure_aggregation and not (site_column or partitioner.hospitals):
        partitioner = replace(partitioner, hospitals=MIN_MASKING_SITES)
    checked, sites, networks = _check_rows(task, data, site_column, network_column, mapping)
    partition = partitioner.assign(checked.strata, checked.patients, sites, networks)
    sizes = (
        f"{name} {' + '.join(str(len(each)) for each in own.values())}" for name, own in partition.items()
    )
    print_status(f"records: {', '.join(sizes)}")
    return write_partition(
        checked, partition, folder, isolates_patients=task.spec.isolates_patients, allow_empty=True
    )


def _check_rows(
    task: Task,
    data: DataSource,
    site_column: str | None,
    network_column: str | None,
    mapping: TomlSource | None,
) -> tuple[CheckResult, Sequence[str], Sequence[str]]:
    """Return the usable rows, and each one's site and network where a column names them."""
    columns = [each for each in (site_column, network_column) if each]
    by_column = {each: task.check(data, columns={"site": each}, mapping=mapping) for each in columns}
    checked, *others = list(by_column.values()) or [task.check(data, mapping=mapping)]
    if any(each.lines != checked.lines for each in others):
        raise InvalidInputError(f"some rows have a value in only one of {site_column} and {network_column}")
    for warning in checked.warnings:
        print_status(f"warning: {warning}")
    if checked.rejected:
        print_status(
            f"only {len(checked.lines):,} rows are usable; `collegium check` shows what the others lack"
        )
    sites, networks = (by_column[each].sites if each else () for each in (site_column, network_column))
    return checked, sites, networks


def add_external(
    task: Task,
    data: DataSource,
    site_column: str | None,
    network_column: str | None,
    mapping: TomlSource | None,
    training: DataFolders,
    folder: Path,
) -> tuple[DataFolders, list[Path]]:
    """Write the records of the hospitals that only validate; return all folders, and theirs."""
    if not site_column and (remembered := task.columns.get("site")):
        # The file of a single hospital needs no site column.
        site_column = remembered if task.check(data, mapping=mapping).sites else None
    checked, sites, networks = _check_rows(task, data, site_column, network_column, mapping)
    partition = Partitioner().assign(
        checked.strata, checked.patients, sites or [_EXTERNAL] * len(checked.lines), networks
    )
    written = write_partition(
        checked,
        partition,
        folder / f".{_EXTERNAL}",
        isolates_patients=task.spec.isolates_patients,
        allow_empty=True,
    )
    merged = {name: dict(each) for name, each in training.items()}
    for name, hospitals in written.items():
        own = merged.setdefault(name, {})
        own |= {f"{site}-{_EXTERNAL}" if site in own else site: path for site, path in hospitals.items()}
    return merged, [path for each in written.values() for path in each.values()]
