"""One timed run of NVFlare's FedAvg recipe, provisioned and behind slow links: `python -m … FOLDER TOPOLOGY`.

With `client` for the topology, this file is the clients' training script.
"""

import json
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import torch

from deploy.consortium.deployed.hosts import THIS_MACHINE, Host
from tests.bench._size import TINY
from tests.bench._slow_link import RemoteMachine
from tests.bench._wan_task import FLAT_ROUNDS, WanTask

_PORT, _ADMIN = 8002, "admin@example.org"
_BUILDERS = (
    "workspace.WorkspaceBuilder",
    "static_file.StaticFileBuilder",
    "cert.CertBuilder",
    "signature.SignatureBuilder",
)
_TIMEOUT_S = 900.0


def run_job(task: WanTask, topology: str) -> None:
    """Train, and write the time from the job's submission to its last average, and that average's loss."""
    from nvflare.app_opt.pt.file_model_persistor import PTFileModelPersistor
    from nvflare.app_opt.pt.recipes.fedavg import FedAvgRecipe
    from nvflare.recipe import ProdEnv

    (work := task.folder / f"nvflare-{topology}").mkdir()
    clients = [f"site-{number}" for number in range(1 if TINY else len(task.hospitals))]
    kits = _provision(work, clients)
    _start(kits / "localhost", THIS_MACHINE)
    _wait_for(lambda: THIS_MACHINE.accepts_connections(_PORT))
    shared = RemoteMachine(_PORT) if topology == "slow_hub" else None
    for client in clients:
        _start(kits / client, (shared or RemoteMachine(_PORT)).host)
    _wait_for(
        lambda: all(f"New client {each}@" in (kits / "localhost/log.txt").read_text() for each in clients)
    )

    initial = task.built.spec.manifest.decode(task.built.adapter_file.read_bytes())
    torch.save(
        {name: torch.tensor(array) for name, array in initial.items()}, checkpoint := work / "initial.pt"
    )
    recipe = FedAvgRecipe(
        model_persistor=PTFileModelPersistor(source_ckpt_file_full_name=str(checkpoint)),
        min_clients=len(clients),
        num_rounds=FLAT_ROUNDS,
        train_script=__file__,
        train_args=f"{task.folder} client",
    )
    start_s, saved_s = time.time(), [0.0]
    job = recipe.execute(ProdEnv(str(kits / _ADMIN), login_timeout=60.0, username=_ADMIN))
    workspace = kits / "localhost" / job.get_job_id()

    def has_saved_last_average() -> bool:
        saved_s.extend(file.stat().st_mtime for file in workspace.glob("*/FL_global_model.pt"))
        trained_s = [file.stat().st_mtime for file in task.folder.glob(f"trained-*-{FLAT_ROUNDS}")]
        return len(trained_s) == len(clients) and max(saved_s) > max(trained_s)

    # Ending the job takes NVFlare further seconds, which do not count.
    _wait_for(has_saved_last_average)
    (saved,) = Path(job.get_result()).rglob("FL_global_model.pt")
    for file in task.folder.glob("trained-*"):
        file.unlink()
    final = {name: tensor.numpy() for name, tensor in torch.load(saved, weights_only=True)["model"].items()}
    (task.folder / "rounds.json").write_text(json.dumps([(max(saved_s) - start_s, task.evaluate(final))]))


def run_client(task: WanTask) -> None:
    """Train every round that NVFlare's Client API delivers."""
    import nvflare.client as flare

    flare.init()
    hospital = int(flare.get_site_name().removeprefix("site-"))
    while flare.is_running():
        received = flare.receive()
        parent, number = (
            {name: each.numpy() for name, each in received.params.items()},
            received.current_round + 1,
        )
        trained, examples = task.train(hospital, parent, number)
        (task.folder / f"trained-{hospital}-{number}").touch()
        params = {name: torch.tensor(array) for name, array in trained.items()}
        flare.send(flare.FLModel(params=params, meta={"NUM_STEPS_CURRENT_ROUND": examples}))


def _provision(work: Path, clients: list[str]) -> Path:
    participants: list[dict[str, object]] = [
        {"name": "localhost", "type": "server", "fed_learn_port": _PORT},
        {"name": _ADMIN, "type": "admin", "role": "project_admin"},
        *({"name": name, "type": "client"} for name in clients),
    ]
    project = {
        "api_version": 3,
        "name": "flat",
        "participants": [each | {"org": "flat"} for each in participants],
        "builders": [{"path": f"nvflare.lighter.impl.{name}"} for name in _BUILDERS],
    }
    (work / "project.yml").write_text(json.dumps(project))
    subprocess.run(["nvflare", "provision", "-p", "project.yml", "-w", "."], cwd=work, check=True)
    return work / "flat" / "prod_00"


def _start(kit: Path, host: Host) -> None:
    """Start a kit's process, which ends with the PID namespace."""
    subprocess.Popen(host.command([kit / "startup" / "sub_start.sh", "--once"]), cwd=kit)


def _wait_for(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + _TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline_s:
            raise TimeoutError("NVFlare made no progress; see its output")
        time.sleep(0.1)


if __name__ == "__main__":
    if sys.argv[2] == "client":
        run_client(WanTask(Path(sys.argv[1])))
    else:
        run_job(WanTask(Path(sys.argv[1])), sys.argv[2])
