"""Restrictions on what NVFlare's serializer (FOBS) may do while it decodes a message.

Replaces: the decomposers of `Datum` and `DatumRef`, `lobs.get_datum_dir`, `fobs._type_name_whitelist`,
`Internalizer.internalize` and `Cell.decode_pass_through_channels`.

Why: by default a message can

* declare that a value is stored in a local file. A receiver that echoes the value, as replies do with
  cookies, would send that file: the server's key, or patient records.
* point to an array of any size, which the receiver downloads into memory.
* choose the decomposer for a type that the receiver has not seen yet, which then applies to all peers until
  the process ends.

Collegium uses none of these features; adapters travel through `file_transfer`.

Tests: `tests/unit/tier_local/nvflare/patches/test_payload_checks.py` and
`tests/integration/tier_local/nvflare/test_file_transfer.py`.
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

from collegium.common.system.patching import patch


class FileInMessageError(ValueError):
    """A message refers to a file or carries one."""


class _RejectingDatumDecomposer(Decomposer):  # type: ignore[misc] # NVFlare ships no types
    """Decomposer that rejects an inline `Datum`. Legitimate messages contain only references to them."""

    @patch(Decomposer, "supported_type", "f5dc97395ca4").override
    def supported_type(self) -> Any:
        return Datum

    @patch(Decomposer, "decompose", "9ef9908d0faf").override
    def decompose(self, target: Any, manager: Any = None) -> NoReturn:
        raise FileInMessageError("a Datum cannot be serialized inline")

    @patch(Decomposer, "recompose", "b8d1812d136e").override
    def recompose(self, data: Any, manager: Any = None) -> NoReturn:
        raise FileInMessageError("the message refers to a file")


class _SingleUseDatumRefDecomposer(DataClassDecomposer):  # type: ignore[misc] # NVFlare ships no types
    """Decomposer that resolves a `DatumRef` immediately and consumes its datum."""

    @patch(DataClassDecomposer, "recompose", "e9181e47eb25").override
    def recompose(self, data: Any, manager: Any = None) -> Any:
        return manager.datums.pop(super().recompose(data, manager).datum_id).value


def reject_file_references() -> None:
    """Patch NVFlare's decoder in this process to reject every message that refers to or carries a file."""
    # fobs.register would keep the decomposer that is already registered.
    patch(fobs, "_decomposers", "5d42ef2388d6").replace_item(
        get_class_name(Datum), _RejectingDatumDecomposer()
    )
    patch(lobs, "get_datum_dir", "3c0c4aba92e9").replace(_refuse_file)


def restrict_decodable_types() -> None:
    """Patch NVFlare's decoder in this process to accept only registered types, not any that a peer names."""
    # NVFlare registers the rest of what a round needs before the first message can come.
    fobs.register_enum_types(DataKind, JobMetaKey, ParamsType)
    patch(fobs, "_type_name_whitelist", "3c387fe3ca9e").replace(set())


def resolve_datums_once() -> None:
    """Patch NVFlare's decoder in this process so that a message can use each datum only once.

    A datum is a large value that is sent beside the message body, which refers to it. Unpatched, a sender
    could reference one datum a thousand times and have it repeated in the reply's cookies. NVFlare would also
    rescan the decoded data for references at every level of nesting.
    """
    patch(fobs, "_decomposers", "5d42ef2388d6").replace_item(
        get_class_name(DatumRef), _SingleUseDatumRefDecomposer(DatumRef)
    )
    patch(Internalizer, "internalize", "b3558372fa9c").replace(lambda _internalizer, target: target)


def disable_array_downloads() -> None:
    """Patch NVFlare in this process to never download arrays that an incoming message refers to."""
    channels = frozenset({CellChannel.SERVER_COMMAND, CellChannel.AUX_COMMUNICATION, OBJ_DOWNLOADER_CHANNEL})
    patch(Cell, "decode_pass_through_channels", "242d74603f84").freeze(channels)


def _refuse_file() -> NoReturn:
    raise FileInMessageError("the message carries a file")
