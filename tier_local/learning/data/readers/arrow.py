"""Parquet files and folders, Arrow streams and Feather files."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import RoundedNumber
from tier_local.learning.data.rows import Row, Struct, decode_bytes

if TYPE_CHECKING:
    import pyarrow

ArrowFormat = Literal["Parquet", "Arrow"]

_FEATHER = b"ARROW1"
ARROW_MAGIC: Mapping[bytes, ArrowFormat] = {
    b"PAR1": "Parquet",
    b"\xff\xff\xff\xff": "Arrow",
    _FEATHER: "Arrow",
}
"""Magic bytes of Parquet, Arrow streams (from `datasets`' `save_to_disk`) and Feather files."""
_MAX_EXACT_FLOAT32 = 1 << 24


def read_arrow(path: Path, file_format: ArrowFormat) -> Iterator[Row]:
    """Yield a table's rows. Raises `InvalidInputError` if it is damaged."""
    import pyarrow

    number = 0
    try:
        for batch in _batches(path, file_format):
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


def _batches(path: Path, file_format: ArrowFormat) -> "Iterator[pyarrow.RecordBatch]":
    import pyarrow
    import pyarrow.parquet

    if path.is_dir():
        yield from _read_parts(path)
    elif file_format == "Parquet":
        with pyarrow.parquet.ParquetFile(path) as file:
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
