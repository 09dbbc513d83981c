"""Parquet files and folders, Arrow streams and Feather files."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import RoundedNumber
from tier_local.learning.data.rows import Row, Struct, decode_bytes

if TYPE_CHECKING:
    import pyarrow
    import pyarrow.parquet

ArrowFormat = Literal["Parquet", "Arrow"]

_FEATHER = b"ARROW1"
ARROW_MAGIC: Mapping[bytes, ArrowFormat] = {
    b"PAR1": "Parquet",
    b"\xff\xff\xff\xff": "Arrow",
    _FEATHER: "Arrow",
}
"""Magic bytes of Parquet, Arrow streams (from `datasets`' `save_to_disk`) and Feather files."""
_MAX_EXACT_FLOAT32 = 1 << 24
_MAX_ROW_MIB = 64
"""More than a line of text may have, because a cell can hold an image."""
_MAX_PACKING, _MAX_MEAN_CELL_BYTES = 10, 1 << 16
"""A column that is larger than a row may be, and exceeds both, is not unpacked to look for such a row."""


def read_arrow(path: Path, file_format: ArrowFormat) -> Iterator[Row]:
    """Yield a table's rows. Raises `InvalidInputError` if it is damaged."""
    import pyarrow

    number = 0
    try:
        for batch in _batches(path, file_format):
            _refuse_huge_rows(path, batch, number)
            narrow = [each.name for each in batch.schema if each.type == pyarrow.float32()]
            for fields in batch.to_pylist(maps_as_pydicts="strict"):
                number += 1
                for name in narrow:
                    if abs(fields[name] or 0) >= _MAX_EXACT_FLOAT32:
                        fields[name] = RoundedNumber(fields[name])
                yield Row(number, decode_bytes(fields, Struct))
    except pyarrow.ArrowException as error:
        raise InvalidInputError(f"{path} is damaged or truncated") from error
    except KeyError:
        # The cause would quote the key.
        raise InvalidInputError(f"{path} has a map that repeats a key; remove that row or column") from None
    except (OverflowError, ValueError) as error:
        # Databases store "never" as a timestamp outside the range of Python's datetime.
        raise InvalidInputError(
            f"{path} has a timestamp outside the years 1 to 9999, or with nanoseconds; remove that column"
        ) from error


def _refuse_huge_rows(path: Path, batch: "pyarrow.RecordBatch", rows_before: int) -> None:
    import pyarrow

    # A slice's size includes the whole dictionary.
    columns = [each for each in batch.columns if not pyarrow.types.is_dictionary(each.type)]
    for at in range(len(batch)) if batch.nbytes > _MAX_ROW_MIB << 20 else ():
        if sum(each.slice(at, 1).nbytes for each in columns) > _MAX_ROW_MIB << 20:
            raise InvalidInputError(
                f"{path}: row {rows_before + at + 1} has more than {_MAX_ROW_MIB} MiB; remove it"
            )


def _refuse_huge_cells(path: Path, footer: "pyarrow.parquet.FileMetaData") -> None:
    """Raise `InvalidInputError` if a small Parquet file would unpack a huge cell into memory."""
    for group in map(footer.row_group, range(footer.num_row_groups)):
        for column in map(group.column, range(group.num_columns)):
            usual = max(_MAX_PACKING * column.total_compressed_size, _MAX_MEAN_CELL_BYTES * group.num_rows)
            if (size := column.total_uncompressed_size) > max(_MAX_ROW_MIB << 20, usual):
                raise InvalidInputError(
                    f"{path}: {group.num_rows:,} cells of one column unpack to {size >> 20:,} MiB, and a row "
                    f"may have {_MAX_ROW_MIB} MiB; remove the long ones, or save smaller row groups"
                )


def _batches(path: Path, file_format: ArrowFormat) -> "Iterator[pyarrow.RecordBatch]":
    import pyarrow
    import pyarrow.parquet

    if path.is_dir():
        yield from _read_parts(path)
    elif file_format == "Parquet":
        with pyarrow.parquet.ParquetFile(path) as file:
            _refuse_huge_cells(path, file.metadata)
            yield from file.iter_batches(batch_size=1000)
    else:
        with pyarrow.memory_map(str(path)) as file:
            for batch in _arrow_batches(file):
                # An invalid length in a corrupt file would crash the process.
                batch.validate(full=True)
                yield batch


def _read_parts(folder: Path) -> "Iterator[pyarrow.RecordBatch]":
    """Read Parquet parts in the order of their paths. A subfolder named `ward=3` provides a column."""
    import pyarrow
    from pyarrow.dataset import dataset

    if any((folder / name).is_dir() for name in ("_delta_log", ".hoodie")):
        raise InvalidInputError(f"{folder} is a versioned table, whose parts include deleted rows; export it")
    try:
        parts = dataset(folder, format="parquet", partitioning="hive")
        schemas = [part.physical_schema for part in parts.get_fragments()]
        schema = pyarrow.unify_schemas(schemas, promote_options="permissive")
    except pyarrow.ArrowException as error:
        raise InvalidInputError(f"{folder} must hold only the Parquet parts of one table") from error
    for part in parts.get_fragments():
        _refuse_huge_cells(folder, part.metadata)
    # As strings, or the partition `person_id=007` would become the number 7.
    keys = pyarrow.schema((name, pyarrow.string()) for name in parts.schema.names if name not in schema.names)
    partitioning = pyarrow.dataset.partitioning(keys, flavor="hive")
    table = dataset(folder, pyarrow.unify_schemas([schema, keys]), "parquet", partitioning=partitioning)
    yield from table.to_batches(batch_size=1000, use_threads=False)


def _arrow_batches(file: "pyarrow.NativeFile") -> "Iterator[pyarrow.RecordBatch]":
    import pyarrow

    is_feather = file.read(len(_FEATHER)) == _FEATHER
    file.seek(0)
    if not is_feather:
        yield from pyarrow.ipc.open_stream(file)
        return
    batches = pyarrow.ipc.open_file(file)
    yield from map(batches.get_batch, range(batches.num_record_batches))
