"""The `[workers]` table: examples, unsupported combinations, and the sandboxes that follow from it."""

import tomllib
from typing import Any

import pytest
from pydantic import ValidationError

from collegium.common.system.settings_file import read_settings
from contracts.versions import HOSPITAL_SETTINGS
from tests.support.paths import REPOSITORY
from tests.support.task_specs import task_spec
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.nvflare.provisioning.hospital import HospitalSettings, render_settings
from tier_local.nvflare.runners.sandbox_profiles import build_site_profile
from tier_local.site.workers.settings import WorkerSettings

REQUIRED = {"name": "hospital-1", "network": "aurora", "ca_fingerprint": "00" * 32, "data_folder": "records"}
FSDP = {"strategy": "fsdp", "per_machine": 2}


@pytest.mark.parametrize(
    ("name", "workers", "is_local"), [("one-machine", 4, True), ("ssh", 8, False), ("slurm", 8, False)]
)
def test_examples_get_only_the_access_that_they_need(name: str, workers: int, is_local: bool) -> None:
    example = tomllib.loads((REPOSITORY / f"examples/cluster-site/{name}.toml").read_text())
    site = HospitalSettings.model_validate(REQUIRED | example).site_file()
    assert site.worker_plan is not None
    assert site.worker_plan.settings.world_size == workers
    own, theirs = build_site_profile(site), site.worker_plan.build_sandbox()
    assert (own.gpus, own.nccl, own.unix_sockets) == (is_local, is_local, False)
    assert (own.loopback_only, theirs.loopback_only) == (True, is_local)
    assert (theirs.gpus, theirs.nccl, theirs.unix_sockets, theirs.read) == (
        True,
        True,
        False,
        (site.model_cache,),
    )


@pytest.mark.parametrize(
    "settings",
    [
        {"device": "auto", "workers": {}},
        {"device": "cuda:1", "workers": {}},
        {"device": "cpu", "workers": {"site_address": "a", "slurm": {"gpu_type": "a100"}}},
        {"workers": {"strategy": "fsdp"}},
        {"workers": FSDP, "attn_implementation": "flash_attention_2"},
        {"workers": {"slurm": {}}},
        {"workers": {"site_address": "a"}},
        {"workers": {"site_address": "a", "hosts": ["b"], "slurm": {}}},
        {"workers": {"site_address": "a", "hosts": ["-oProxyCommand"]}},
    ],
)
def test_unsupported_settings_are_rejected(settings: dict[str, Any]) -> None:
    with pytest.raises(ValidationError):
        HospitalSettings.model_validate(REQUIRED | {"device": "cuda"} | settings)


@pytest.mark.parametrize(
    ("one", "several"), [({"hosts": ["a"]}, {"hosts": ["a", "b"]}), ({"slurm": {}}, {"slurm": {"nodes": 2}})]
)
def test_several_machines_need_consent_to_plain_traffic(one: dict[str, Any], several: dict[str, Any]) -> None:
    common = {"site_address": "site", "per_machine": 4}
    WorkerSettings.model_validate(common | one)
    WorkerSettings.model_validate(common | several | {"allow_plain_traffic": True})
    with pytest.raises(ValidationError, match="allow_plain_traffic"):
        WorkerSettings.model_validate(common | several)


def test_unsupported_tasks_are_refused() -> None:
    fields, sharded = task_spec().model_dump(mode="json"), WorkerSettings.model_validate(FSDP)
    plugin = task_spec(training=fields["training"] | {"trainer": "trl"}, plugin="0x" + "11" * 32)
    quantized = task_spec(base_model=fields["base_model"] | {"precision": "nf4"})
    sharded.check_task(plugin, is_training=False)
    for spec in (plugin, quantized, task_spec(adapter={"method": "full"})):
        with pytest.raises(PolicyRefusalError) as refusal:
            sharded.check_task(spec, is_training=True)
        assert refusal.value.rule is Rule.WORKERS


@pytest.mark.parametrize("tokens", [None, 1024])
def test_only_a_stated_limit_keeps_a_gpu_from_fitting_its_passes(tokens: int | None, tmp_path) -> None:
    (file := tmp_path / "hospital.toml").write_text(
        render_settings(REQUIRED | {"micro_batch_tokens": tokens})
    )
    assert read_settings(HospitalSettings, file, HOSPITAL_SETTINGS).site_file().micro_batch_tokens == tokens
