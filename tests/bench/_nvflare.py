"""Flat FedAvg by NVFlare's recipe in its simulator, with one process per client for all rounds.

This file is both the job's script and, with a second argument, the clients' training script.
"""

import sys
from pathlib import Path

import torch

from tests.bench._engine_job import RESULT_FILE, EngineJob


def run_job(work: Path) -> None:
    """Run the job in the work folder, and write the final adapter there."""
    from nvflare.app_opt.pt.file_model_persistor import PTFileModelPersistor
    from nvflare.app_opt.pt.recipes.fedavg import FedAvgRecipe
    from nvflare.recipe import SimEnv

    job, checkpoint = EngineJob.read(work), work / "initial.pt"
    torch.save({name: torch.tensor(array) for name, array in job.read_initial_adapter().items()}, checkpoint)
    FedAvgRecipe(
        model_persistor=PTFileModelPersistor(source_ckpt_file_full_name=str(checkpoint)),
        min_clients=job.clients,
        num_rounds=job.terms["rounds"],
        train_script=__file__,
        train_args=f"{work} client",
    ).execute(SimEnv(num_clients=job.clients, workspace_root=str(work)))
    (saved,) = work.rglob("FL_global_model.pt")
    final = {name: tensor.numpy() for name, tensor in torch.load(saved, weights_only=True)["model"].items()}
    if len(list(work.glob("trained-*"))) != job.clients * job.terms["rounds"]:
        raise RuntimeError("a client failed, which would make the comparison unfair")
    (work / RESULT_FILE).write_bytes(job.spec.manifest.encode(final))


def run_client(work: Path) -> None:
    """Train every round that NVFlare's Client API delivers."""
    import nvflare.client as flare

    flare.init()
    job, client = EngineJob.read(work), int(flare.get_site_name().removeprefix("site-")) - 1
    while flare.is_running():
        received = flare.receive()
        parent = {name: tensor.numpy() for name, tensor in received.params.items()}
        trained, examples = job.train(client, parent, received.current_round + 1)
        (work / f"trained-{client}-{received.current_round}").touch()
        params = {name: torch.tensor(array) for name, array in trained.items()}
        flare.send(flare.FLModel(params=params, meta={"NUM_STEPS_CURRENT_ROUND": examples}))


if __name__ == "__main__":
    (run_client if sys.argv[2:] else run_job)(Path(sys.argv[1]))
