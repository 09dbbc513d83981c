"""Hub maintenance: credential renewal, expiry warnings and preconditions for a round.

The SuperLink is a fake here. ``tests/integration/tier_global/test_flower.py`` uses a real one, and
``tests/deploy`` covers the whole hub.
"""

from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from collegium.common.cli.output import CommandError
from contracts.digests import sha256_digest
from contracts.protocol.governance_actions import Dismiss
from contracts.protocol.terms import DAY_S
from deploy.hub import expiry_checks, init
from deploy.hub import maintenance as service
from deploy.hub.certificates import ensure_ca
from deploy.hub.maintenance import Maintenance
from deploy.hub.superlink_client import RegisteredKey, SuperLinkNodes
from orchestrator.common.clock import SystemClock
from orchestrator.identity.tokens import TokenService
from orchestrator.rounds.flower.ports import FlowerError
from orchestrator.settings import Settings
from orchestrator.worker.waits import WaitTracker
from tests.bench.gas import measure_default_round
from tests.integration.orchestrator.governance.test_enrolment import ACCOUNT, FLOWER_KEY, invite, statement
from tests.support.databases import all_rows
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_rig import NETWORKS

RELAYER = "0x" + "c0" * 20


@dataclass
class MaintenanceRig:
    """A fake SuperLink and relayer account, and a worker that checks them."""

    rig: Rig
    settings: Settings
    online: set[str] | None = field(default_factory=lambda: {each.address for each in NETWORKS})
    """The nodes that are online; None if the SuperLink is unreachable."""
    keys: list[tuple[str, str]] = field(default_factory=list)
    rounds_of_gas: int = 1000
    upkeep: Maintenance = field(init=False)

    def nodes(self, _home: Path) -> SuperLinkNodes:
        if self.online is None:
            raise FlowerError("the SuperLink is down")
        keys = {key: RegisteredKey(id=place, node=node) for place, (node, key) in enumerate(self.keys)}
        return SuperLinkNodes(keys=keys, online=self.online)

    def request_int(self, _method: str, *_: object) -> int:
        """Return the relayer's balance, as the chain would."""
        return 7 * expiry_checks.ROUND_GAS * self.rounds_of_gas

    def run_due_checks(self) -> list[str]:
        """Run all checks and return what /readyz reports."""
        rig = self.rig
        chain: Any = self
        self.upkeep = upkeep = Maintenance(
            self.settings, rig.database, rig.clock, rig.artifacts, chain, RELAYER
        )
        rig.worker.reconciler = replace(rig.worker.reconciler, can_run_round=upkeep.may_request)
        rig.worker.waits = WaitTracker(rig.database, rig.clock, 300, upkeep.get_readiness)
        upkeep.run_due_checks()
        reported = rig.anonymous.get("/readyz").json()
        return [each for each in reported["not_ready"] if "worker" not in each] + reported["warnings"]


@pytest.fixture
def maintenance_rig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[MaintenanceRig]:
    (tmp_path / "artifacts").mkdir()
    settings = Settings(
        flower_home=tmp_path,
        coordinator_token_file=tmp_path / "token",
        artifact_folder=tmp_path / "artifacts",
        artifact_limit_bytes=1000,
    )
    maintenance_rig = MaintenanceRig(Rig(tmp_path), settings)
    monkeypatch.setattr(expiry_checks, "gas_price_wei", lambda _chain: 7)
    monkeypatch.setattr(expiry_checks, "estimate_round_gas", lambda _chain: expiry_checks.ROUND_GAS)
    monkeypatch.setattr(service, "fetch_superlink_nodes", maintenance_rig.nodes)
    monkeypatch.setattr(service, "register_node", lambda _home, *key: maintenance_rig.keys.append(key))
    monkeypatch.setattr(service, "unregister_node", lambda _home, place: maintenance_rig.keys.pop(place))
    yield maintenance_rig
    maintenance_rig.rig.close()


def test_coordinator_token_is_renewed_and_the_one_in_use_stays_valid(
    maintenance_rig: MaintenanceRig, tmp_path: Path
) -> None:
    rig, file, seen = maintenance_rig.rig, tmp_path / "token", []
    for days in (0, 44, 2):
        rig.clock.unix_s += days * DAY_S
        maintenance_rig.run_due_checks()
        seen.append(file.read_text().strip())
    assert seen[0] == seen[1] != seen[2]
    for token in seen:
        assert (
            getattr(TokenService(rig.database, rig.clock).authenticate(token), "role", None) == "coordinator"
        )
        assert token not in repr(all_rows(rig.database_url))
    assert file.stat().st_mode & 0o777 == 0o640


def test_round_waits_for_coordinator_gas_and_nodes_and_reports_which(
    maintenance_rig: MaintenanceRig, tmp_path: Path
) -> None:
    rig, everybody, sound = maintenance_rig.rig, maintenance_rig.online, maintenance_rig.settings
    maintenance_rig.online = None
    maintenance_rig.run_due_checks()
    rig.start_task()

    def waits_for(fragment: str | None, *causes: str) -> None:
        warnings = maintenance_rig.run_due_checks()
        assert [fragment in each for each in warnings] == [True] if fragment else not warnings
        for _ in range(3):
            rig.clock.unix_s += 10
            rig.worker.reconciler.run_once()
            rig.step()
        assert rig.get("/v1/tasks/1/rounds")["items"] == []
        probes = [rig.anonymous.get(path).status_code for path in ("/healthz", "/readyz")]
        assert probes == [200, 503 if fragment else 200]
        waits = rig.get("/v1/tasks/1/lifecycle")["waits"]
        assert [f"{each['name'] or each['party']} {each['cause']}" for each in waits] == list(causes)

    waits_for("SuperLink", "hub no_coordinator")
    maintenance_rig.online = {NETWORKS[0].address, RELAYER}
    absent = sorted(NETWORKS[1:], key=lambda each: each.address)
    waits_for(None, *(f"{each.name} not_connected" for each in absent))
    maintenance_rig.online, maintenance_rig.rounds_of_gas = everybody, 0
    waits_for(f"pay {RELAYER}", "hub no_gas")
    maintenance_rig.rounds_of_gas = 1000
    maintenance_rig.settings = sound.model_copy(
        update={"coordinator_token_file": tmp_path / "gone" / "token"}
    )
    waits_for("coordinator's token", "hub no_coordinator")
    maintenance_rig.settings = sound
    assert maintenance_rig.run_due_checks() == []
    rig.worker.reconciler.run_once()
    rig.step_until(lambda: rig.get("/v1/tasks/1/rounds")["items"])


def test_missing_approvals_are_a_decision_and_not_a_hub_problem(
    maintenance_rig: MaintenanceRig,
) -> None:
    rig = maintenance_rig.rig
    rig.admit_networks()
    rig.execute_create_task()
    rig.step_until(lambda: rig.get("/v1/tasks")["items"])
    assert maintenance_rig.run_due_checks() == []
    found = rig.get("/v1/overview")
    assert found["decisions"] == [], "the networks decide, not the admin"
    assert "maintenance" not in [each["cause"] for each in found["problems"]]


def test_expiry_is_announced_weeks_ahead(
    maintenance_rig: MaintenanceRig, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    rig, now_unix_s = maintenance_rig.rig, SystemClock().now_unix_s()
    ensure_ca(ca_file := tmp_path / "ca.pem")
    rig.artifacts.put(sha256_digest(bytes(600)), [bytes(600)])
    maintenance_rig.settings = maintenance_rig.settings.model_copy(
        update={"ca_file": ca_file, "artifact_quota_bytes": 2000}
    )
    rig.clock.unix_s, maintenance_rig.rounds_of_gas = now_unix_s, 29
    disk, gas = maintenance_rig.run_due_checks()
    assert "artifact_quota_bytes" in disk
    assert "29 rounds" in gas

    rig.clock.unix_s, maintenance_rig.rounds_of_gas = now_unix_s + (3650 - 29 - 61) * DAY_S, 30
    token = TokenService(rig.database, rig.clock).issue("auditor", "lasts 90 days")
    assert maintenance_rig.run_due_checks() == []
    rig.clock.unix_s += 61 * DAY_S
    certificate, tokens = maintenance_rig.run_due_checks()
    assert "CA" in certificate
    assert "rotate_token" in tokens
    assert caplog.messages.count(certificate) == 1
    metrics = rig.anonymous.get("/metrics", headers={"Authorization": f"Bearer {token}"}).text
    assert 'collegium_warning{subject="certificates"} 1' in metrics
    assert 'collegium_warning{subject="gas"} 0' in metrics


def test_round_gas_is_not_underestimated() -> None:
    assert sum(measure_default_round(16)) <= expiry_checks.ROUND_GAS


def test_a_flower_key_is_registered_once_when_the_council_has_admitted_its_node(
    maintenance_rig: MaintenanceRig, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    rig = maintenance_rig.rig
    rig.post("/v1/enrolments", statement(invite(rig)))
    rig.index_council()
    action = rig.post("/v1/enrolments/1/approval", {})["action"]
    maintenance_rig.run_due_checks()
    assert maintenance_rig.keys == []
    rig.sign_action(rig.get(f"/v1/governance-actions/{action}"))
    rig.step_until(lambda: rig.get("/v1/nodes")["items"])

    def refuse(*_: object) -> None:
        raise FlowerError("no key")

    with monkeypatch.context() as patch:
        patch.setattr(service, "register_node", refuse)
        patch.setattr(service, "_IDLE_INTERVAL_S", 0)
        assert maintenance_rig.run_due_checks() == []
        maintenance_rig.upkeep.run_due_checks()
    assert sum("not be registered" in line for line in caplog.messages) == 1, "not again at once"
    for _ in range(2):
        maintenance_rig.run_due_checks()
    assert maintenance_rig.keys == [(ACCOUNT, FLOWER_KEY)]


def test_dismissed_nodes_flower_key_is_removed_at_once_even_mid_round(
    maintenance_rig: MaintenanceRig,
) -> None:
    rig, (dismissed, other) = maintenance_rig.rig, (each.address for each in NETWORKS[:2])
    maintenance_rig.keys += [(dismissed, "a key"), (other, "another"), (RELAYER, "registered by hand")]
    maintenance_rig.run_due_checks()
    rig.start_task(rounds=1)
    rig.round_in("training")
    rig.execute_action(Dismiss(node=dismissed))
    maintenance_rig.run_due_checks()
    assert [node for node, _ in maintenance_rig.keys] == [other, RELAYER]


@pytest.mark.parametrize(("rounds_of_gas", "status"), [(0, 503), (1, 200), (None, 503)])
def test_the_hub_is_ready_while_it_can_pay_for_a_round(maintenance_rig, monkeypatch, rounds_of_gas, status):
    maintenance_rig.rig.step()
    maintenance_rig.rounds_of_gas = rounds_of_gas
    if rounds_of_gas is None:
        monkeypatch.setattr(expiry_checks, "estimate_round_gas", Mock(side_effect=ValueError))
        maintenance_rig.rounds_of_gas = 1000
    (reported,) = maintenance_rig.run_due_checks()
    assert "gas" in reported
    assert maintenance_rig.rig.anonymous.get("/readyz").status_code == status


def test_a_first_start_waits_for_the_superlink_but_not_for_gas(maintenance_rig, monkeypatch, capsys):
    maintenance_rig.rig.step()
    monkeypatch.setattr(init, "enable_unit", Mock())
    monkeypatch.setattr(init, "listen_addresses", lambda _settings: {})
    monkeypatch.setattr(init, "open_client", lambda **_: nullcontext(maintenance_rig.rig.anonymous))
    monkeypatch.setattr(init, "_START_TIMEOUT_S", 0.5)
    maintenance_rig.online, maintenance_rig.rounds_of_gas = None, 0
    maintenance_rig.run_due_checks()
    with pytest.raises(CommandError, match="SuperLink"):
        init.start_units(maintenance_rig.settings)
    maintenance_rig.online = set()
    maintenance_rig.run_due_checks()
    init.start_units(maintenance_rig.settings)
    assert RELAYER in capsys.readouterr().err
