"""Device, precision and attention settings, as far as they can be tested without a GPU."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
from transformers import AutoConfig, AutoModelForCausalLM

from tests.support.chat_task import ChatTask, build_chat_task
from tests.support.devices import ADAPTERS, make_hospital, run_doctor, train_on
from tests.support.one_hospital import make_task, run_request
from tests.support.replies import decode_refusal_rule, decode_success
from tier_local.common import devices
from tier_local.common.devices import AttnImplementation
from tier_local.common.errors import DeviceUnavailableError, InvalidInputError
from tier_local.common.rules import Rule
from tier_local.hospital.units import render_hospital_units
from tier_local.learning.models.language_model import load_model
from tier_local.nvflare.runners.sandbox_profiles import build_site_profile

MISSING_GPU = "cuda:99"


@pytest.fixture(scope="module")
def context(tmp_path_factory: pytest.TempPathFactory) -> ChatTask:
    return build_chat_task(tmp_path_factory.mktemp("training"))


@pytest.fixture(autouse=True)
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder that stands for /dev and the driver's list of GPUs. Also keeps a site's limits off pytest."""
    (folder := tmp_path / "dev").mkdir()
    monkeypatch.setattr(devices, "_DEVICE_FOLDER", folder)
    monkeypatch.setattr(devices, "_DRIVER_FOLDER", folder)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    monkeypatch.setattr("tier_local.site.model.limit_to_free_memory", lambda: None)
    return folder


@pytest.mark.parametrize("device", ["gpu", "cuda:", "cuda:-1", "cuda:01", "cpu:0"])
def test_unknown_device_is_rejected(tmp_path: Path, device: str) -> None:
    with pytest.raises(InvalidInputError, match="device"):
        make_hospital(tmp_path, device)


@pytest.mark.parametrize(
    ("device", "has_gpu", "gets_gpu"),
    [("auto", False, False), ("auto", True, True), ("cpu", True, False), ("cuda:1", False, True)],
)
def test_sandbox_and_unit_follow_the_device(
    tmp_path: Path, machine: Path, device: str, has_gpu: bool, gets_gpu: bool
) -> None:
    if has_gpu:
        (machine / "nvidiactl").touch()
    hospital = make_hospital(tmp_path, device)
    profile = build_site_profile(hospital.site_file())
    assert (profile.gpus, profile.unix_sockets) == (gets_gpu, False)
    (unit,) = render_hospital_units(tmp_path / "hospital.toml", hospital).values()
    assert ("nvidia-modprobe" in unit) == gets_gpu


def test_auto_does_not_fall_back_from_a_broken_gpu(machine: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_device: torch.device) -> None:
        raise RuntimeError("Error 304")

    for name in ("nvidiactl", "nvidia-uvm"):
        (machine / name).touch()
    monkeypatch.setattr(torch.version, "cuda", "13.0")
    monkeypatch.setattr(torch.cuda, "set_device", fail)
    with pytest.raises(DeviceUnavailableError, match="304"):
        devices.select_device("auto")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    assert devices.select_device("auto").type == "cpu"


@pytest.mark.parametrize("fraction", [1.0, None], ids=["missing", "forbidden"])
def test_site_set_to_cuda_refuses_without_its_gpu(tmp_path: Path, fraction: float | None) -> None:
    spec = make_task(tmp_path, "builtin")
    site = make_hospital(tmp_path, MISSING_GPU, gpu_memory_fraction=fraction).site_file()
    parent = (tmp_path / "task/adapter.safetensors").read_bytes()
    for kind in ("train", "evaluate"):
        assert decode_refusal_rule(run_request(site, spec, kind, parent)) is Rule.DEVICE


def test_reply_and_doctor_name_the_device(tmp_path: Path) -> None:
    spec, hospital = make_task(tmp_path, "builtin"), make_hospital(tmp_path, "cpu")
    parent = (tmp_path / "task/adapter.safetensors").read_bytes()
    assert decode_success(run_request(hospital.site_file(), spec, "train", parent)).device == "cpu"
    checks = run_doctor(hospital, spec)
    assert (checks["device"].detail, checks["trial round"].state) == ("cpu", "ok")


def test_doctor_fails_without_the_gpu(tmp_path: Path) -> None:
    check = run_doctor(make_hospital(tmp_path, MISSING_GPU))["device"]
    assert check.state == "failed"
    assert 'device = "cpu"' in check.detail


def test_doctor_notes_a_gpu_that_auto_does_not_use(tmp_path: Path, machine: Path) -> None:
    (machine / "0000:01:00.0").mkdir()
    assert run_doctor(make_hospital(tmp_path, "auto"))["device"].state == "note"


@pytest.mark.parametrize("has_tools", [False, True])
@pytest.mark.parametrize("device", ["cpu", "cuda"])
def test_doctor_notes_that_a_gpu_needs_a_compiler(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, device: str, has_tools: bool
) -> None:
    (tmp_path / "Python.h").touch()
    (tmp_path / "gcc").touch(0o755 if has_tools else 0o644)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("tier_local.common.devices.sysconfig", SimpleNamespace(get_path=lambda *_: tmp_path))
    monkeypatch.setattr("tier_local.hospital.doctor._check_device", lambda _: [])
    assert ("compiler" in run_doctor(make_hospital(tmp_path, device))) == (device == "cuda" and not has_tools)


@pytest.mark.parametrize("method", ADAPTERS)
def test_float16_trains_like_float32(context: ChatTask, method: str) -> None:
    exact, half = (train_on(context, "cpu", precision, method) for precision in ("float32", "float16"))
    assert half.dropped_examples == 0
    gain_nats = exact.first_loss_nats - exact.last_loss_nats
    assert abs(half.last_loss_nats - exact.last_loss_nats) < 0.1 * gain_nats


@pytest.mark.parametrize("attention", ["eager", "sdpa"])
def test_attention_implementation_is_used_and_gives_the_same_loss(
    context: ChatTask, attention: AttnImplementation
) -> None:
    model = load_model(context.model_folder, "float32", torch.device("cpu"), attention)
    assert model.config._attn_implementation == attention
    trained = train_on(context, "cpu", attn_implementation=attention)
    assert trained.last_loss_nats == pytest.approx(train_on(context, "cpu").last_loss_nats, abs=1e-3)


def test_unsupported_attention_implementation_is_rejected(tmp_path: Path) -> None:
    config = AutoConfig.for_model("gptj", vocab_size=32, n_embd=16, n_layer=1, n_head=2, rotary_dim=4)
    AutoModelForCausalLM.from_config(config).save_pretrained(tmp_path)
    with pytest.raises(InvalidInputError, match="sdpa"):
        load_model(tmp_path, "float32", torch.device("cpu"), "sdpa")
    with pytest.raises(DeviceUnavailableError):
        load_model(tmp_path, "bfloat16", torch.device("cpu"), "flash_attention_2")


def test_flash_attention_is_refused_in_float32(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tier_local.common.devices.find_spec", lambda _: True)
    with pytest.raises(InvalidInputError, match="float32"):
        load_model(tmp_path, "float32", torch.device("cuda"), "flash_attention_2")


def test_doctor_gives_up_on_a_device_that_does_not_respond(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_task(tmp_path, "builtin")
    monkeypatch.setattr("tier_local.hospital.doctor._DEVICE_TIMEOUT_S", 0)
    hospital = make_hospital(tmp_path, "cpu").model_copy(update={"attn_implementation": "eager"})
    assert run_doctor(hospital)["device"].state == "failed"
