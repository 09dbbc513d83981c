"""Validation of a plugin's wheel, and of the spec's fields that refer to one."""

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.errors import InvalidPluginError, InvalidTaskSpecError
from contracts.task.plugin import MAX_PLUGIN_BYTES, PluginWheel, TrainerEntry
from tests.support.plugins import make_wheel
from tests.support.task_specs import task_spec

LOCK, HASH = "own-1.dist-info/requirements.lock", "--hash=sha256:" + "ab" * 32


def test_a_wheel_is_named_by_its_hash_and_provides_its_entry_points() -> None:
    wheel = PluginWheel.parse(data := make_wheel())
    assert (wheel.digest, wheel.trainers) == (
        sha256_digest(data),
        {"own": TrainerEntry("function", "own_code:train")},
    )
    wheel.require("chat", "own")
    for kind, trainer in (("own", "builtin"), ("chat", "other")):
        with pytest.raises(InvalidPluginError):
            wheel.require(kind, trainer)


@pytest.mark.parametrize(
    "options",
    [
        *(
            {"files": {name: ""}}
            for name in ("../up.py", "/etc/x", "a/../b.py", "a\x1b.py", "a.pyc", "a.pth", "a.so")
        ),
        {"files": {"own_code.py/inside": ""}},
        {"files": {"__pycache__/hidden.py": ""}},
        {"files": {"bomb.py": " " * MAX_PLUGIN_BYTES}},
        {"files": {"other-1.dist-info/entry_points.txt": ""}},
        {"files": {"own-1.dist-info/entry_points.txt": "[collegium.kinds]\nchat = own_code:Kind"}},
        *(
            {"requires": [each], "files": {LOCK: ""}}
            for each in (
                *("evil @ https://example.org/evil.whl", "--index-url=https://example.org"),
                *("numpy===/../../code", "a.tar.gz", "a; python_version ~= 'a'"),
            )
        ),
        {"requires": ["unlocked==1"]},
        *(
            {"files": {LOCK: each}}
            for each in (
                *("a==1", f"a>=1 {HASH}", f"a==1.* {HASH}", f"a==1.zip {HASH}", f"collegium==1 {HASH}"),
                *(
                    f"a==1 {HASH} --no-binary=a",
                    "--index-url=https://example.org",
                    f"a==1 {HASH}\na==2 {HASH}",
                ),
            )
        ),
        *({"code": each} for each in ("# coding: utf-7\n# +AAo-print()", "#\rprint()", "# \u202e")),
        {"target": "os:system"},
        {"target": "own_code"},
        {"group": "collegium.trainer"},
        {"group": "console_scripts"},
    ],
    ids=lambda options: ascii(options)[:50],
)
def test_a_wheel_that_could_mislead_its_reviewer_is_refused(options: dict[str, Any]) -> None:
    with pytest.raises(InvalidPluginError):
        PluginWheel.parse(make_wheel(**options))


@given(st.integers(0, len(make_wheel()) - 1), st.integers(0, 255))
def test_a_damaged_wheel_raises_no_other_error(position: int, value: int) -> None:
    data = bytearray(make_wheel())
    data[position] = value
    with suppress(InvalidPluginError):
        PluginWheel.parse(bytes(data))


@pytest.mark.parametrize(
    ("plugin", "training"),
    [
        (None, {"trainer": "own"}),
        (ZERO_DIGEST, {}),
        (None, {"trainer_args": ["--lr=1"]}),
        (ZERO_DIGEST, {"trainer": "own", "trainer_args": ["{record}"]}),
        (None, {"workflow": "swarm", "gradient_averaging": True}),
    ],
)
def test_contradictory_training_settings_are_refused(plugin: str | None, training: dict[str, Any]) -> None:
    with pytest.raises(InvalidTaskSpecError):
        task_spec(
            plugin=plugin, training={"steps": 1, "batch_size": 1, "learning_rate": 0.1, "seed": 1} | training
        )
