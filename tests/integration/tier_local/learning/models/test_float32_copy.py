"""Sites on one machine share a 16-bit model's float32 copy, which cannot change what they compute."""

import multiprocessing
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file, save_file

from collegium.common.system.sandbox import Sandbox, enter_sandbox
from deploy.demo import random_llama
from tier_local.common.errors import InvalidInputError
from tier_local.learning.models.float32_copy import find_float32_copy, write_float32_copy
from tier_local.learning.models.language_model import load_model

CPU = torch.device("cpu")


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    random_llama.write(folder := tmp_path / "model")
    file = folder / "model.safetensors"
    save_file({name: each.bfloat16() for name, each in load_file(file).items()}, file)
    return folder


def is_mapped_from_a_file(tensor: torch.Tensor) -> bool:
    for line in Path("/proc/self/maps").read_text().splitlines():
        start, end = (int(each, 16) for each in line.split()[0].split("-"))
        if start <= tensor.data_ptr() < end:
            return line.endswith(".safetensors")
    return False


def test_the_same_weights_are_mapped_instead_of_converted(folder: Path) -> None:
    converted = load_model(folder, "float32", CPU)
    write_float32_copy(folder)
    shared = load_model(folder, "float32", CPU)
    assert not any(map(is_mapped_from_a_file, converted.parameters()))
    assert all(map(is_mapped_from_a_file, shared.parameters()))
    torch.testing.assert_close(shared.state_dict(), converted.state_dict(), rtol=0, atol=0)


@pytest.mark.parametrize("change", ["weight", "config", "added"])
def test_a_changed_copy_is_refused(folder: Path, change: str) -> None:
    write_float32_copy(folder)
    copy = find_float32_copy(folder)
    assert copy is not None
    if change == "weight":
        tensors = load_file(copy / "model.safetensors")
        save_file(
            tensors | {"model.norm.weight": 2 * tensors["model.norm.weight"]}, copy / "model.safetensors"
        )
    else:
        (file := copy / ("config.json" if change == "config" else "adapter_config.json")).unlink(
            missing_ok=True
        )
        file.write_text("{}")
    with pytest.raises(InvalidInputError):
        load_model(folder, "float32", CPU)


def test_a_sandbox_that_cannot_read_the_copy_uses_the_model(folder: Path) -> None:
    write_float32_copy(folder)

    def find_in_sandbox() -> None:
        enter_sandbox(Sandbox(read=(folder,)))
        assert find_float32_copy(folder) is None

    (child := multiprocessing.get_context("fork").Process(target=find_in_sandbox)).start()
    child.join(60)
    assert child.exitcode == 0


def test_a_float32_model_gets_no_copy(tmp_path: Path) -> None:
    random_llama.write(folder := tmp_path / "model")
    write_float32_copy(folder)
    assert [each for each in tmp_path.iterdir() if each.is_dir()] == [folder]
