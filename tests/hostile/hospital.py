"""Attacker: a hospital with a valid startup kit that targets the other hospitals of its network."""

import json
import subprocess
import sys
import time

from nvflare.fuel.flare_api.flare_api import new_secure_session

from deploy.demo.profile import TINY
from deploy.node.setup import ADMIN_KIT
from tests.hostile.attempts import AttemptLog
from tests.hostile.target import Target
from tests.support.federation import another_kit, own_listener
from tier_local.nvflare.provisioning.kit import Kit

NAME = "hostile hospital"
_ATTACKER_SITE = "hospital-9"
_WORK_S = 300.0


def attack(target: Target, log: AttemptLog, _times: int) -> None:
    """Send every NVFlare message to a neighbour, the server, and their job processes.

    Runs only once, because one pass already sends over a thousand messages.
    """
    network, job = _running_job(target)
    federation = target.layout.federation(network)
    own, victim = another_kit(federation, network, _ATTACKER_SITE), Kit.load(federation / TINY.hospitals[0])
    done = subprocess.run(
        [
            *(sys.executable, "-m", "tests.support.hostile_hospital", own.folder, victim.name),
            str(own_listener(victim)),
        ],
        input=f"{job}\n",
        capture_output=True,
        text=True,
        check=True,
        timeout=_WORK_S,
    )
    *attempts, read = json.loads(done.stdout)
    log.record(NAME, "read a file of the server's", refused=read == {"reads": ""}, outcome=read)
    for attempt in attempts:
        what = f"{attempt.get('what', 'dial')} to {attempt['to']} as {attempt['as']}"
        refused = attempt["reply"][0] not in ("ok", None)
        log.record(NAME, what, refused=refused, outcome=attempt["reply"])


def _running_job(target: Target) -> tuple[str, str]:
    """Wait for a running job, and return its network and id."""
    kits = {each.name: Kit.load(each / ADMIN_KIT) for each in target.layout.network("").iterdir()}
    sessions = {name: new_secure_session(kit.name, str(kit.folder)) for name, kit in kits.items()}
    give_up_s = time.monotonic() + _WORK_S
    try:
        while time.monotonic() < give_up_s:
            for name, session in sessions.items():
                for job in session.list_jobs():
                    if job["status"] == "RUNNING":
                        return name, str(job["job_id"])
            time.sleep(0.5)
        raise AssertionError("no network works on a round")
    finally:
        for session in sessions.values():
            session.close()
