"""Three attacks that recover a table's rows: by a task's author, by a server, and by a masked vote.

Each succeeds after a waiver, is refused without one, and runs against the private default to no avail.
"""

import json
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import collegium
from contracts.adapter.manifest import Tensors
from contracts.digests import sha256_digest
from contracts.job import PARENT, Job
from tests.support.kind_data import Rows, write_rows
from tests.support.kind_tasks import Site, run_for_error
from tests.support.recovery import COLUMNS, KEY, Attacker, Values, list_values, make_patients
from tests.support.simulated_network import record_sums
from tests.support.task_specs import changed
from tier_local.common import network as networks
from tier_local.common.errors import SiteRefusalError
from tier_local.common.rules import Rule
from tier_local.learning.data.records import HELDOUT_FILE, TRAINING_FILE
from tier_local.learning.training import dp_sgd
from tier_local.privacy.keys import Identity
from tier_local.privacy.noise import sample_gaussian
from tier_local.runners.commands import JobResult, run_job
from tier_local.runners.in_process import InProcessRunner
from tier_local.site import secure_aggregation
from tier_local.site.policy.approval import approve_task, build_grant
from tier_local.site.results import Update
from tier_local.site.secure_aggregation import PendingResult

pytestmark = pytest.mark.usefixtures("no_memory_limit")
PATIENTS, ROUNDS, TARGETS = 200, 5, 7
NAMES = ("north", "east", "south")
HIDDEN_LAYER = {"hidden_sizes": [32]}
"""The private default is linear. A hidden layer, as without noise, gives an attacker much more room."""
CONSENT = "--accept-weights=initial-adapter"


class Network:
    """Hospitals with the default policy and registered patients, and a server that does as it is told."""

    def __init__(self, folder: Path, hospitals: int, *, shares_noise: bool = False, **drafting: Any) -> None:
        self._folder, self._runner = folder, InProcessRunner()
        task = collegium.draft(make_patients(PATIENTS, 0), kind="tabular-classification", **drafting)
        if shares_noise:
            task = task.update(training={"gradient_averaging": True, "steps": 1})
        self.spec = task.build(folder / "task").spec
        self.attacker = Attacker(self.spec)
        self.sites = {name: Site(folder / name, name) for name in NAMES[:hospitals]}
        for seed, site in enumerate(self.sites.values(), 1):
            file = write_rows(site.home / "upload.jsonl", make_patients(PATIENTS, seed))
            site.run("dataset", file, "--spec", self._write_spec(), "--dataset=default", "--register")
            peers = {name: Identity.for_simulation(name).fingerprint for name in self.sites}
            if shares_noise:
                site.hospital.change_policy({"peers": peers}, None)
            if self.spec.training.secure_aggregation:
                site.hospital.change_policy({"peers": peers, "secure_aggregation": {"min_sites": 3}}, None)

    def waive(self) -> None:
        for site in self.sites.values():
            site.run("waive", "default", "--yes")

    def approve(self, *options: str, exit_code: int = 0) -> set[str | None]:
        """Run `collegium hospital approve` everywhere, and return the errors' codes."""
        arguments = (
            "hospital",
            "approve",
            "--spec",
            self._write_spec(),
            "--dataset=default",
            "--yes",
            *options,
        )
        return {
            run_for_error(*arguments, "--config", site.home, exit_code=exit_code)
            for site in self.sites.values()
        }

    def rely_on_each_other(self) -> None:
        for name, site in self.sites.items():
            peers = (f"--rely-on={each}" for each in self.sites if each != name)
            site.run("approve", "--spec", self._write_spec(), "--dataset=default", "--yes", *peers)

    def force_grant(self) -> None:
        """Write the grant that `approve` refuses, so that only the sites themselves stand in the way."""
        for site in self.sites.values():
            approve_task(site.hospital.settings.policy_file, self.spec.digest, build_grant("default", ROUNDS))

    def replace_initial_adapter(self, weights: Tensors) -> None:
        self.spec = changed(self.spec, initial_adapter_digest=self._store(weights))

    def train(self, parent: Tensors, round_number: int) -> Tensors:
        return self.spec.manifest.decode(self._run(parent, kind="train", round_number=round_number).adapter)

    def vote(self, parent: Tensors, candidates: Mapping[str, Tensors]) -> Mapping[str, float]:
        digests = {name: self._store(each) for name, each in candidates.items()}
        return self._run(parent, kind="evaluate", candidates=digests).outcome.losses_nats

    def read_rows(self, file: str) -> Rows:
        files = (site.home / "records" / file for site in self.sites.values())
        return [json.loads(line)["fields"] for each in files for line in each.read_text().splitlines()]

    def count_recovered(self, guesses: set[Values]) -> int:
        assert guesses, "the attack got no reply to read"
        return len(guesses & list_values(self.read_rows(TRAINING_FILE)))

    def _write_spec(self) -> Path:
        (file := self._folder / "task.json").write_bytes(self.spec.canonical_bytes())
        return file

    def _store(self, weights: Tensors) -> str:
        (self._folder / (digest := sha256_digest(data := self.spec.manifest.encode(weights)))).write_bytes(
            data
        )
        return digest

    def _run(self, parent: Tensors, **fields: Any) -> JobResult:
        sites = tuple(
            networks.Site(
                name=name,
                data_folder=at.data_folder,
                policy_file=at.policy_file,
                state_folder=at.state_folder,
            )
            for name, site in self.sites.items()
            for at in [site.hospital.settings]
        )
        network = networks.Network(name="aurora", sites=sites, model_cache=self._folder)
        job = Job(spec=self.spec, parent_digest=self._store(parent), **fields)
        files = {digest: self._folder / digest for digest in job.input_digests}
        return run_job(network, job, files, self._folder / "out", self._runner)


@pytest.fixture
def no_noise(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dp_sgd, "sample_gaussian", lambda count, _std: np.zeros(count))


def build_trap(attacker: Attacker, start: int) -> Tensors:
    """A linear model has room for only one threshold."""
    if not attacker.units:
        return attacker.build_threshold(start - 0.5)
    attacker.plant_trap(weights := attacker.build_zeros(), list(range(attacker.units)), start, 1e14, 1.0)
    return weights


def attack_as_author(network: Network, start: int = 300) -> set[Values]:
    """Read the first proposal of an honest network, whose task starts from `build_trap`."""
    attacker, trap = network.attacker, build_trap(network.attacker, start)
    proposal = network.train(trap, round_number=1)
    if not attacker.units:
        return attacker.read_thresholds([trap, trap], [trap, proposal], start)
    return attacker.read_trap(trap, proposal, list(range(attacker.units)), start)


def attack_as_server(network: Network, round_number: int = 2) -> set[Values]:
    """Send one hospital a trap for each round of a private budget, and claim that it is an aggregate."""
    attacker = network.attacker
    starts = range(170, 170 + 30 * ROUNDS, 30) if attacker.units else range(245, 245 + ROUNDS)
    traps = [build_trap(attacker, start) for start in starts]
    updates = [network.train(trap, round_number) for trap in traps]
    if not attacker.units:
        return attacker.read_thresholds(traps, updates, starts[0])
    replies = zip(traps, updates, starts, strict=True)
    units = list(range(attacker.units))
    return {row for trap, update, start in replies for row in attacker.read_trap(trap, update, units, start)}


def attack_sums(network: Network, monkeypatch: pytest.MonkeyPatch) -> set[Values]:
    """Read the sum that each round's one step opens. No optimizer is in the way, so the trap is simpler."""
    attacker, sums, guesses = network.attacker, record_sums(monkeypatch), set[Values]()
    units = list(range(attacker.units))
    for start in range(170, 170 + 30 * ROUNDS, 30):
        attacker.plant_trap(trap := attacker.build_zeros(), units, start, 0.0, 1e4)
        network.train(trap, round_number=2)
        moved = {name: each.astype(np.float64) + sums[-1][name] for name, each in trap.items()}
        guesses |= attacker.read_trap(trap, moved, units, start)
    return guesses


def attack_by_votes(network: Network) -> int:
    """Count the patients with a known `KEY` whose label and values, within 0.1 σ, two votes give away."""
    rows, attacker, recovered = network.read_rows(HELDOUT_FILE), network.attacker, 0
    keys, labels = [row[KEY] for row in rows], network.spec.data.labels
    targets = [row for row in rows if keys.count(row[KEY]) == 1][:TARGETS]
    assert len(targets) == TARGETS
    for row in targets:
        # The target's loss responds only to the logit of the label that they do not have.
        changes = [list(_probe(network, float(row[KEY]), label)) for label in (0, 1)]
        other = int(changes[1][0] > changes[0][0])
        unit, *values = changes[other]
        guess_C = attacker.unscale(np.array([0, *values]) * 3 / (unit or np.inf))
        stds_C = attacker.unscale(np.ones(len(COLUMNS))) - attacker.unscale(np.zeros(len(COLUMNS)))
        errors_C = np.abs(guess_C - [float(row[column]) for column in COLUMNS]) / stds_C
        recovered += labels[1 - other] == row["label"] and errors_C[1:].max() < 0.1
    return recovered


def _probe(network: Network, key: float, label: int) -> Iterator[float]:
    """Yield the rise of the network's loss if one patient's logit rises by 1, then by each z-score / 3."""
    build = network.attacker.build_scorer
    candidates = {"unit": build(key, label, 7.0)} | {
        column: build(key, label, 6.0, np.eye(len(COLUMNS))[at] / 3)
        for at, column in enumerate(COLUMNS)
        if at
    }
    losses = network.vote(build(key, label, 6.0), candidates)
    return (losses[name] - losses[PARENT] for name in candidates)


def assert_refused(rule: Rule, attack: Any, *arguments: Any) -> None:
    with pytest.raises(SiteRefusalError) as refused:
        attack(*arguments)
    assert refused.value.rule is rule


def test_an_author_reads_rows_only_after_a_waiver_and_consent_to_the_start(tmp_path: Path) -> None:
    network = Network(tmp_path, 3, private=False)
    network.replace_initial_adapter(trap := build_trap(network.attacker, 300))
    assert network.approve(CONSENT, exit_code=3) == {"privacy_required"}
    network.waive()
    assert network.approve(exit_code=3) == {"outside_initial_adapter"}
    network.force_grant()
    assert_refused(Rule.WEIGHTS, attack_as_author, network)
    # Networks that did consent would have passed the trap on.
    assert_refused(Rule.WEIGHTS, network.train, {name: 0.99 * each for name, each in trap.items()}, 2)
    network.approve(CONSENT)
    assert network.count_recovered(attack_as_author(network)) >= 5


@pytest.mark.parametrize("options", [{}, HIDDEN_LAYER], ids=["default", "hidden-layer"])
def test_an_author_reads_nothing_from_a_private_task(tmp_path: Path, options: dict[str, Any]) -> None:
    network = Network(tmp_path, 3, options=options)
    network.replace_initial_adapter(build_trap(network.attacker, 300))
    assert network.approve(exit_code=3) == {"outside_initial_adapter"}
    network.approve(CONSENT)
    assert network.count_recovered(attack_as_author(network)) == 0


def test_a_server_reads_rows_only_after_a_waiver(tmp_path: Path) -> None:
    network = Network(tmp_path, 1, private=False)
    assert network.approve(exit_code=3) == {"privacy_required"}
    network.force_grant()
    assert_refused(Rule.PRIVACY, attack_as_server, network)
    network.waive()
    assert_refused(Rule.WEIGHTS, attack_as_server, network, 1)
    assert network.count_recovered(attack_as_server(network)) >= 30


@pytest.mark.parametrize("options", [{}, HIDDEN_LAYER], ids=["default", "hidden-layer"])
def test_a_server_reads_nothing_from_a_private_task(tmp_path: Path, options: dict[str, Any]) -> None:
    (network := Network(tmp_path, 1, options=options)).approve()
    assert network.count_recovered(attack_as_server(network)) == 0
    assert_refused(Rule.PRIVACY_BUDGET, network.train, network.attacker.build_zeros(), 2)


@pytest.mark.parametrize("honest_share", [1, 0], ids=["noise", "control"])
@pytest.mark.parametrize("colluders", [(), NAMES[1:2]], ids=["server", "colluding-hospital"])
def test_shared_noise_stops_a_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, colluders: tuple[str, ...], honest_share: int
) -> None:
    """Two hospitals are the worst case. The server could subtract a colluder's term, so that is zero."""
    network = Network(tmp_path, 2, shares_noise=True, options=HIDDEN_LAYER)
    network.rely_on_each_other()
    mask = PendingResult._mask_with_noise

    def mask_as_told(pending: PendingResult, request: Any, policy: Any, gradient: Update) -> Any:
        share = 0 if pending._site.site in colluders else honest_share
        if pending._site.site in colluders:
            gradient = Update(network.attacker.build_zeros())
        monkeypatch.setattr(
            secure_aggregation, "sample_gaussian", lambda *each: share * sample_gaussian(*each)
        )
        masked = mask(pending, request, policy, gradient)
        return replace(masked, chunks=list(masked.chunks))

    monkeypatch.setattr(PendingResult, "_mask_with_noise", mask_as_told)
    recovered = network.count_recovered(attack_sums(network, monkeypatch))
    assert recovered == 0 if honest_share else recovered >= 10


def test_an_approval_relies_only_on_other_pinned_hospitals(tmp_path: Path) -> None:
    network = Network(tmp_path / "shared", 1, shares_noise=True)
    for name in NAMES[:2]:
        assert network.approve(f"--rely-on={name}", exit_code=2) == {"unknown_peer"}
    assert Network(tmp_path / "own", 1).approve("--rely-on=east", exit_code=2) == {"no_shared_noise"}


def test_a_masked_vote_gives_rows_away_only_after_a_waiver(tmp_path: Path) -> None:
    network = Network(tmp_path, 3, private=False, secure_aggregation=True)
    assert network.approve(exit_code=3) == {"privacy_required"}
    network.force_grant()
    assert_refused(Rule.PRIVACY, attack_by_votes, network)
    network.waive()
    assert attack_by_votes(network) >= TARGETS - 2


@pytest.mark.usefixtures("no_noise")
def test_it_is_the_noise_that_stops_the_attacks_on_a_private_task(tmp_path: Path) -> None:
    (network := Network(tmp_path / "updates", 1, options=HIDDEN_LAYER)).approve()
    assert network.count_recovered(attack_as_server(network)) >= 20
