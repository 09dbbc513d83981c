"""DICOM and 16-bit images: equal tissue gets equal values, or the data is refused."""

import base64
import io
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow.parquet
import pydicom
import pytest
from PIL import Image

from collegium import Task, draft
from contracts.task.images import PixelScale
from tests.support.dicom_files import UNSCALED, make_dicom, make_png, make_slice, write_folder
from tests.support.kind_data import write_rows
from tier_local.common.errors import DictionaryError, InvalidInputError
from tier_local.learning.data import dicom, image_files
from tier_local.learning.data.image_scale import apply_scale
from tier_local.learning.data.mapping import SiteMapping
from tier_local.learning.data.pixels import Pixels
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.kinds.fields import convert_to_json
from tier_local.learning.tasks.check import CheckResult, check_data

BUNDLED = Path(pydicom.__file__).parent / "data/test_files"
TISSUE = 153
"""80 HU in the window from -160 to 240."""


def draft_images(data: Any, **arguments: Any) -> Task:
    return draft(data, kind="image-classification", private=False, **arguments)


def label_files(*files: Any) -> list[dict[str, Any]]:
    return [{"image": each, "label": "plain"} for each in files]


def check(task: Task, data: Any, **mapping: Any) -> CheckResult:
    return check_data(task.load_kind(), data, mapping=SiteMapping.load(mapping))


def read_tissue(task: Task, data: Any, **mapping: Any) -> set[int]:
    checked = check(task, data, **mapping)
    assert not checked.rejected
    return {round(255 * each.inputs[0, 8, 8]) for each in task.load_kind().encode(checked.records).examples}


@pytest.fixture(scope="module")
def task(tmp_path_factory: pytest.TempPathFactory) -> Task:
    return draft_images(write_folder(tmp_path_factory.mktemp("ct")))


def test_a_draft_declares_what_the_files_share(task: Task) -> None:
    expected = {"modality": "CT", "unit": "HU", "window": {"center": 40, "width": 400}}
    assert task.spec.data.options == expected | {"image_size": 16, "channels": 1}


def test_a_draft_copies_no_window_of_a_few_patients_and_warns_of_its_guess() -> None:
    files = [make_dicom(n, WindowCenter=41 + n // 18) for n in range(24)]
    rows, messages = [{"image": each, "label": n % 2} for n, each in enumerate(files)], []
    assert draft_images(rows, warn=messages.append).spec.data.options["window"] == {
        "center": -400,
        "width": 1200,
    }
    assert any("-1000 to 200" in each for each in messages)


def test_slices_of_one_patient_count_once(tmp_path: Path) -> None:
    with pytest.raises(InvalidInputError, match="only 9 patient"):
        draft_images(write_folder(tmp_path, count=18))
    with pytest.raises(InvalidInputError, match="PatientID"):
        draft_images(write_folder(tmp_path), one_row_per_person=True)
    rows = [{"image": make_dicom(n // 2), "label": n // 2 % 2, "mrn": n} for n in range(48)]
    with pytest.raises(InvalidInputError, match="PatientID"):
        draft_images(rows)
    assert draft_images(rows, patient="DICOM.PatientID").spec.data.labels


def test_every_source_gives_the_same_records_and_patients(task: Task, tmp_path: Path) -> None:
    folder = write_folder(tmp_path / "ct", name="series/1.2.{}", count=4)
    files = sorted(folder.glob("*/*/*"))
    (folder / "DICOMDIR").write_bytes(b"index")
    expected = check(task, folder)
    assert (len(expected.lines), len(set(expected.patients)), expected.rejected) == (4, 2, {})

    def list_rows(convert: Any, column: str = "image") -> list[dict[str, Any]]:
        return [{column: convert(each), "label": each.parts[-3]} for each in files]

    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(list_rows(Path.read_bytes)), tmp_path / "table")
    sources = [
        tmp_path / "table",
        list_rows(Path),
        list_rows(lambda each: each.read_bytes()[132:]),
        list_rows(lambda each: base64.encodebytes(each.read_bytes()).decode()),
        write_rows(tmp_path / "paths", list_rows(lambda each: str(each.relative_to(tmp_path)))),
        shutil.make_archive(tmp_path / "contents", "zip", folder),
        shutil.make_archive(tmp_path / "wrapped", "zip", tmp_path, "ct"),
    ]
    write_rows(folder / "metadata.jsonl", list_rows(lambda each: str(each.relative_to(folder)), "file_name"))
    for source in (*sources, folder, shutil.make_archive(tmp_path / "described", "zip", tmp_path, "ct")):
        assert check(task, source) == expected, source


def test_a_table_reaches_no_file_outside_its_folder(task: Task, tmp_path: Path) -> None:
    (outside := tmp_path / "a.dcm").write_bytes(make_dicom())
    (tmp_path / "upload").mkdir()
    (tmp_path / "upload/link.dcm").symlink_to(outside)
    with pytest.raises(InvalidInputError, match=r"3 rejected.*no such file"):
        check(task, write_rows(tmp_path / "upload/table", label_files(str(outside), "../a.dcm", "link.dcm")))


def test_neither_a_plugin_nor_the_store_gets_metadata(task: Task) -> None:
    file = make_dicom(Modality="SECRET", RescaleType="HU")
    (record,) = check(task, label_files(file)).records
    for cell in (
        convert_to_json(file),
        convert_to_json(base64.b64encode(file).decode()),
        record.fields["image"],
    ):
        assert b"SECRET" not in (data := base64.b64decode(cell))
        assert Image.open(io.BytesIO(data)).size == (16, 16)


def test_equal_tissue_is_equal_however_it_is_stored(task: Task) -> None:
    rescale, group = pydicom.Dataset(), pydicom.Dataset()
    rescale.RescaleSlope, rescale.RescaleIntercept, group.PixelValueTransformationSequence = (
        1,
        -1024,
        [rescale],
    )
    files = [
        make_dicom(1, WindowCenter=500),
        make_dicom(stored=make_slice().astype(np.int16) - 1024, RescaleIntercept=0),
        make_dicom(stored=make_slice() // 2, RescaleSlope=2),
        make_dicom(PhotometricInterpretation="MONOCHROME1"),
        make_dicom(syntax=pydicom.uid.DeflatedExplicitVRLittleEndian),
        make_dicom(SharedFunctionalGroupsSequence=[group], **UNSCALED),
    ]
    assert read_tissue(task, label_files(*files)) == {TISSUE}


@pytest.mark.parametrize("options", [{}, {"window": "header"}])
def test_an_inverted_radiograph_equals_the_others(tmp_path: Path, options: dict[str, str]) -> None:
    def make(number: int) -> bytes:
        if number < 22:
            return make_dicom(number, Modality="DX", WindowCenter=1064, **UNSCALED)
        inverted = {"PhotometricInterpretation": "MONOCHROME1", "WindowCenter": 4095 - 1064}
        return make_dicom(number, 4095 - make_slice(), Modality="CR", **inverted, **UNSCALED)

    assert read_tissue(draft_images(write_folder(tmp_path, make), options=options), tmp_path) == {TISSUE}


def test_a_sigmoid_window_is_applied_as_pydicom_does() -> None:
    file = make_dicom(Modality="DX", WindowCenter=1000, VOILUTFunction="SIGMOID", **UNSCALED)
    dataset, pixels = pydicom.dcmread(io.BytesIO(file)), Pixels.decode("image", convert_to_json(file))
    expected = pydicom.pixels.apply_voi_lut(dataset.pixel_array, dataset) * 255 / (2**dataset.BitsStored - 1)
    assert abs(apply_scale("image", pixels, PixelScale(window="header")) - expected).max() < 1


def test_metal_changes_no_other_pixel_of_a_png(tmp_path: Path) -> None:
    write_folder(tmp_path, lambda n: make_png(make_slice(n)), "{}.png")
    (grey,) = read_tissue(task := draft_images(tmp_path, one_row_per_person=True), tmp_path)
    assert 0 < grey < 255
    with pytest.raises(DictionaryError, match="offset"):
        check(task, label_files(make_dicom()))
    assert read_tissue(task, label_files(make_dicom()), image={"offset": 1024}) == {grey}


@pytest.mark.parametrize(
    ("file", "remedy", "mapping"),
    [
        (make_png(make_slice()), "offset = -1024", {"offset": -1024}),
        (make_png(np.full((16, 16, 3), TISSUE, np.uint8)), "1.56863", {"factor": 1.56863, "offset": -160}),
        (make_dicom(RescaleIntercept=1000), "black or white", {"offset": -2024}),
    ],
    ids=["unit", "8 bits", "outside"],
)
def test_a_contradiction_is_refused_until_it_is_mapped(
    task: Task, file: bytes, remedy: str, mapping: dict[str, float]
) -> None:
    rows, label = [{"image": file, "label": "ohne"}], {"values": {"ohne": "plain"}}
    with pytest.raises(DictionaryError, match=remedy):
        check(task, rows, label=label)
    assert read_tissue(task, rows, image=mapping, label=label) == {TISSUE}


def test_a_stray_image_is_rejected_and_many_refuse_the_data(task: Task) -> None:
    good, other, empty = make_dicom(), make_dicom(Modality="MR"), make_dicom(stored=0 * make_slice())
    checked = check(task, label_files(good, good, other, empty))
    assert (len(checked.lines), len(checked.rejected), len(checked.warnings)) == (3, 1, 1)
    with pytest.raises(DictionaryError, match="modality"):
        check(task, label_files(*[good] * 9, *[other] * 3))
    assert read_tissue(task, label_files(empty), image={"confirmed": True}) == {0}
    with pytest.raises(InvalidInputError, match="missingValues"):
        check(task, label_files(good), image={"missingValues": ["0"]})


def test_a_task_without_the_window_takes_neither_the_files_nor_the_stored_records(task: Task) -> None:
    other = draft_images(
        [{"image": [[n] * 8] * 8, "label": ("plain", "metal")[n % 2], "mrn": n} for n in range(20)]
    )
    with pytest.raises(DictionaryError, match="need a window"):
        check(other, label_files(make_dicom()))
    with pytest.raises(InvalidRecordError, match="another window"):
        other.load_kind().encode_record(check(task, label_files(make_dicom())).records[0])


def test_the_model_cards_code_gives_the_trainers_pixels(task: Task) -> None:
    kind, names = task.load_kind(), {"path": io.BytesIO(make_dicom(1))}
    exec(kind.describe_preprocessing().split("```")[1].removeprefix("python"), names)
    (example,) = kind.encode(check(task, label_files(make_dicom(1))).records).examples
    np.testing.assert_allclose(names["image"], 255 * example.inputs[0], atol=1e-3)


@pytest.mark.parametrize(
    "names",
    [
        ("MR_small", "MR_small_RLE", "MR_small_bigendian", "MR_small_implicit", "MR_small_jp2klossless"),
        ("SC_rgb_rle", "SC_rgb_rle_16bit", "SC_rgb_jpeg_dcmtk", "SC_ybr_full_422_uncompressed"),
    ],
)
def test_transfer_syntaxes_and_colour_spaces_agree(names: tuple[str, ...]) -> None:
    first, *others = (dicom.read_pixels("", (BUNDLED / f"{each}.dcm").read_bytes()).values for each in names)
    assert all(np.abs(first.astype(float) - each).mean() < 2 for each in others)


REFUSED = {
    "multi-frame": (BUNDLED / "SC_rgb_rle_2frame.dcm").read_bytes(),
    "JPEG-LS": (BUNDLED / "MR_small_jpeg_ls_lossless.dcm").read_bytes(),
    "without an image": (BUNDLED / "test-SR.dcm").read_bytes(),
    "damaged": make_dicom()[:-100],
    "burned-in": make_dicom(BurnedInAnnotation="YES"),
    "smaller image": make_dicom(Rows=65535, Columns=65535),
    "decompressed": make_dicom(PixelData=bytes(1 << 21), syntax=pydicom.uid.DeflatedExplicitVRLittleEndian),
    "larger than": make_dicom(PixelData=bytes(1 << 21)),
}


@pytest.mark.parametrize("reason", REFUSED)
def test_an_unusable_file_is_rejected_by_name(
    task: Task, reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (dicom, image_files):
        monkeypatch.setattr(module, "MAX_FILE_BYTES", 1 << 20)
    (write_folder(tmp_path, count=1) / "plain/other").write_bytes(REFUSED[reason])
    (found,) = check(task, tmp_path).rejected
    assert reason in found


def test_damaged_metadata_rejects_only_its_own_record(tmp_path: Path) -> None:
    Image.new("L", (8, 8)).save(tmp_path / "damaged.png", exif=b"Exif\0\0II*\0")
    with pytest.raises(InvalidRecordError):
        Pixels.decode("image", base64.b64encode((tmp_path / "damaged.png").read_bytes()).decode())
