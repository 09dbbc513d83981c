"""A pilot of the previous release upgrades in the middle of a task, and finishes it without enrolling again.

That release comes from git, with the packages that it pinned differently. It shares all others with this one.
"""

import re
import shutil
import subprocess
import sysconfig
import venv

import pytest

from tests.deploy.machines import machines
from tests.deploy.pages import Page
from tests.deploy.test_pilot import (
    HOSPITALS,
    MAINTENANCE_PAGE,
    PAGE,
    WAIT_S,
    at_both,
    fetch_models,
    install,
    run_json,
    start_task,
    write_records,
)
from tests.support.flower_rig import until
from tests.support.network_hosts import NetworkHosts
from tests.support.paths import REPOSITORY

pytestmark = pytest.mark.timeout(2400)

RELEASE, COMMIT = "0.3.0", "fd5ad24c"
HUB_PAGE = Page("backup.md", "The hub")


@pytest.fixture
def released_program():
    """Install the release below the repository, because the services cannot see temporary folders."""
    archive = subprocess.run(["git", "archive", COMMIT], cwd=REPOSITORY, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("this checkout lacks the release's commit")
    shutil.rmtree(folder := REPOSITORY / "var/released", ignore_errors=True)
    folder.mkdir(parents=True)
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)
    for each in ("contracts/evm/node_modules", "orchestrator/dashboard/node_modules"):
        (folder / each).symlink_to(REPOSITORY / each)
    venv.create(environment := folder / ".venv", symlinks=True)
    old, new = (
        set(re.findall(r"^\S+==\S+", (each / "constraints.txt").read_text(), re.MULTILINE))
        for each in (folder, REPOSITORY)
    )
    # Hard links, because a sandbox sees no other environment's packages.
    copy = ["cp", "-alT", sysconfig.get_path("purelib"), next(environment.glob("lib/*/site-packages"))]
    subprocess.run(copy, check=True)
    pip = [environment / "bin/python", "-m", "pip", "install", "--quiet", "--no-deps"]
    subprocess.run([*pip, "--editable", folder, *(old - new)], check=True)
    yield environment / "bin/collegium"
    shutil.rmtree(folder)


@pytest.fixture
def pilot(namespaces, released_program, tmp_path):
    names = ["hub", *HOSPITALS]
    with NetworkHosts.create(*names) as hosts, machines(tmp_path, hosts, names, []) as created:
        for machine in created.values():
            install(machine, released_program)
        write_records(tmp_path, created)
        yield created


def test_a_running_task_survives_the_upgrade(pilot):
    hub = pilot["hub"]

    def read_task():
        return run_json(hub, "api list_tasks")["items"][0]

    def govern(operation, status):
        digest = run_json(hub, f"api {operation} task=1")["action"]
        hub.follow(PAGE["council signs"], typed="yes\n", DIGESTS=digest)
        until(lambda: read_task()["status"] == status, WAIT_S, f"the task to be {status}")

    def upgrade(machine, step, **variables):
        stop, _, rest = step.partition("\n")
        machine.follow(stop, **variables)
        install(machine)
        machine.follow(rest.replace("deploy/install.sh", "true"), **variables)

    assert all(RELEASE in each.run("collegium --version") for each in pilot.values())
    spec_digest = start_task(pilot, PAGE["task"].replace(" --invented", ""), PAGE["hospital approves"])
    until(lambda: read_task()["rounds_played"] >= 1, WAIT_S, "the first round")
    govern("pause_task", "paused")
    before = read_task()
    assert before["rounds_played"] < before["terms"]["rounds"]

    upgrade(hub, HUB_PAGE["upgrade"], RECIPIENT=hub.follow(HUB_PAGE["key"]).strip())
    at_both(pilot, lambda machine: upgrade(machine, MAINTENANCE_PAGE["upgrade"], ROLES="node hospital"))
    govern("unpause_task", "active")
    fetch_models(pilot, spec_digest)

    after = read_task()
    assert after["rounds_played"] == after["terms"]["rounds"]
    assert after["parent_digest"] != before["parent_digest"]
    for machine in pilot.values():
        assert "var/released" not in machine.run("ps -eo args")
    pilot["aurora"].run("collegium predict ~/model ~/stays.csv")
