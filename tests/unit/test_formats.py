"""Formats change only with their versions, and other versions are explained or migrated."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from flwr.app import ConfigRecord, RecordDict
from pydantic import BaseModel, Field, create_model

import collegium
from collegium.common.system.settings_file import (
    MIGRATIONS,
    InvalidSettingsError,
    read_settings,
    upgrade_settings,
)
from contracts import versions
from contracts.errors import ProtocolError
from contracts.task import TaskSpec
from tests.formats.schemas import FINGERPRINTS_FILE, MODELS, STATES, compute_fingerprint, compute_fingerprints
from tests.support.task_specs import task_spec
from tier_global.errors import MalformedMessageError
from tier_global.flower.wire import decode_request
from tier_local.site.policy.defaults import build_default_policy
from tier_local.site.policy.schema import parse_policy

REMEDY = "see 'Change a format' in docs/contributing/common-changes.md"


def test_no_schema_changes_without_its_version() -> None:
    assert set(MODELS) == {each for each in vars(versions).values() if isinstance(each, versions.Format)}
    current = compute_fingerprints()
    assert json.loads((STATES / collegium.__version__ / FINGERPRINTS_FILE).read_text()) == current, REMEDY
    for file in STATES.glob(f"*/{FINGERPRINTS_FILE}"):
        released = json.loads(file.read_text())
        assert not [tag for tag in released.keys() & current.keys() if released[tag] != current[tag]], REMEDY


def test_fingerprint_sees_nested_fields_but_no_documentation() -> None:
    def hash_nested(name: str, **fields: Any) -> str:
        return compute_fingerprint(create_model("Outer", inner=(create_model(name, **fields), ...)))

    plain = hash_nested("A", title=(int, 1))
    assert hash_nested("B", title=(int, Field(1, description="A number."))) == plain
    for other in ({}, {"title": (int, 2)}, {"title": (float, 1)}, {"title": (int, Field(1, ge=0))}):
        assert hash_nested("A", **other) != plain


@pytest.mark.parametrize(
    ("version", "code"), [("1", "older_format"), ("99", "newer_format"), ("x", "unknown_format")]
)
def test_another_format_is_reported_before_its_unknown_fields(version: str, code: str) -> None:
    for name, fields, parse in (
        ("task", json.loads(task_spec().canonical_bytes()), lambda text: TaskSpec.parse(text.encode())),
        ("policy", build_default_policy("north"), parse_policy),
    ):
        with pytest.raises(ProtocolError) as raised:
            parse(json.dumps({"added": 1} | fields | {"schema": f"collegium.{name}/{version}"}))
        assert raised.value.code == code


def test_request_of_another_format_names_the_hubs_version() -> None:
    request = json.dumps({"stage": "new", "hub_version": "9.0.0+node.99"})
    with pytest.raises(MalformedMessageError, match=r"9\.0\.0\+node\.99"):
        decode_request(RecordDict({"message": ConfigRecord({"json": request})}))


@pytest.mark.parametrize("head", ["", 'schema = "collegium.node-settings/1"\n'])
def test_older_settings_are_refused_until_they_are_migrated(
    head: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Settings(BaseModel):
        timeout_s: int

    second, third = (replace(versions.NODE_SETTINGS, version=each) for each in (2, 3))
    monkeypatch.setitem(MIGRATIONS, second, lambda toml: toml.add("timeout_s", toml.pop("minutes")))
    monkeypatch.setitem(MIGRATIONS, third, lambda toml: toml.update(timeout_s=60 * toml["timeout_s"]))
    (file := tmp_path / "node.toml").write_text(old := f"{head}# Ours.\nminutes = 2\n[network]\nname = 'a'\n")
    with pytest.raises(InvalidSettingsError) as raised:
        read_settings(Settings, file, third)
    assert raised.value.code == "older_format"
    for _ in range(2):
        upgrade_settings(file, third)
        assert read_settings(Settings, file, third).timeout_s == 120
    assert "# Ours." in file.read_text()
    assert (tmp_path / "node.toml.old").read_text() == old


def test_settings_that_only_lack_newer_options_need_no_upgrade(tmp_path: Path) -> None:
    class Settings(BaseModel):
        minutes: int

    (file := tmp_path / "node.toml").write_text('schema = "collegium.node-settings/1"\nminutes = 2\n')
    assert read_settings(Settings, file, replace(versions.NODE_SETTINGS, version=2)).minutes == 2
