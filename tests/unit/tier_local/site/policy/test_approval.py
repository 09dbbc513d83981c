"""A site works only on tasks that its hospital approved: the default, the commands and the warnings."""

import json
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner, Result

from collegium.common.cli.exit_codes import ExitCode
from collegium.common.cli.output import CommandError
from collegium.common.system.files import partial_path
from contracts.protocol.terms import MAX_ROUNDS, format_unix_time
from contracts.task import TaskSpec
from contracts.task.data import ModuleData
from contracts.task.privacy import DifferentialPrivacy
from tests.support.local_policies import GRANT, PRIVACY, make_private, policy_fields
from tests.support.replies import decode_failure, decode_refusal_rule
from tests.support.site_requests import build_request
from tests.support.task_specs import task_spec
from tests.support.transport_double import TransportDouble
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.hospital.cli import app
from tier_local.hospital.doctor import hospital_checks
from tier_local.hospital.hospital import Hospital
from tier_local.hospital.maintenance import upgrade
from tier_local.hospital.review import review_task
from tier_local.messages import Meta, decode_heartbeat, encode_request
from tier_local.nvflare.provisioning.hospital import HospitalSettings, render_settings
from tier_local.site.handlers import handle_request
from tier_local.site.permit import SitePolicy
from tier_local.site.policy.approval import (
    MAX_OFFERED_TASKS,
    OFFERED_TASKS_FOLDER,
    list_offered_tasks,
    refuse_task,
    store_offered_task,
)
from tier_local.site.policy.defaults import build_default_policy, write_policy
from tier_local.site.policy.schema import read_policy
from tier_local.site.policy.task_review import describe_task, find_risks

TRAINING = {"steps": 10, "batch_size": 16, "learning_rate": 0.002, "seed": 1}
ADAPTER = {"method": "lora", "rank": 16, "alpha": 32}
DATA = {"kind": "choices", "labels": ["a", "b"], "max_tokens": 96}


def make_spec(tensor: str = "q_proj.lora_A.weight", **parts: Any) -> TaskSpec:
    """Return a spec with ordinary settings, except for `parts`."""
    spec = json.loads(task_spec(adapter=ADAPTER, data=DATA, training=TRAINING).canonical_bytes())
    manifest = {"tensors": [{"name": tensor, "dtype": "F32", "shape": [16, 512]}]}
    return TaskSpec.parse(json.dumps(spec | {"manifest": manifest} | parts).encode())


SPEC, OTHER = make_spec(), make_spec(name="other")


@pytest.fixture
def hospital(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> HospitalSettings:
    (tmp_path / "data").mkdir()
    for name in ("train.jsonl", "heldout.jsonl"):
        lines = [json.dumps({"text": f"note {number}", "label": "a"}) + "\n" for number in range(200)]
        (tmp_path / "data" / name).write_text("".join(lines))
    values = {"name": "hospital-1", "network": "aurora", "ca_fingerprint": "00" * 32, "data_folder": "data"}
    (tmp_path / "hospital.toml").write_text(render_settings(values))
    monkeypatch.setenv("COLLEGIUM_CONFIG", str(tmp_path / "hospital.toml"))
    hospital = HospitalSettings.read(tmp_path / "hospital.toml")
    set_policy(hospital)
    return hospital


def set_policy(hospital: HospitalSettings, tasks: Sequence[str] = (), **changes: object) -> None:
    """Write the default policy with a waiver, and grants for these tasks."""
    own = {"grants": dict.fromkeys(tasks, GRANT), "datasets": {"default": {"privacy_waived": True}}}
    write_policy(hospital.policy_file, build_default_policy(hospital.name) | own | changes)


def send(hospital: HospitalSettings, spec: TaskSpec, **changes: Any) -> Meta:
    site = hospital.site_file().model_copy(update={"progress_file": hospital.data_folder / "progress.json"})
    return handle_request(
        site, encode_request(build_request(spec, **({"type": "precheck"} | changes))), TransportDouble()
    )


def run(*arguments: object, typed: str = "") -> Result:
    return CliRunner().invoke(app, list(map(str, arguments)), input=typed)


def approve(*arguments: object, typed: str = "") -> Result:
    accepted = ("--accept-weights=base-model", "--accept-weights=initial-adapter")
    return run("approve", "--dataset", "default", *accepted, *arguments, typed=typed)


def list_own_causes() -> dict[str, str | None]:
    return {
        row["spec_digest"]: next((each["cause"] for each in row["parts"][0]["waits"]), None)
        for row in json.loads(run("tasks", "--json").stdout)["data"]["items"]
    }


@pytest.mark.parametrize("kind", ["train", "evaluate"])
@pytest.mark.parametrize("preliminary", ["precheck", "dry_run", None])
def test_a_new_site_refuses_every_task_before_it_opens_a_record(
    hospital: HospitalSettings, kind: str, preliminary: str | None
) -> None:
    for file in hospital.data_folder.iterdir():
        file.unlink()
    assert decode_refusal_rule(send(hospital, SPEC, kind=kind, type=preliminary or kind)) is Rule.TASKS
    assert list_own_causes() == {SPEC.digest: "decision"}


def test_an_approval_is_for_one_digest_until_it_is_revoked(hospital: HospitalSettings) -> None:
    send(hospital, SPEC)
    assert approve(SPEC.digest, "--yes").exit_code == 0
    assert decode_failure(send(hospital, SPEC)) is None
    reseeded = make_spec(training=TRAINING | {"seed": 2})
    assert decode_refusal_rule(send(hospital, reseeded)) is Rule.TASKS
    assert list_own_causes() == {SPEC.digest: None, reseeded.digest: "decision"}

    running = SitePolicy(hospital.site_file(), TransportDouble()).admit(build_request(SPEC))
    assert run("refuse", SPEC.digest).exit_code == 0
    with pytest.raises(PolicyRefusalError) as caught:
        running.check()
    assert caught.value.rule is Rule.TASKS
    assert run("refuse", OTHER.digest).exit_code == ExitCode.BAD_INPUT


@pytest.mark.parametrize(
    ("accepted", "code"),
    [
        ([], "outside_base_model"),
        (["initial-adapter"], "outside_base_model"),
        (["base-model"], "outside_initial_adapter"),
    ],
)
def test_yes_accepts_no_outside_weights(hospital: HospitalSettings, accepted: list[str], code: str) -> None:
    send(hospital, SPEC)
    options = [f"--accept-weights={each}" for each in accepted]
    done = run("approve", SPEC.digest, "--dataset=default", "--yes", "--json", *options)
    assert json.loads(done.stdout)["error"]["code"] == code
    assert not read_policy(hospital.policy_file).grants


def test_an_offered_task_needs_no_file(hospital: HospitalSettings) -> None:
    send(hospital, SPEC)
    send(hospital, OTHER)
    assert json.loads(approve("--json", typed="yes\n").stdout)["error"]["code"] == "several_offers"
    assert approve(SPEC.digest, "--yes").exit_code == 0
    assert list_own_causes() == {SPEC.digest: None, OTHER.digest: "decision"}


def test_a_digest_can_be_given_as_sha256sum_prints_it(hospital: HospitalSettings) -> None:
    send(hospital, SPEC)
    assert approve(SPEC.digest[2:], "--yes").exit_code == 0
    assert list_own_causes() == {SPEC.digest: None}
    assert run("refuse", SPEC.digest[2:].upper()).exit_code == 0
    assert read_policy(hospital.policy_file).refusals == (SPEC.digest,)


@pytest.mark.parametrize(
    ("typed", "is_approved"), [("yes\n", True), ("no\n", False), ("\n", False), ("", False)]
)
def test_approve_shows_the_task_and_asks_for_confirmation(
    hospital: HospitalSettings, typed: str, is_approved: bool
) -> None:
    send(hospital, SPEC)
    done = approve(typed=typed)
    assert SPEC.digest in done.stderr
    assert "no_noise" in done.stderr
    assert done.exit_code == (0 if is_approved else ExitCode.REFUSED)
    assert read_policy(hospital.policy_file).approves(SPEC.digest) is is_approved


def test_the_server_cannot_choose_what_a_script_approves(hospital: HospitalSettings, tmp_path: Path) -> None:
    send(hospital, OTHER)
    offers = hospital.state_folder / OFFERED_TASKS_FOLDER
    (offers / f"{SPEC.digest}.json").write_bytes(OTHER.canonical_bytes())
    (file := tmp_path / "task.json").write_bytes(OTHER.canonical_bytes())
    for arguments in ([], [SPEC.digest], [OTHER.digest[:12]], [SPEC.digest, "--spec", file]):
        assert approve("--yes", *arguments).exit_code == ExitCode.BAD_INPUT
    assert read_policy(hospital.policy_file).grants == {}


def test_approving_changes_nothing_else_of_the_policy(hospital: HospitalSettings, tmp_path: Path) -> None:
    set_policy(hospital, tasks=[OTHER.digest], min_records=7)
    hospital.policy_file.chmod(0o640)
    before = read_policy(hospital.policy_file)
    (file := tmp_path / "task.json").write_text(json.dumps(json.loads(SPEC.canonical_bytes()), indent=2))
    for _ in range(2):
        assert approve("--spec", file, "--yes").exit_code == 0
    after = read_policy(hospital.policy_file)
    assert after == before.model_copy(
        update={"grants": before.grants | {SPEC.digest: after.grants[SPEC.digest]}}
    )
    assert hospital.policy_file.stat().st_mode & 0o777 == 0o640
    assert after.digest == before.digest, "the network's approval of the first task still holds"


def test_an_approval_implies_no_existing_data_set_and_grants_only_what_it_shows(
    hospital: HospitalSettings,
) -> None:
    send(hospital, SPEC)
    assert run("approve", SPEC.digest, "--yes").exit_code == ExitCode.REFUSED, "only `default` has a waiver"
    for wrong in ("--use=sell", "--rounds=0", "--days=0", "--days=100000"):
        assert approve(SPEC.digest, "--yes", wrong).exit_code == ExitCode.BAD_INPUT
    assert not read_policy(hospital.policy_file).grants
    shown = approve(SPEC.digest, "--use=statistics", "--rounds=317", typed="yes\n").stderr
    expiry = format_unix_time(read_policy(hospital.policy_file).grants[SPEC.digest].expires_unix_s)
    assert all(each in shown for each in ("default", "317", expiry))
    rules = [
        decode_refusal_rule(send(hospital, SPEC, kind=kind)) for kind in ("train", "evaluate", "statistics")
    ]
    assert rules == [Rule.DATASETS, Rule.DATASETS, None]


@pytest.mark.parametrize(
    ("option", "changes"),
    [
        ("--use=train", {"uses": ("train",)}),
        ("--rounds=2", {"rounds": 2}),
        ("--accept-weights=", {"outside_weights": ()}),
    ],
)
def test_a_later_approval_changes_only_what_it_names(hospital, option, changes):
    weights = ["base-model", "initial-adapter"]
    grant = {
        "uses": ["statistics"],
        "rounds": 7,
        "outside_weights": weights,
        "expires_unix_s": int(time.time()) + 999,
    }
    set_policy(hospital, grants={SPEC.digest: GRANT | grant})
    store_offered_task(hospital.state_folder, SPEC)
    before = read_policy(hospital.policy_file).grants[SPEC.digest]
    assert run("approve", SPEC.digest, option, "--yes").stderr.count("→") == 1
    assert read_policy(hospital.policy_file).grants[SPEC.digest] == before.model_copy(update=changes)


def test_an_expired_approval_is_renewed_but_not_by_narrowing_it(hospital):
    set_policy(hospital, grants={SPEC.digest: GRANT | {"expires_unix_s": 1}})
    store_offered_task(hospital.state_folder, SPEC)
    narrowed = run("approve", SPEC.digest, "--use=statistics", "--yes", "--json")
    assert json.loads(narrowed.stdout)["error"]["code"] == "no_days"
    assert run("approve", SPEC.digest, "--yes").exit_code == 0
    assert list_own_causes() == {SPEC.digest: None}


def test_a_refusal_while_the_command_asks_stands(hospital, monkeypatch):
    send(hospital, SPEC)
    monkeypatch.setattr(
        "tier_local.hospital.operations.tasks.confirm",
        lambda _: refuse_task(hospital.policy_file, SPEC.digest),
    )
    assert json.loads(approve(SPEC.digest, "--json").stdout)["error"]["code"] == "decided_meanwhile"
    assert read_policy(hospital.policy_file).refusals == (SPEC.digest,)


def test_the_command_waives_only_with_its_approval(hospital):
    write_policy(hospital.policy_file, build_default_policy(hospital.name))
    send(hospital, SPEC)
    for typed, is_given in (("no\n", False), ("yes\n", True)):
        approve(SPEC.digest, "--waive", typed=typed)
        policy = read_policy(hospital.policy_file)
        assert (policy.approves(SPEC.digest), policy.get_dataset("default").privacy_waived) == (
            is_given,
            is_given,
        )


def test_a_waiver_without_records_is_listed_and_shown_to_reviewers(hospital):
    run("waive", SPEC.name, "--yes")
    listed = json.loads(run("dataset", "--json").stdout)["data"]["items"]
    assert [(each["name"], each["records"], each["privacy_waived"]) for each in listed][1:] == [
        (SPEC.name, 0, True)
    ]
    assert "waived_dataset" in [each.code for each in review_task(Hospital(Path(), hospital), SPEC).warnings]


def test_an_approval_expires(hospital: HospitalSettings) -> None:
    send(hospital, SPEC)
    approve(SPEC.digest, "--yes", "--days=2")

    def admit_after(days: int) -> None:
        site = SitePolicy(hospital.site_file(), TransportDouble(), lambda: time.time() + days * 86_400)
        site.admit(build_request(SPEC))

    admit_after(1)
    with pytest.raises(PolicyRefusalError) as caught:
        admit_after(2)
    assert caught.value.rule is Rule.EXPIRED
    set_policy(hospital, grants={SPEC.digest: GRANT | {"expires_unix_s": 1}}, share_egress_summary=True)
    assert list_own_causes() == {SPEC.digest: "approval_expired"}
    assert decode_heartbeat(hospital.name, send(hospital, SPEC)).summary is None


def test_a_task_without_noise_runs_only_during_a_waiver(hospital: HospitalSettings, tmp_path: Path) -> None:
    def has_notice() -> bool:
        return any(
            each.name == "waivers" for each in hospital_checks(hospital, tmp_path / "hospital.toml", None)
        )

    write_policy(hospital.policy_file, build_default_policy(hospital.name))
    digest = read_policy(hospital.policy_file).digest
    send(hospital, SPEC)
    assert run("waive", "default", typed="no\n").exit_code == ExitCode.REFUSED
    assert run("waive", "other", "--yes").exit_code == 0
    assert json.loads(approve(SPEC.digest, "--yes", "--json").stdout)["error"]["code"] == "privacy_required"
    assert run("waive", "other", "--revoke").exit_code == 0
    assert not has_notice()

    assert run("waive", "default", typed="yes\n").exit_code == approve(SPEC.digest, "--yes").exit_code == 0
    assert decode_failure(send(hospital, SPEC)) is None
    assert has_notice()
    assert read_policy(hospital.policy_file).digest == digest
    assert run("waive", "default", "--revoke").exit_code == 0
    assert decode_refusal_rule(send(hospital, SPEC)) is Rule.PRIVACY


def test_a_waiver_does_not_cover_files_that_were_replaced_by_hand(hospital: HospitalSettings) -> None:
    set_policy(hospital, tasks=[SPEC.digest])
    run("waive", "default", "--yes")
    assert decode_failure(send(hospital, SPEC)) is None
    with (hospital.data_folder / "train.jsonl").open("a") as file:
        file.write(json.dumps({"text": "a new patient", "label": "a"}) + "\n")
    assert decode_refusal_rule(send(hospital, SPEC)) is Rule.PRIVACY
    run("waive", "default", "--yes")
    assert decode_failure(send(hospital, SPEC)) is None


@pytest.mark.parametrize("privacy", [{"unit": "record"}, {"epsilon": 8.1}, {"delta": 2e-5}])
def test_the_default_policy_refuses_a_weaker_guarantee(
    hospital: HospitalSettings, privacy: dict[str, Any]
) -> None:
    write_policy(hospital.policy_file, build_default_policy(hospital.name))
    strong, weak = (make_private(SPEC, **{"unit": "patient"} | each) for each in ({}, privacy))
    for spec, exit_code in ((strong, 0), (weak, ExitCode.REFUSED)):
        store_offered_task(hospital.state_folder, spec)
        assert approve(spec.digest, "--yes").exit_code == exit_code
    set_policy(hospital, tasks=[weak.digest], datasets={})
    assert decode_refusal_rule(send(hospital, weak)) is Rule.PRIVACY


def test_an_old_policy_permits_nothing_and_is_left_alone(hospital: HospitalSettings, tmp_path: Path) -> None:
    write_policy(hospital.policy_file, policy_fields(tasks=[SPEC.digest]) | {"schema": "collegium.policy/1"})
    before = hospital.policy_file.read_bytes()
    assert decode_refusal_rule(send(hospital, SPEC)) is Rule.POLICY_FILE
    with pytest.raises(CommandError):
        upgrade(tmp_path / "hospital.toml")
    assert hospital.policy_file.read_bytes() == before


def test_an_unapproved_task_gets_no_summary_and_no_download(hospital: HospitalSettings) -> None:
    set_policy(hospital, tasks=[SPEC.digest], share_egress_summary=True, min_records=1000)
    assert decode_heartbeat(hospital.name, send(hospital, SPEC)).summary is not None
    assert decode_heartbeat(hospital.name, send(hospital, OTHER)).summary is None
    set_policy(hospital)
    assert run("fetch-model").exit_code == ExitCode.REFUSED


def test_stored_offered_tasks_are_limited(hospital: HospitalSettings) -> None:
    store_offered_task(hospital.state_folder, SPEC)
    partial_path(hospital.state_folder / OFFERED_TASKS_FOLDER / "killed").touch()
    for seed in range(2 * MAX_OFFERED_TASKS):
        store_offered_task(hospital.state_folder, last := make_spec(training=TRAINING | {"seed": seed}))
    assert len(list((hospital.state_folder / OFFERED_TASKS_FOLDER).iterdir())) == MAX_OFFERED_TASKS
    assert last in list_offered_tasks(hospital.state_folder)


def test_offers_cannot_evict_an_approved_task(hospital: HospitalSettings, tmp_path: Path) -> None:
    (file := tmp_path / "task.json").write_bytes(SPEC.canonical_bytes())
    approve("--spec", file, "--yes")
    for seed in range(2, MAX_OFFERED_TASKS + 4):
        send(hospital, make_spec(training=TRAINING | {"seed": seed}))
    stored = list_offered_tasks(hospital.state_folder)
    assert (SPEC in stored, len(stored)) == (True, MAX_OFFERED_TASKS + 1)


def test_impossible_round_number_is_rejected(hospital: HospitalSettings) -> None:
    set_policy(hospital, tasks=[SPEC.digest])
    meta = encode_request(build_request(SPEC, type="precheck"))
    meta["request"]["job"]["round_number"] = MAX_ROUNDS + 1
    failure = decode_failure(handle_request(hospital.site_file(), meta, TransportDouble()))
    assert failure is not None
    assert failure[0] is ExitCode.BAD_INPUT


@pytest.mark.parametrize(
    ("parts", "codes"),
    [
        ({}, []),
        ({"training": TRAINING | {"steps": 1, "batch_size": 4096}}, ["few_steps"]),
        ({"training": TRAINING | {"steps": 1000, "batch_size": 1}}, ["few_examples"]),
        ({"training": TRAINING | {"max_grad_norm": 1e-9}}, ["extreme_clipping"]),
        ({"training": TRAINING | {"max_grad_norm": 1000}}, ["extreme_clipping"]),
        ({"training": TRAINING | {"learning_rate": 1}}, ["extreme_learning_rate"]),
        ({"training": TRAINING | {"learning_rate": 1e-12}}, ["extreme_learning_rate"]),
        ({"training": TRAINING | {"schedule": {"warmup_steps": 100_000}}}, ["extreme_learning_rate"]),
        ({"training": TRAINING | {"steps": 1000, "weight_decay": 1}}, ["extreme_weight_decay"]),
        ({"training": TRAINING | {"adam_epsilon": 0.1}}, ["large_adam_epsilon"]),
        ({"training": TRAINING | {"trainer": "other"}, "plugin": "0x" + "11" * 32}, ["custom_trainer"]),
        ({"training": TRAINING | {"workflow": "cyclic"}}, ["peer_sees_update"]),
        ({"adapter": ADAPTER | {"rank": 512, "alpha": 512}}, ["extreme_rank"]),
        ({"adapter": ADAPTER | {"alpha": 1e-30}}, ["extreme_alpha"]),
        ({"adapter": ADAPTER | {"layers_to_transform": [0]}}, ["input_blocks_only"]),
        ({"tensor": "embed_tokens.lora_embedding_A"}, ["vocabulary_layers"]),
        ({"adapter": {"method": "full"}}, ["full_fine_tuning"]),
        ({"adapter": {"method": "ia3"}}, []),
        ({"adapter": {"method": "prompt_tuning", "num_virtual_tokens": 512}}, ["many_virtual_tokens"]),
        ({"data": DATA | {"max_tokens": 4}}, ["short_records"]),
        ({"data": DATA | {"max_vote_examples": 10}}, ["small_votes"]),
        ({"data": {"kind": "chat", "max_tokens": 96}}, ["free_text"]),
    ],
)
def test_settings_that_expose_records_get_a_warning(
    hospital: HospitalSettings, parts: dict[str, Any], codes: list[str]
) -> None:
    spec = make_spec(**parts)
    risks = find_risks(spec, read_policy(hospital.policy_file))
    assert [risk.code for risk in risks] == [*codes, "no_noise"]
    assert describe_task(spec)


def test_a_private_task_warns_that_epsilon_trusts_a_plugins_kind(hospital: HospitalSettings) -> None:
    private = SPEC.model_copy(update={"privacy": DifferentialPrivacy.model_validate(PRIVACY)})
    plugin = private.model_copy(update={"data": ModuleData(kind="other", target="label")})
    policy = read_policy(hospital.policy_file)
    codes = [{risk.code for risk in find_risks(each, policy)} for each in (private, plugin)]
    assert codes[1] - codes[0] == {"custom_kind"}


def test_a_specs_text_cannot_control_or_flood_the_terminal(hospital: HospitalSettings) -> None:
    hostile = "\x1b[2J\r\nDigest: 0x00\u202e\x9b"
    labels = [f"{number}{hostile}" + "x" * 150 for number in range(1000)]
    data = DATA | {"labels": labels, "system": hostile * 400, "prompt": hostile + "{text}"}
    spec = make_spec(data=data, purpose="\u202e\x9b2J")
    lines = review_task(Hospital(Path(), hospital), spec).describe_fully().split("\n")
    assert all(line.isprintable() for line in lines)
    assert sum(line.strip().startswith("Digest") for line in lines) == 1
    assert sum(map(len, lines)) < 6000
