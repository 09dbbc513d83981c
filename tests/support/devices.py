"""A hospital and a training run on a chosen device, shared by the CPU and GPU tests."""

from pathlib import Path

import torch

from collegium.common.system.checks import Check
from contracts.task import TaskSpec
from tests.support.chat_task import ChatTask
from tests.support.local_policies import approve_if_open, policy_fields
from tests.support.one_hospital import make_site
from tests.support.task_specs import changed
from tier_local.common.compute import ComputeOptions
from tier_local.common.devices import AttnImplementation
from tier_local.hospital.doctor import hospital_checks
from tier_local.learning.kinds import load_kind
from tier_local.learning.models.language_model import load_model
from tier_local.learning.training.adapters import create_initial_adapter
from tier_local.learning.training.learner import Learner, TrainedAdapter
from tier_local.nvflare.provisioning.hospital import HospitalSettings, init_hospital, render_settings
from tier_local.site.policy.defaults import build_default_policy, write_policy

ADAPTERS: dict[str, dict[str, int]] = {
    "lora": {"rank": 4, "alpha": 8},
    "dora": {"rank": 4, "alpha": 8},
    "ia3": {},
    "prompt_tuning": {"num_virtual_tokens": 4},
    "p_tuning": {"num_virtual_tokens": 4},
    "prefix_tuning": {"num_virtual_tokens": 4},
}


def make_hospital(folder: Path, device: str, **resources: float | None) -> HospitalSettings:
    """Set up a hospital with records and the initial policy, but with a waiver and `ANY_TASK` approved."""
    records = make_site(folder, "builtin").data_folder
    values = {"name": "hospital-1", "network": "aurora", "ca_fingerprint": "00" * 32, "data_folder": records}
    hospital = init_hospital(folder / "hospital.toml", render_settings(values | {"device": device}))
    limits = {"max_memory_bytes": None, "gpu_memory_fraction": 1.0} | resources
    approval = {name: policy_fields()[name] for name in ("grants", "datasets")}
    write_policy(
        hospital.policy_file,
        build_default_policy(hospital.name) | approval | {"resources": limits},
    )
    hospital.site_file().progress_file.parent.mkdir(exist_ok=True)
    return hospital


def run_doctor(hospital: HospitalSettings, spec: TaskSpec | None = None) -> dict[str, Check]:
    """Return the doctor's checks by name."""
    if spec is not None:
        approve_if_open(hospital.policy_file, spec)
    return {
        each.name: each for each in hospital_checks(hospital, hospital.kit.with_name("hospital.toml"), spec)
    }


def train_on(
    context: ChatTask,
    device: str,
    precision: str = "float32",
    method: str = "lora",
    attn_implementation: AttnImplementation | None = None,
) -> TrainedAdapter:
    """Train a new adapter on the context's examples for eight steps."""
    folder = context.model_folder
    spec = changed(
        context.spec,
        adapter={"method": method, **ADAPTERS[method]},
        base_model=context.spec.base_model.model_dump(mode="json") | {"precision": precision},
        training={"steps": 8, "batch_size": 12, "learning_rate": 0.003, "seed": 1},
    )
    parent = create_initial_adapter(spec.adapter, load_model(folder, "float32", torch.device("cpu")), seed=1)
    learner = Learner(
        load_kind(spec.data, folder), spec, ComputeOptions(torch.device(device), 1, attn_implementation)
    )
    return learner.train(parent, context.examples, "12345678", 1, lambda *_: None)
