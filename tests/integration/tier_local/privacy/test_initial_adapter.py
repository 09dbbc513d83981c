"""A hospital recomputes every kind's initial adapter, and takes other weights only with consent."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from contracts.digests import sha256_digest
from contracts.task import TaskSpec
from tests.integration.tier_local.privacy.test_plugin_sandbox import DRAFT, KIND, create_task
from tests.support import kind_data
from tests.support.devices import ADAPTERS
from tests.support.kind_tasks import DraftedTask, Site, run_for_error
from tests.support.local_policies import with_privacy
from tests.support.local_world import draft, make_world
from tests.support.one_hospital import run_request
from tests.support.operator_api import await_result, open_client
from tests.support.replies import decode_failure, decode_refusal_rule
from tests.support.task_specs import changed
from tier_local.common.rules import Rule
from tier_local.hospital.api import API
from tier_local.hospital.doctor import _check_in_sandbox
from tier_local.learning.tasks.task import Task
from tier_local.site.policy.approval import approve_task, build_grant, set_plugin_approval, store_offered_task
from tier_local.site.policy.egress import PrivacyEvent, TrainingEvent, read_rows
from tier_local.site.settings import SiteFile
from tier_local.site.weights import RECOMPUTED_FOLDER, is_own_start

pytestmark = pytest.mark.usefixtures("no_memory_limit")
Change = Callable[[str, np.ndarray], np.ndarray]


@pytest.fixture(scope="module")
def table(tmp_path_factory: pytest.TempPathFactory) -> DraftedTask:
    options = ["--private", "--option", "hidden_sizes=[32]"]
    return DraftedTask(
        tmp_path_factory.mktemp("task"), "tabular-classification", kind_data.make_table(200), options
    )


@pytest.fixture
def site(table: DraftedTask, tmp_path: Path) -> Site:
    site = Site(tmp_path / "site")
    site.run("dataset", table.rows, "--spec", table.file, "--dataset=default", "--register")
    return site


def replace_start(spec: TaskSpec, initial: bytes, change: Change, folder: Path) -> tuple[TaskSpec, bytes]:
    """Write `task.json` and `adapter.safetensors` of a task whose initial adapter was changed."""
    tensors = {
        name: change(name, each).astype(np.float32) for name, each in spec.manifest.decode(initial).items()
    }
    spec = changed(spec, initial_adapter_digest=sha256_digest(data := spec.manifest.encode(tensors)))
    (folder / "task.json").write_bytes(spec.canonical_bytes())
    (folder / "adapter.safetensors").write_bytes(data)
    return spec, data


def round_differently(_name: str, values: np.ndarray) -> np.ndarray:
    return values * np.float32(1 + 1e-6)


def approve(site: Site, folder: Path, *options: object, exit_code: int = 0) -> str | None:
    arguments = ("--spec", folder / "task.json", "--dataset=default", "--yes", "--config", site.home)
    return run_for_error("hospital", "approve", *arguments, *options, exit_code=exit_code)


def get_settings(site: Site, **changes: Any) -> SiteFile:
    return site.hospital.settings.site_file().model_copy(
        update={"progress_file": site.home / "progress"} | changes
    )


def assert_only_its_own_start_passes(site: SiteFile, spec: TaskSpec, initial: bytes, folder: Path) -> None:
    assert is_own_start(site, spec)
    for tensor in spec.manifest.tensors[0], spec.manifest.tensors[-1]:
        other, data = replace_start(
            spec, initial, lambda name, each, at=tensor.name: each + 0.01 * (name == at), folder
        )
        assert not is_own_start(site, other, spec.manifest.decode(data))


def test_every_method_of_a_language_model_is_recomputed(tmp_path: Path) -> None:
    world = make_world(tmp_path)
    site = get_settings(Site(tmp_path / "site"), model_cache=world.model_cache)
    adapters = [{"method": method} | each for method, each in ADAPTERS.items()]
    for adapter in (*adapters, draft()["adapter"] | {"trainable_token_indices": [3]}):
        built = Task(draft(adapter=adapter, aggregation={"rule": "mean"}), world.model_cache).build(
            tmp_path / "task"
        )
        assert_only_its_own_start_passes(site, built.spec, built.adapter_file.read_bytes(), tmp_path)
    # LoRA needs no base model, however large that is.
    assert is_own_start(
        site.model_copy(update={"model_cache": tmp_path / "empty"}), make_world(tmp_path / "2").spec
    )


@pytest.mark.parametrize(
    ("kind", "make_rows", "has_base"),
    [
        ("forecasting", kind_data.make_series, False),
        ("image-classification", kind_data.make_images, False),
        ("text-classification", kind_data.make_sentences, True),
        ("embedding-classification", kind_data.make_sentences, True),
    ],
)
def test_other_kinds_are_recomputed(kind: str, make_rows: Any, has_base: bool, tmp_path: Path) -> None:
    options = ["--model", kind_data.save_tiny_encoder(tmp_path / "base")] if has_base else []
    rows = [{"subject": f"P{at}"} | row for at, row in enumerate(make_rows(60))]
    task = DraftedTask(tmp_path, kind, rows, [*options, "--column=patient=subject"])
    site = get_settings(Site(tmp_path / "site"), model_cache=tmp_path / "models")
    assert_only_its_own_start_passes(site, task.spec, task.initial, tmp_path)


@pytest.mark.parametrize(
    "change",
    [
        lambda _, each: each * np.float32(1.001),
        # Adam would turn these into full steps.
        lambda name, each: each + 1e-30 * (name == "mlp.2.weight"),
    ],
    ids=["scaled", "tiny-instead-of-zero"],
)
def test_another_start_is_refused_before_anything_is_opened_or_charged(
    table: DraftedTask, site: Site, tmp_path: Path, change: Change
) -> None:
    spec, data = replace_start(table.spec, table.initial, change, tmp_path)
    for options in (
        [],
        ["--initial-adapter", tmp_path / "adapter.safetensors"],
        ["--accept-weights=base-model"],
    ):
        assert approve(site, tmp_path, *options, exit_code=3) == "outside_initial_adapter"
    approve_task(site.hospital.settings.policy_file, spec.digest, build_grant("default", 5))
    assert decode_refusal_rule(run_request(get_settings(site), spec, "train", data)) is Rule.WEIGHTS
    entries = [row.entry for row in read_rows(site.hospital.settings.state_folder)]
    assert not any(
        isinstance(each, PrivacyEvent | TrainingEvent) or each.depends_on_records for each in entries
    )
    approve(site, tmp_path, "--accept-weights=initial-adapter")
    assert decode_failure(run_request(get_settings(site), spec, "train", data)) is None


def test_rounding_needs_the_file_once_but_no_consent(table: DraftedTask, site: Site, tmp_path: Path) -> None:
    spec, data = replace_start(table.spec, table.initial, round_differently, tmp_path)
    assert approve(site, tmp_path, exit_code=3) == "outside_initial_adapter"
    assert approve(site, tmp_path, "--initial-adapter", table.folder / "adapter.safetensors", exit_code=2)
    approve(site, tmp_path, "--initial-adapter", tmp_path / "adapter.safetensors")
    assert site.hospital.read_policy().grants[spec.digest].outside_weights == ()
    # A site that joins late never gets the initial adapter.
    assert (
        decode_failure(run_request(get_settings(site), spec, "train", table.initial, round_number=2)) is None
    )
    restored = get_settings(site, state_folder=tmp_path / "restored")
    assert (
        decode_refusal_rule(run_request(restored, spec, "train", table.initial, round_number=2))
        is Rule.WEIGHTS
    )
    assert decode_failure(run_request(restored, spec, "train", data)) is None


@pytest.mark.usefixtures("forked_kinds")
def test_a_plugins_kind_is_recomputed_in_the_sandbox_and_once_approved_by_approve(tmp_path: Path) -> None:
    site = Site(tmp_path / "site")
    settings = site.hospital.settings
    built = create_task(settings.model_cache, KIND, with_privacy(DRAFT, unit="record")).build(
        tmp_path / "task"
    )
    spec, initial = built.spec, built.adapter_file.read_bytes()
    replace_start(spec, initial, lambda _, each: 2 * each, tmp_path)
    for folder in (tmp_path, built.folder):
        approve(site, folder)
    set_plugin_approval(settings.policy_file, spec.plugin, is_approved=True)
    assert approve(site, tmp_path, exit_code=3) == "outside_initial_adapter"

    # The doctor starts the kind's sandbox inside the site's. Without records, it ends after the check.
    site.run("waive", "default", "--yes")
    checks = _check_in_sandbox(settings, spec)
    assert [each.name for each in (settings.state_folder / RECOMPUTED_FOLDER).glob("*")] == [spec.digest], (
        checks
    )


def test_a_base_model_needs_its_own_consent(tmp_path: Path) -> None:
    world, site = make_world(tmp_path), Site(tmp_path / "site")
    site.run("waive", "default", "--yes")
    for options in ([], ["--accept-weights=initial-adapter"]):
        assert approve(site, world.spec_file.parent, *options, exit_code=3) == "outside_base_model"
    approve_task(site.hospital.settings.policy_file, world.spec.digest, build_grant("default", 5))
    reply = run_request(get_settings(site), world.spec, "train", world.initial_adapter_file.read_bytes())
    assert decode_refusal_rule(reply) is Rule.WEIGHTS
    approve(site, world.spec_file.parent, "--accept-weights=base-model")
    assert site.hospital.read_policy().grants[world.spec.digest].outside_weights == ("base-model",)


def test_the_rest_api_recomputes_and_takes_the_consent(
    table: DraftedTask, site: Site, tmp_path: Path
) -> None:
    other, other_file = replace_start(table.spec, table.initial, lambda _, each: 2 * each, tmp_path)
    rounded, rounded_file = replace_start(table.spec, table.initial, round_differently, tmp_path)
    client = open_client(API, site.home / "hospital.toml")

    def put(spec: TaskSpec, query: str = "", file: bytes | None = None) -> Any:
        store_offered_task(site.hospital.settings.state_folder, spec)
        url = f"/v1/tasks/{spec.digest}/approval?dataset=default{query}"
        return await_result(client, client.put(url, content=file))

    assert put(table.spec)["grant"]
    assert put(rounded)["code"] == put(other, file=other_file)["code"] == "outside_initial_adapter"
    assert put(other, file=table.initial)["code"] == "digest_mismatch"
    assert put(rounded, file=rounded_file)["grant"]
    review = put(other, "&accept_weights=initial-adapter")
    assert review["grant"]["outside_weights"] == ["initial-adapter"]
    assert "outside_weights" in [each["code"] for each in review["warnings"]]
