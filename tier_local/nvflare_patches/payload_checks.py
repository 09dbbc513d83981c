"""What no message may hold: a file of its receiver's, or what its receiver would have to fetch.

NVFlare can write into a message that a value lies in a file. Whoever reads such a message and sends the value
on, as its answers do with cookies, reads that file and sends it: the server's key, or a patient's record.
Or it writes where an array is to be had, and its receiver fetches that into memory, however large it is.
Nothing here is sent so; adapters have a way of their own (``transfers``).

Nor may a message say how values of a type are read and written that its receiver has not met yet: NVFlare
would go by its sender's word for all others, until the process ends.
"""

from typing import Any, NoReturn

from nvflare.apis.dxo import DataKind
from nvflare.apis.job_def import JobMetaKey
from nvflare.app_common.abstract.fl_model import ParamsType
from nvflare.fuel.f3.cellnet.cell import Cell
from nvflare.fuel.f3.streaming.download_service import OBJ_DOWNLOADER_CHANNEL
from nvflare.fuel.utils.class_loader import get_class_name
from nvflare.fuel.utils.fobs import fobs, lobs
from nvflare.fuel.utils.fobs.datum import Datum, DatumRef
from nvflare.fuel.utils.fobs.decomposer import DataClassDecomposer, Decomposer, Internalizer
from nvflare.private.defs import CellChannel


class FileInMessageError(ValueError):
    """A message says that a part of it lies in a file."""


class _RejectingDatumDecomposer(Decomposer):  # type: ignore[misc] # NVFlare ships no types
    """For values apart from their message, which are never written into it: there stand references."""

    def supported_type(self) -> Any:
        return Datum

    def decompose(self, target: Any, manager: Any = None) -> NoReturn:
        raise FileInMessageError("a value apart cannot be written into a message")

    def recompose(self, data: Any, manager: Any = None) -> NoReturn:
        raise FileInMessageError("a message names a file")


class _SingleUseDatumRefDecomposer(DataClassDecomposer):  # type: ignore[misc] # NVFlare ships no types
    """For the place of a value that comes apart from its message."""

    def recompose(self, data: Any, manager: Any = None) -> Any:
        return manager.datums.pop(super().recompose(data, manager).datum_id).value


def reject_file_references() -> None:
    """Refuse, from now on, each message to this process that names a file or brings one."""
    # Not by NVFlare's own function, which leaves what is there already.
    fobs._decomposers[get_class_name(Datum)] = _RejectingDatumDecomposer()
    lobs.get_datum_dir = _refuse_file


def restrict_decodable_types() -> None:
    """Read, from now on, no types but those that this process knows by itself."""
    # NVFlare registers the rest of what a round needs before the first message can come.
    fobs.register_enum_types(DataKind, JobMetaKey, ParamsType)
    fobs._type_name_whitelist = set()


def resolve_datums_once() -> None:
    """Put, from now on, a value that comes apart from its message in its one place there, at once.

    Whoever names it a thousand times would have it a thousand times in the answer, which repeats cookies. And
    NVFlare looks for such places in all that it has read, again for each value that holds others.
    """
    fobs._decomposers[get_class_name(DatumRef)] = _SingleUseDatumRefDecomposer(DatumRef)
    Internalizer.internalize = lambda _internalizer, target: target


def disable_array_downloads() -> None:
    """Leave arrays where they are, from now on, that a message to this process says are to be had."""
    channels = frozenset({CellChannel.SERVER_COMMAND, CellChannel.AUX_COMMUNICATION, OBJ_DOWNLOADER_CHANNEL})
    # For each cell from its first message on: it cannot set its own.
    Cell.decode_pass_through_channels = property(lambda _cell: channels, lambda _cell, _value: None)


def _refuse_file() -> NoReturn:
    raise FileInMessageError("a message brings a file")
