"""Inner rounds in a provisioned federation: reproducibility, policies, deadlines and code refusal.

All tests share one federation, whose server and two sites keep running across rounds, as in hospitals.
"""

import json
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from safetensors.numpy import load_file

from contracts.job import CANCEL_FILE
from contracts.protocol.network_policy import NetworkPolicy
from contracts.validation.results import VALIDATION_FILE, Validation
from deploy.consortium.deployed.ports import reserve_port
from deploy.consortium.deployed.services import BIN
from tests.support.commands import run_command
from tests.support.deployed_rounds import end_standing_jobs, hold_site, list_active_jobs
from tests.support.federation import (
    SITES,
    Federation,
    allow_code_at_the_server,
    another_kit,
    own_listener,
    provision,
    provision_locally,
    with_code,
)
from tests.support.local_world import REPOSITORY, LocalWorld, make_world, run, start, write_records
from tests.support.plugins import make_script_wheel
from tests.support.task_specs import build_final_model, changed
from tier_local.common.compute import ComputeOptions
from tier_local.common.errors import InvalidInputError, JobFailedError
from tier_local.common.files import read_spec
from tier_local.common.network import Network
from tier_local.learning.data.records import TEST_FILE, read_records
from tier_local.learning.kinds import load_kind
from tier_local.learning.models import model_cache
from tier_local.learning.plugins.store import install_plugin
from tier_local.learning.training.learner import Learner
from tier_local.nvflare.patches.message_rules import is_listed
from tier_local.nvflare.provisioning.job_folder import write_job_folder
from tier_local.nvflare.provisioning.kit import Kit
from tier_local.nvflare.provisioning.kit_checks import check_server
from tier_local.nvflare.provisioning.provision import (
    create_request,
    install_kit,
    read_ca_fingerprint,
    sign_request,
)
from tier_local.nvflare.runners.network_status import get_network_status
from tier_local.nvflare.runners.participant import LOG_FILE, get_running_pid, serve
from tier_local.nvflare.runners.production import PersistentSession, connect
from tier_local.runners import commands
from tier_local.site.final_models import iter_final_model
from tier_local.site.policy.egress import EgressEvent, read_rows, verify_log
from tier_local.site.policy.schema import read_policy
from tier_local.site.settings import SiteFile

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forks")]

DEADLINE_SECONDS = 300.0


def wait_until(condition: Callable[[], Any], what: str, seconds: float = DEADLINE_SECONDS) -> None:
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, f"not within {seconds} s: {what}"
        time.sleep(0.1)


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> LocalWorld:
    return make_world(tmp_path_factory.mktemp("world"), records=25)


@pytest.fixture(scope="module")
def federation(forks: None, world: LocalWorld) -> Iterator[Federation]:
    federation = provision(world)
    allow_code_at_the_server(federation.kits["server"])
    for name in ("server", "hospital-1", "hospital-2"):
        federation.start(name)
    try:
        # Check its log first, because querying the server takes seconds of CPU time.
        wait_until(federation.all_sites_connected, "both sites are let in")
        wait_until(lambda: federation.connected_sites() == list(SITES), "both sites are connected")
        yield federation
    finally:
        federation.stop()
    for name in federation.kits:
        assert federation.find_processes(name) == []


@pytest.fixture(scope="module")
def simulated(forks: None, world: LocalWorld, tmp_path_factory: pytest.TempPathFactory) -> Path:
    out = tmp_path_factory.mktemp("simulated")
    done = run(*world.job("train", out))
    assert (done.returncode, done.stderr) == (0, "")
    return out


@pytest.fixture
def cold_start(federation: Federation) -> None:
    end_standing_jobs(federation)


def arguments(federation: Federation, out: Path, purpose: str, network_file: Path | None = None) -> list[str]:
    found = federation.world.job("train", out, "--purpose", purpose)
    found[found.index("--network") + 1] = str(network_file or federation.network_file("deployed.json"))
    return found


def report_in(folder: Path) -> dict[str, Any]:
    report: dict[str, Any] = json.loads((folder / "report.json").read_bytes())
    return report


def test_a_deployed_round_gives_the_bytes_of_a_simulated_one(
    federation: Federation, simulated: Path, tmp_path: Path
) -> None:
    done = run(*arguments(federation, tmp_path, "round-1"))
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    assert (tmp_path / "adapter.safetensors").read_bytes() == (simulated / "adapter.safetensors").read_bytes()
    deployed, there = report_in(tmp_path), report_in(simulated)
    assert deployed | {"seconds": 0} == there | {"seconds": 0}
    assert deployed["sites_left_out"] == {}


def test_rounds_and_votes_of_a_task_run_in_the_same_processes(
    federation: Federation, simulated: Path, tmp_path: Path
) -> None:
    assert run(*arguments(federation, tmp_path, "warm-1")).returncode == 0
    processes = [federation.find_job_process(name) for name in ("server", *SITES)]
    vote = arguments(federation, tmp_path / "vote", "warm-2")
    vote[vote.index("train")] = "evaluate"
    voted = run(*vote, "--candidate", f"trained={simulated / 'adapter.safetensors'}")
    assert (voted.returncode, voted.stderr) == (0, "")
    assert run(*arguments(federation, tmp_path, "warm-3")).returncode == 0
    assert (tmp_path / "adapter.safetensors").read_bytes() == (simulated / "adapter.safetensors").read_bytes()
    assert [federation.find_job_process(name) for name in ("server", *SITES)] == processes


@pytest.fixture
def permit(federation: Federation) -> Iterator[Callable[..., None]]:
    """Changes both sites' policies until the test ends."""

    def change(**changes: Any) -> None:
        for site in SITES:
            federation.change_policy(site, **changes)

    yield change
    change()


@pytest.mark.parametrize(("workflow", "trainer"), [("cyclic", "own"), ("swarm", "builtin")])
def test_deployed_workflows_and_scripts_match_the_simulator(
    federation: Federation, permit: Callable[..., None], tmp_path: Path, workflow: str, trainer: str
) -> None:
    wheel = make_script_wheel("""
        import nvflare.client as flare
        flare.init()
        params, number = flare.receive().params, int(flare.get_site_name()[-1])
        flare.send(flare.FLModel(params={name: each / 2 + number for name, each in params.items()}))
    """)
    spec, plugin = federation.world.spec, install_plugin(wheel, federation.world.model_cache).wheel.digest
    changes = {"workflow": workflow, "trainer": trainer, "inner_rounds": 1 if trainer == "own" else 2}
    spec = changed(
        spec,
        training=spec.training.model_dump(mode="json") | changes,
        plugin=plugin if trainer == "own" else None,
    )
    (file := tmp_path / "task.json").write_bytes(spec.canonical_bytes())
    peers = {site: federation.kits[site].read_key_fingerprint() for site in SITES}
    permit(workflows=[workflow], peers=peers, plugins=[plugin])
    federation.approve(spec)
    for job in (
        arguments(federation, tmp_path / "deployed", workflow),
        federation.world.job("train", tmp_path),
    ):
        done = run(*job, "--spec", str(file))
        assert done.returncode == 0, done.stderr
    assert report_in(tmp_path / "deployed")["adapter_digest"] == report_in(tmp_path)["adapter_digest"]


@pytest.fixture
def with_test_records(world: LocalWorld) -> Iterator[None]:
    """Gives each site 12 test records until the test ends."""
    files = [world.hospital(number) / TEST_FILE for number in (1, 2)]
    for seed, file in enumerate(files, 7):
        write_records(file, 12, random.Random(seed))
    yield
    for file in files:
        file.unlink()


@pytest.mark.usefixtures("permit", "with_test_records")
def test_deployed_validation_sums_the_hospitals_test_records(
    federation: Federation, simulated: Path, tmp_path: Path
) -> None:
    world, network = federation.world, federation.network_file("deployed.json")
    spec, file = world.spec, simulated / "adapter.safetensors"
    options = ["--spec", world.spec_file, "--network", network, "--adapter", file, "--out", tmp_path]
    done = run_command([BIN / "collegium", "node", "validate", *options])
    assert done.returncode == 0, done.stderr
    found = Validation.model_validate_json((tmp_path / VALIDATION_FILE).read_bytes())
    assert (found.sites, found.overall.records) == (2, 24)

    kind = load_kind(spec.data, model_cache.find(spec.base_model, world.model_cache))
    records = [read_records(world.hospital(number) / TEST_FILE, spec.data) for number in (1, 2)]
    examples = kind.encode([*records[0], *records[1]]).examples
    losses = Learner(kind, spec, ComputeOptions(threads=1)).evaluate_per_example(
        {"new": load_file(file)}, examples, lambda *_: None
    )
    assert found.overall.metrics["loss_nats"].value == pytest.approx(losses["new"].mean(), abs=0.01)


@pytest.mark.usefixtures("with_test_records")
def test_delivery_shares_its_standing_job_with_validation(federation: Federation, tmp_path: Path) -> None:
    spec, network = federation.world.spec, Network.read(federation.network_file("deployed.json"))
    (file := tmp_path / "final").write_bytes(build_final_model(spec))
    assert not commands.deliver(network, *commands.describe_job("deliver", spec, file), tmp_path, SITES)
    for site in SITES:
        state = SiteFile.load(federation.kits[site].site_files_folder, site).state_folder
        assert b"".join(iter_final_model(state, spec)) == file.read_bytes()

    def list_jobs() -> set[str]:
        with connect(network, time.time() + 60) as (session, _):
            return {each["job_id"] for each in session.list_jobs()}

    before = list_jobs()
    commands.validate(network, *commands.describe_job("validate", spec, file), tmp_path)
    assert list_jobs() <= before


def test_a_kept_login_is_reused_until_its_session_ends(federation: Federation) -> None:
    network, login, sessions = Network.read(federation.network_file("deployed.json")), PersistentSession(), []
    for must_end in (False, True, True):
        with login.connect(network, time.time() + 60) as (session, _):
            session.list_jobs()
            sessions.append(session)
        if must_end:
            session.close()
    assert sessions[0] is sessions[1] is not sessions[2]


def test_deployed_gradient_averaging_needs_every_policy_and_matches_the_simulator(
    federation: Federation, tmp_path: Path
) -> None:
    spec = federation.world.spec
    spec = changed(spec, training=spec.training.model_dump(mode="json") | {"gradient_averaging": True})
    (tmp_path / "task.json").write_bytes(spec.canonical_bytes())
    task, exit_codes = ("--spec", str(tmp_path / "task.json")), []
    try:
        for site in SITES:
            federation.change_policy(site, share_gradients=True)
            federation.approve(spec)
            exit_codes.append(
                run(*arguments(federation, tmp_path / "deployed", "gradients"), *task).returncode
            )
    finally:
        for site in SITES:
            federation.change_policy(site)
    assert exit_codes == [3, 0]
    assert run(*federation.world.job("train", tmp_path), *task).returncode == 0
    assert report_in(tmp_path / "deployed")["adapter_digest"] == report_in(tmp_path)["adapter_digest"]


def test_deployed_sites_log_one_update_for_each_inner_round(federation: Federation, tmp_path: Path) -> None:
    spec = federation.world.spec
    spec = changed(spec, training=spec.training.model_dump(mode="json") | {"inner_rounds": 3})
    (tmp_path / "task.json").write_bytes(spec.canonical_bytes())
    federation.approve(spec)
    done = run(*arguments(federation, tmp_path, "inner-rounds"), "--spec", str(tmp_path / "task.json"))
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    first, second = (
        [
            row.entry.parent_digest
            for row in read_rows(Path(str(federation.site_file(site).state_folder)))
            if isinstance(row.entry, EgressEvent)
            and (row.entry.task_digest, row.entry.payloads[0].kind) == (spec.digest, "adapter")
        ]
        for site in SITES
    )
    assert first == second
    assert (first[0], len(set(first))) == (spec.initial_adapter_digest, 3)


# Otherwise the job waits in the queue behind the standing jobs of earlier tests.
@pytest.mark.usefixtures("cold_start")
def test_a_job_that_brings_code_is_refused_by_the_sites(federation: Federation, tmp_path: Path) -> None:
    marker = tmp_path / "was-here"
    status, detail = _submit(federation, with_code(write_job_folder(tmp_path, "intruder", SITES, 2), marker))
    assert status != "FINISHED:COMPLETED"
    for site in ("hospital-1", "hospital-2"):
        assert re.search(f"{site}: [^:]*something other", detail)
    assert not marker.exists()


def test_deployed_site_enforces_its_own_policy(federation: Federation, tmp_path: Path) -> None:
    """Refused by a rule, refused without a policy, and permitted again under the approved policy."""
    federation.change_policy("hospital-2", min_records=26)
    refused = run(*arguments(federation, tmp_path / "refused", "round-4"))
    assert refused.returncode == 3, refused.stderr
    assert re.fullmatch(r"error: site hospital-2: policy rule min_records: \D*", refused.stderr), "no count"
    assert _last_egress_event(federation, "hospital-2").payloads[0].kind == "refusal"

    site, folder = federation.site_file("hospital-2"), federation.kits["hospital-2"].site_files_folder
    site.model_copy(update={"policy_file": None, "state_folder": None}).write(folder / "hospital-2.json")
    try:
        without = run(*arguments(federation, tmp_path / "without", "round-4"))
    finally:
        site.write(folder / "hospital-2.json")
    assert without.returncode == 2, "a site's settings are invalid without a policy"
    assert "hospital-2" in without.stderr
    assert not (tmp_path / "without" / "adapter.safetensors").exists()

    federation.change_policy("hospital-2")
    digests = {name: read_policy(federation.policy_file(name)).digest for name in SITES}
    network = federation.network_file(
        "approved.json", sites=[{"name": name, "policy_digest": digests[name]} for name in SITES]
    )
    approved = ("--policy-digest", NetworkPolicy(sites=digests).digest)
    # For the same purpose, so the request that was refused before is repeated.
    done = run(*arguments(federation, tmp_path / "done", "round-4", network), *approved)
    assert (done.returncode, done.stderr) == (0, "")
    egress_event = _last_egress_event(federation, "hospital-2")
    assert (egress_event.recipient, egress_event.payloads[0].kind) == ("the server of aurora", "adapter")
    assert egress_event.policy_digest == digests["hospital-2"]

    federation.change_policy("hospital-2", min_records=2)
    try:
        changed = run(*arguments(federation, tmp_path / "changed", "round-6", network), *approved)
    finally:
        federation.change_policy("hospital-2")
    assert changed.returncode == 3
    assert re.match("error: .*hospital-2.*rule policy_changed:", changed.stderr)


def _last_egress_event(federation: Federation, site: str) -> EgressEvent:
    state_folder = federation.site_file(site).state_folder
    assert state_folder is not None
    rows = read_rows(state_folder)
    assert verify_log(state_folder, rows) == ()
    egress_event = rows[-1].entry
    assert isinstance(egress_event, EgressEvent)
    return egress_event


def test_all_nvflare_processes_are_sandboxed(federation: Federation) -> None:
    for name in ("server", *SITES):
        for process in federation.find_processes(name):
            status = Path(f"/proc/{process}/status").read_text().split("\n")
            assert {"NoNewPrivs:\t1", "Seccomp:\t2"} <= set(status), name


def test_doctor_commands_find_the_server_and_its_certificate(federation: Federation) -> None:
    for name in ("hospital-1", "admin"):
        found = check_server(federation.kits[name], datetime.now(UTC), must_run=True)
        assert [(check.name, check.state) for check in found] == [
            ("server", "ok"),
            ("certificate of the server", "ok"),
        ]


def test_status_lists_the_connected_sites(federation: Federation) -> None:
    sites = [{"name": "hospital-1"}, {"name": "away"}]
    status = get_network_status(Network.read(federation.network_file("status.json", sites=sites)))
    assert [site.problem for site in status.sites] == [None, "not_connected"]
    expires = federation.kits["server"].certificate().not_valid_after_utc
    assert time.time() < (status.certificate_expires_unix_s or 0) <= expires.timestamp()


def test_unreachable_server_gives_a_one_line_error(world: LocalWorld, tmp_path: Path) -> None:
    """Uses the admin kit of a federation whose server was never started."""
    folder = tmp_path / "other"
    provision_locally(folder, "boreas", "localhost", reserve_port(), [])
    network = tmp_path / "network.json"
    fields = {"name": "boreas", "environment": "production", "sites": [{"name": "hospital-1"}]}
    network.write_text(json.dumps(fields | {"admin_kit": str(folder / "admin")}))
    command = world.job("train", tmp_path / "out")
    command[command.index("--network") + 1] = str(network)
    done = run(*command, "--deadline-unix-s", str(time.time() + 8))
    assert done.returncode == 1
    assert done.stderr.count("\n") == 1
    assert "does not respond" in done.stderr


@pytest.mark.usefixtures("cold_start")
def test_a_job_is_aborted_at_its_deadline(federation: Federation, tmp_path: Path) -> None:
    with hold_site(federation.site_file("hospital-1")):
        done = run(*arguments(federation, tmp_path, "round-5"), "--deadline-unix-s", str(time.time() + 8))
    assert done.returncode == 4
    assert "the deadline passed" in done.stderr
    with federation.session() as session:
        wait_until(lambda: not list_active_jobs(session), "all jobs end")


@pytest.mark.usefixtures("cold_start")
def test_a_job_is_aborted_when_the_node_cancels_it(federation: Federation, tmp_path: Path) -> None:
    with ThreadPoolExecutor(1) as node, federation.session() as session:
        with hold_site(federation.site_file("hospital-1")) as is_working:
            done = node.submit(run, *arguments(federation, tmp_path, "cancelled"))
            wait_until(is_working, "the site works")
            (tmp_path / CANCEL_FILE).touch()
            assert done.result().returncode == 4
        wait_until(lambda: not list_active_jobs(session), "all jobs end")


@pytest.mark.usefixtures("cold_start")
def test_a_job_ends_the_one_that_a_killed_node_left_behind(federation: Federation, tmp_path: Path) -> None:
    world, network = federation.world, Network.read(federation.network_file("deployed.json"))

    def train(name: str) -> None:
        spec = read_spec(world.spec_file)
        job, files = commands.describe_job("train", spec, world.initial_adapter_file, concurrency_group="1")
        commands.train(network, job, files, tmp_path / name)

    with ThreadPoolExecutor(2) as nodes, federation.session() as session:
        with hold_site(federation.site_file("hospital-1")) as is_working:
            old = nodes.submit(train, "old")
            wait_until(is_working, "the site works")
            before = list_active_jobs(session)
            new = nodes.submit(train, "new")
            assert isinstance(old.exception(), JobFailedError)
        new.result()
        wait_until(lambda: not any(each in before for each in list_active_jobs(session)), "the old job ends")


def test_kit_cannot_be_served_twice_at_once(federation: Federation) -> None:
    kit = federation.kits["hospital-1"]
    assert get_running_pid(kit) == federation.processes["hospital-1"].pid
    with pytest.raises(InvalidInputError, match="already running"):
        serve(kit)
    with pytest.raises(InvalidInputError, match="role admin"):
        serve(federation.admin)


def test_a_certificate_is_renewed_with_a_new_key(federation: Federation, world: LocalWorld) -> None:
    kit = federation.kits["hospital-1"]
    folder = world.folder / "federation"
    before, key = kit.certificate(), kit.key_file.read_bytes()
    request = create_request(kit.folder, "aurora", kit.name, kit.role)
    for other in ("hospital-2", "localhost"):
        with pytest.raises(InvalidInputError, match=f"site hospital-1, not {other}"):
            sign_request(folder / "ca", request, other)
    result = sign_request(folder / "ca", request, kit.name)
    ca_digest = read_ca_fingerprint(folder / "ca")
    with pytest.raises(InvalidInputError, match="nvflare package"):
        install_kit(kit.folder, result, "SHA256:" + "00:" * 31 + "00")
    renewed = install_kit(kit.folder, result, ca_digest).certificate()
    assert renewed.not_valid_after_utc > before.not_valid_after_utc
    assert kit.key_file.read_bytes() != key
    assert kit.has_matching_key()
    assert before.public_key() != renewed.public_key()
    assert Kit.load(kit.folder) == kit


@pytest.mark.usefixtures("cold_start")
def test_hostile_hospital_is_refused_and_cannot_abort_a_round(
    federation: Federation, simulated: Path, tmp_path: Path
) -> None:
    """It attacks during a round; one honest site is held back until it has tried everything."""
    kit = another_kit(federation.world.folder / "federation", "aurora", "hospital-3")
    sites = [{"name": site} for site in (*SITES, kit.name)]
    network = federation.network_file("hostile.json", sites=sites, min_sites=2, reply_timeout_seconds=200)
    port = own_listener(federation.kits["hospital-2"])
    hostile = subprocess.Popen(
        [sys.executable, "-m", "tests.support.hostile_hospital", kit.folder, "hospital-2", str(port)],
        cwd=REPOSITORY,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    )
    (other_progress := federation.site_file("hospital-2").progress_file).unlink(missing_ok=True)
    try:
        wait_until(lambda: federation.connection_count(kit.name), "it has signed in")
        with hold_site(federation.site_file("hospital-1")) as is_working:
            job = start(arguments(federation, tmp_path, "round-8", network))
            wait_until(lambda: is_working() and other_progress.exists(), "both work")
            # The attacks can take longer than a site can be held.
            os.kill(held_up := federation.find_job_process("hospital-1"), signal.SIGSTOP)
        try:
            with federation.session() as session:
                job_id = next(job["job_id"] for job in session.list_jobs() if job["status"] == "RUNNING")
            attempts = json.loads(hostile.communicate(f"{job_id}\n", DEADLINE_SECONDS)[0])
        finally:
            os.kill(held_up, signal.SIGCONT)
    finally:
        hostile.kill()
        hostile.wait()
    assert attempts.pop() == {"reads": ""}
    assert len(attempts) > 1000
    relayed = [attempt for attempt in attempts if "what" in attempt]
    assert [attempt for attempt in relayed if attempt["reply"] != ["unauthenticated", "refused"]] == []
    assert {attempt["reply"][0] for attempt in attempts} & {"ok", None} == set()

    assert job.wait(DEADLINE_SECONDS) == 0, job.stderr and job.stderr.read()
    assert report_in(tmp_path)["sites_left_out"] == {kit.name: "no reply"}
    assert (tmp_path / "adapter.safetensors").read_bytes() == (simulated / "adapter.safetensors").read_bytes()


def test_nvflare_handles_only_allowlisted_messages(federation: Federation) -> None:
    """Covers all processes of the federation, including job processes."""
    logs = "".join((federation.kits[name].folder / LOG_FILE).read_text() for name in ("server", *SITES))
    assert re.findall("unlisted message: .*", logs) == []
    topics = set(re.findall("registered aux handler for topic (.*)", logs))
    assert "__end_run__" in topics
    assert {topic for topic in topics if not is_listed("aux_communication", topic)} == set()
    # No message that a round needs is refused.
    refusals = re.findall("refused(?: from|:) .*", logs)
    # A reply that arrives after its requester has timed out or died is not needed by any round.
    expected = re.compile(
        "refused from (hospital-3: |.*: no request is waiting)|refused: the job contains something other"
    )
    assert {line for line in refusals if not expected.match(line)} == set()


def _submit(federation: Federation, job: Path) -> tuple[str, str]:
    """Submit a job as the network's admin; return its final status and deployment details."""
    with federation.session() as session:
        job_id = session.submit_job(str(job))
        wait_until(lambda: session.get_job_status(job_id).startswith("FINISHED"), "the job is over")
        # NVFlare writes it after the status.
        wait_until(
            lambda: "job_deploy_detail" in session.get_job_meta(job_id),
            "the deployment details from the sites",
        )
        meta = session.get_job_meta(job_id)
        return str(meta["status"]), json.dumps(meta)
