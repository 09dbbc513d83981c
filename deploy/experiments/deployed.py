"""An experiment through both real tiers on this machine: NVFlare, Flower, the hub and a local chain."""

from dataclasses import dataclass, replace

from rich.console import Console

from contracts.adapter.manifest import Tensors
from contracts.protocol.phase import Phase
from contracts.task.parent import extract_adapter
from deploy.consortium.deployed.networks import POISONING_BACKEND
from deploy.consortium.deployed.progress import RoundWatcher
from deploy.consortium.deployed.supervisor import ConsortiumError
from deploy.demo.profile import DEMO
from deploy.demo.run import DemoOptions, DemoRun
from deploy.experiments.experiment import Experiment


@dataclass(frozen=True)
class DeployedResult:
    """The final adapter, and the number of rounds in which each network's proposal was accepted."""

    adapter: Tensors
    accepted: dict[str, int]


def train_deployed(experiment: Experiment, malicious: str) -> DeployedResult:
    """Start a consortium as the demo does, run the task, and verify every round against the chain.

    Args:
        experiment: Must have two sites per network.
        malicious: The network that reverses and boosts its updates, and votes against all others.

    Raises:
        CommandError: A process or a round failed, or the verification did.
    """
    layout, terms, console = experiment.layout, experiment.terms, Console(stderr=True, highlight=False)
    names = tuple(experiment.folders)
    profile = replace(DEMO, name="prepared", draft=experiment.draft_file, networks=names).with_terms(
        **terms.model_dump(include={"rounds", "proposers", "voters", "tolerance_micronats"}),
        min_seats=len(names),
    )
    options = DemoOptions(
        seed=1,
        baselines=False,
        model_cache=experiment.options.model_cache,
        inner_backends={malicious: POISONING_BACKEND},
    )
    layout.make()
    run, accepted = DemoRun(profile, layout, options, console), dict.fromkeys(names, 0)
    try:
        nodes, hub = run.start(), run.hub
        task, watcher = run.create_task(nodes), RoundWatcher(hub.client, layout, hub.supervisor, console)
        by_address = {node.address: node.name for node in nodes}
        for number in range(1, terms.rounds + 1):
            played = watcher.follow(task, number, hub.client.task(task).terms.longest_round_s)
            if played.phase is Phase.ABORTED:
                raise ConsortiumError(f"round {number} was aborted; see {layout.logs}")
            for proposal in played.proposals:
                accepted[by_address[proposal.node]] += proposal.standing == "accepted"
        hub.run_command(*hub.verify_arguments(task))
        hub.client.download(
            hub.client.task(task).parent_digest, file := layout.folder / "deployed.safetensors"
        )
    finally:
        run.stop()
    return DeployedResult(extract_adapter(experiment.spec, file.read_bytes()), accepted)
