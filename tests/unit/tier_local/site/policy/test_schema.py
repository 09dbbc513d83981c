"""Tests for a hospital's policy file: parsing, file permissions, rules and permitted hours."""

import json
import os
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from collegium.common.cli.exit_codes import ExitCode
from contracts.job import JobKind
from tests.support.local_policies import PRIVACY_LIMITS, make_private, make_spec, policy_fields
from tests.support.paths import REPOSITORY
from tier_local.common.errors import PolicyRefusalError
from tier_local.common.rules import Rule
from tier_local.site.policy.approval import DEFAULT_USES
from tier_local.site.policy.schema import (
    MAX_POLICY_BYTES,
    AllowedHours,
    Dataset,
    Policy,
    find_privacy_refusal,
    find_refusals,
    parse_policy,
    read_policy,
    require_not_paused,
)

DOCUMENT = REPOSITORY / "docs/reference/hospital-policy.md"
SPEC = make_spec()
OTHER_DIGEST = "0x" + "ee" * 32
MONDAY_NOON = datetime(2026, 6, 1, 12, tzinfo=UTC).timestamp()


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return write(tmp_path / "policy.json", policy_fields())


def write(file: Path, fields: dict[str, Any] | str) -> Path:
    file.write_text(fields if isinstance(fields, str) else json.dumps(fields))
    file.chmod(0o600)
    return file


def policy_error(file: Path) -> str:
    """Return the reason why the policy cannot be used."""
    with pytest.raises(PolicyRefusalError) as caught:
        read_policy(file)
    assert caught.value.rule is Rule.POLICY_FILE
    assert caught.value.exit_code is ExitCode.REFUSED
    assert str(file) not in str(caught.value), "what leaves names no path"
    return caught.value.detail


def make_policy(tmp_path: Path, **changes: Any) -> Policy:
    return read_policy(write(tmp_path / "policy.json", policy_fields(**{"tasks": [SPEC.digest]} | changes)))


def violated_rules(policy: Policy, use: JobKind = "train") -> list[Rule]:
    return [refusal.rule for refusal in find_refusals(policy, SPEC, use, MONDAY_NOON)]


# Reading


def test_documented_example_is_valid(tmp_path: Path) -> None:
    (example,) = re.findall(r"```json\n(.*?)```", DOCUMENT.read_text(), re.DOTALL)
    policy = read_policy(write(tmp_path / "policy.json", example))
    assert policy.model_dump(mode="json", by_alias=True) == json.loads(example)


def test_digest_depends_on_content_not_formatting(tmp_path: Path) -> None:
    fields = policy_fields()
    one = read_policy(write(tmp_path / "one.json", json.dumps(fields)))
    other = read_policy(write(tmp_path / "other.json", json.dumps(dict(reversed(fields.items())), indent=4)))
    assert one.digest == other.digest
    assert make_policy(tmp_path, min_records=2).digest != one.digest
    assert make_policy(tmp_path, tasks=[], datasets={}).digest == one.digest


def test_a_policy_of_format_2_keeps_the_digest_that_its_release_logged() -> None:
    home = REPOSITORY / "tests/formats/states/0.2.0/hospital"
    logged = json.loads((home / "state/egress.jsonl").read_text().splitlines()[-1])["entry"]
    assert parse_policy((home / "policy/policy.json").read_text()).digest == logged["policy_digest"]


@pytest.mark.parametrize("name", sorted(policy_fields()))
def test_a_missing_field_permits_nothing(tmp_path: Path, name: str) -> None:
    fields = policy_fields()
    del fields[name]
    assert name in policy_error(write(tmp_path / "policy.json", fields))


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"unheard_of": True}, "unheard_of"),
        ({"schema": "collegium.policy/4"}, "schema"),
        ({"min_records": 0}, "min_records"),
        ({"min_records": True}, "min_records"),
        ({"min_records": 1.5}, "min_records"),
        ({"min_records": "5"}, "min_records"),
        ({"min_records": 10**4000}, "min_records"),
        ({"base_models": []}, "base_models"),
        ({"precisions": ["float8"]}, "precisions"),
        ({"trainers": []}, "trainers"),
        ({"max_completion_tokens": 0}, "max_completion_tokens"),
        ({"tasks": ["0x00"]}, "grants"),
        ({"grants": "any"}, "grants"),
        ({"grant": {"dataset": "../state"}}, "dataset"),
        ({"grant": {"uses": ["sell"]}}, "uses"),
        ({"grant": {"rounds": None}}, "rounds"),
        ({"grant": {"expires_unix_s": None}}, "expires_unix_s"),
        ({"share_error_messages": "no"}, "share_error_messages"),
        ({"share_error_messages": 0}, "share_error_messages"),
        ({"datasets": {"stays": {"privacy_waived": "no"}}}, "privacy_waived"),
        ({"hours": {"time_zone": "Mars/Olympus", "windows": []}}, "time_zone"),
        ({"hours": {"time_zone": "../../etc/passwd", "windows": []}}, "time_zone"),
        ({"hours": {"time_zone": "UTC", "windows": []}}, "windows"),
        ({"resources": {"max_memory_bytes": 1, "gpu_memory_fraction": None}}, "max_memory_bytes"),
        ({"resources": {"max_memory_bytes": None, "gpu_memory_fraction": 1.1}}, "gpu_memory_fraction"),
    ],
)
def test_schema_violation_permits_nothing(tmp_path: Path, changes: dict[str, Any], field: str) -> None:
    assert field in policy_error(write(tmp_path / "policy.json", policy_fields(**changes)))


@pytest.mark.parametrize("number", ["NaN", "Infinity", "-Infinity", "1e400", "0", "-1", "1" + "0" * 5000])
def test_invalid_numbers_in_privacy_settings_are_rejected(tmp_path: Path, number: str) -> None:
    for name in PRIVACY_LIMITS:
        text = json.dumps(policy_fields(privacy=PRIVACY_LIMITS | {name: "NUMBER"}))
        policy_error(write(tmp_path / "policy.json", text.replace('"NUMBER"', number)))


@pytest.mark.parametrize(
    "text", ["", "null", "[]", "{", '"any"', "[" * 100_000, "\ufeff{}", '{"schema": "\\ud800"}']
)
def test_non_object_json_permits_nothing(tmp_path: Path, text: str) -> None:
    policy_error(write(tmp_path / "policy.json", text))


def test_undecodable_bytes_permit_nothing(file: Path) -> None:
    file.write_bytes(b"\xff\xfe\x00")
    policy_error(file)


def test_a_field_that_appears_twice_permits_nothing(file: Path) -> None:
    file.write_text(file.read_text().replace('"min_records": 1', '"min_records": 9, "min_records": 1'))
    assert "twice" in policy_error(file)


def test_policy_size_is_limited(file: Path) -> None:
    file.write_text(file.read_text() + " " * MAX_POLICY_BYTES)
    assert str(MAX_POLICY_BYTES) in policy_error(file)


def test_missing_policy_permits_nothing(tmp_path: Path) -> None:
    policy_error(tmp_path / "policy.json")
    policy_error(tmp_path / "no folder" / "policy.json")


def test_symlink_permits_nothing(tmp_path: Path, file: Path) -> None:
    link = tmp_path / "link.json"
    link.symlink_to(file)
    policy_error(link)


def test_a_pipe_or_folder_permits_nothing(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe", mode=0o600)
    assert "regular file" in policy_error(tmp_path / "pipe")
    (tmp_path / "folder").mkdir(mode=0o700)
    policy_error(tmp_path / "folder")


@pytest.mark.parametrize("mode", [0o620, 0o602, 0o666])
def test_a_file_that_others_can_write_permits_nothing(file: Path, mode: int) -> None:
    file.chmod(mode)
    assert "others can write" in policy_error(file)


def test_a_folder_that_others_can_write_permits_nothing(tmp_path: Path, file: Path) -> None:
    tmp_path.chmod(0o777)
    try:
        assert re.search("the folder.*chmod go-w", policy_error(file))
    finally:
        tmp_path.chmod(0o700)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_another_users_file_permits_nothing(file: Path) -> None:
    os.chown(file, 12345, -1)
    assert "another user" in policy_error(file)


# A pause


def test_a_pause_is_checked_every_time(tmp_path: Path, file: Path) -> None:
    require_not_paused(file)
    (tmp_path / "STOP").touch()
    with pytest.raises(PolicyRefusalError) as caught:
        require_not_paused(file)
    assert caught.value.rule is Rule.PAUSED
    (tmp_path / "STOP").unlink()
    require_not_paused(file)


def test_a_dangling_link_is_a_pause_too(tmp_path: Path, file: Path) -> None:
    (tmp_path / "STOP").symlink_to(tmp_path / "nothing")
    with pytest.raises(PolicyRefusalError):
        require_not_paused(file)


@pytest.mark.parametrize(
    ("feature", "keys"),
    [
        ({"workflows": ["swarm"]}, {2: "b", 3: "c"}),
        ({"workflows": ["swarm"]}, {1: "a", 2: "b", 3: "b"}),
        ({"secure_aggregation": {"min_sites": 3}}, {2: "b", 3: "c", 4: "d"}),
        ({"secure_aggregation": {"min_sites": 3}}, {1: "a", 2: "b", 3: "b"}),
        ({"secure_aggregation": {"min_sites": 3}}, {1: "a", 2: "b"}),
    ],
)
def test_peers_must_include_the_site_and_enough_distinct_keys(
    file: Path, feature: dict[str, Any], keys: dict[int, str]
) -> None:
    peers = {f"hospital-{number}": digit * 64 for number, digit in keys.items()}
    assert "peers: " in policy_error(write(file, policy_fields(peers=peers, **feature)))


# Rules


def test_an_open_policy_refuses_nothing(tmp_path: Path) -> None:
    assert violated_rules(make_policy(tmp_path)) == []


def test_each_rule_refuses_by_itself(tmp_path: Path) -> None:
    work = policy_fields()["work"] | {"max_steps_per_round": 9}
    for changes, rule in [
        ({"tasks": [OTHER_DIGEST]}, Rule.TASKS),
        ({"base_models": [OTHER_DIGEST]}, Rule.BASE_MODELS),
        ({"precisions": ["float16", "nf4"]}, Rule.PRECISIONS),
        ({"trainers": ["trl"]}, Rule.TRAINERS),
        ({"grant": {"uses": ["statistics"]}}, Rule.DATASETS),
        ({"grant": {"expires_unix_s": int(MONDAY_NOON)}}, Rule.EXPIRED),
        ({"grant": {"dataset": "undeclared"}}, Rule.PRIVACY),
        ({"work": work}, Rule.STEPS_PER_ROUND),
        ({"hours": night()}, Rule.HOURS),
    ]:
        assert violated_rules(make_policy(tmp_path, **changes)) == [rule]


def test_a_refusal_suggests_one_row_per_person_only_if_that_is_enough(tmp_path: Path) -> None:
    policy = read_policy(write(tmp_path / "policy.json", policy_fields(privacy=PRIVACY_LIMITS)))
    specs = (make_private(SPEC), make_private(SPEC, epsilon=9), SPEC)
    refusals = [find_privacy_refusal(policy.privacy, "stays", Dataset(), spec) for spec in specs]
    assert ["--one-row-per-person" in each.detail for each in refusals] == [True, False, False]


def test_listed_values_are_permitted(tmp_path: Path) -> None:
    policy = make_policy(tmp_path, tasks=[OTHER_DIGEST, SPEC.digest], base_models=[SPEC.base_model.digest])
    assert violated_rules(policy) == []


def test_an_evaluation_needs_no_trainer(tmp_path: Path) -> None:
    assert violated_rules(make_policy(tmp_path, trainers=["trl"]), use="evaluate") == []


@pytest.mark.parametrize("granted", DEFAULT_USES)
def test_a_use_permits_no_other(tmp_path: Path, granted: str) -> None:
    policy = make_policy(tmp_path, grant={"uses": [granted]})
    found = {use: violated_rules(policy, use=use) for use in DEFAULT_USES}
    assert found == {use: [] if use == granted else [Rule.DATASETS] for use in DEFAULT_USES}


@pytest.mark.parametrize(
    ("uses", "validates"), [(["train", "statistics"], True), (["statistics"], False), (["train"], False)]
)
def test_an_earlier_grant_keeps_validation_unless_it_may_be_for_counts(
    uses: list[str], validates: bool
) -> None:
    fields = policy_fields(grant={"uses": uses}) | {"schema": "collegium.policy/2"}
    (grant,) = parse_policy(json.dumps(fields)).grants.values()
    assert grant.uses == (*uses, *["validate"] * validates)


# Hours


def night(zone: str = "Europe/Berlin") -> dict[str, Any]:
    return {"time_zone": zone, "windows": [{"days": ["monday"], "start": "20:00", "end": "06:00"}]}


def permitted(hours: dict[str, Any], *moment: int) -> bool:
    here = AllowedHours.model_validate_json(json.dumps(hours))
    return here.contains(datetime(*moment, tzinfo=UTC).timestamp())  # type: ignore[arg-type, misc]


@pytest.mark.parametrize(
    ("moment", "open_"),
    [
        ((2026, 6, 1, 17, 59), False),  # Monday 19:59 in Berlin, in summer
        ((2026, 6, 1, 18, 0), True),
        ((2026, 6, 2, 3, 59), True),
        ((2026, 6, 2, 4, 0), False),
        ((2026, 6, 2, 18, 0), False),  # Tuesday's evening
        ((2026, 1, 5, 18, 30), False),  # 19:30 in winter
        ((2026, 1, 5, 19, 0), True),
        ((2025, 12, 29, 23, 30), True),  # from Monday into the last Tuesday of a year
    ],
)
def test_overnight_window_belongs_to_its_start_day(moment: tuple[int, ...], open_: bool) -> None:
    assert permitted(night(), *moment) is open_


def test_equal_start_and_end_mean_a_whole_day() -> None:
    day = {"time_zone": "UTC", "windows": [{"days": ["sunday"], "start": "00:00", "end": "00:00"}]}
    assert [permitted(day, 2026, 6, 6, 23, 59), permitted(day, 2026, 6, 7, 0, 0)] == [False, True]
    assert [permitted(day, 2026, 6, 7, 23, 59), permitted(day, 2026, 6, 8, 0, 0)] == [True, False]


def test_daylight_saving_transitions() -> None:
    hours = {
        "time_zone": "Europe/Berlin",
        "windows": [{"days": ["sunday"], "start": "02:00", "end": "03:00"}],
    }
    # On 2026-03-29 the clock goes from 02:00 to 03:00; on 2026-10-25 it shows 02:30 twice.
    assert [permitted(hours, 2026, 3, 29, 0, 59), permitted(hours, 2026, 3, 29, 1, 0)] == [False, False]
    assert [permitted(hours, 2026, 10, 25, 0, 30), permitted(hours, 2026, 10, 25, 1, 30)] == [True, True]
