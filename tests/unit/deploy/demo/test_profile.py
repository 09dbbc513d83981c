"""The demo's check of the free memory."""

import pytest

from collegium.common.cli.output import CommandError
from deploy.demo.profile import DEMO, DEMO_PARAMETERS


@pytest.mark.parametrize(("free_bytes", "parameters"), [(7.4e9, DEMO_PARAMETERS), (8e9, 1_000_000_000)])
def test_too_little_memory_is_refused(
    monkeypatch: pytest.MonkeyPatch, free_bytes: float, parameters: int
) -> None:
    monkeypatch.setattr("tier_local.site.policy.resources.measure_free_bytes", lambda: 7.5e9)
    DEMO.require_memory()
    monkeypatch.setattr("tier_local.site.policy.resources.measure_free_bytes", lambda: free_bytes)
    with pytest.raises(CommandError) as raised:
        DEMO.require_memory(parameters)
    assert raised.value.code == "not_enough_memory"
