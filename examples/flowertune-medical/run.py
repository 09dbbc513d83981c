"""The medical challenge of the FlowerTune LLM Leaderboard (arXiv:2506.02961), at a CPU's scale."""

from collections.abc import Iterator
from pathlib import Path

from contracts.task.data import ChoicesData
from deploy.experiments import (
    Experiment,
    Options,
    Result,
    Row,
    partition_iid,
    read_rows,
    run_experiment,
    sample,
    split,
)
from deploy.experiments.conversations import build_conversation, generate_conversations, read_medquad
from deploy.experiments.datasets import find_file
from deploy.experiments.traffic import RoundRoles, count_hub_bytes
from deploy.simulation.consortium import draw_networks
from tier_local.kinds.language.medical_sets import Benchmark, MedicalSet, Question, load_benchmark

HERE = Path(__file__).resolve().parent
TASK_FILE = HERE / "task.toml"
PARTITIONS, PROPOSERS, VOTERS = 20, 2, 3
TRAINED_ALONE = 2
"""The partitions are identically distributed, so a few stand for all."""
QUESTIONS = 100
"""Per benchmark."""
BENCHMARKS = {
    "PubMedQA": "^pubmedqa.*test",
    "MedMCQA": "^medmcqa.*validation",
    "MedQA": "^medqa.*test",
    "CareQA": "^careqa",
}
BOARD_ROUNDS, BOARD_MIB = 200, 1418


def read_training_set(folder: Path) -> list[Row]:
    """Read the leaderboard's Medical Meadow flashcards, or MedQuAD."""
    path = find_file(folder, "flashcards|medquad")
    if path.is_dir():
        return read_medquad(path)
    return read_rows(path, lambda row: build_conversation(row["input"], row["output"]))


def compute_communication(experiment: Experiment) -> Result:
    """Count the bytes of this run, and of the leaderboard's 200 rounds if every proposal were accepted."""
    spec, rounds = experiment.spec, experiment.rounds
    draws = (draw_networks(spec, experiment.terms, n + 1, experiment.folders) for n in range(BOARD_ROUNDS))
    planned = [RoundRoles(proposers, voters, accepted=proposers) for proposers, voters in draws]
    return {
        "MiB per round in this run": count_hub_bytes(spec, rounds) / 2**20 / len(rounds),
        "MiB per round in 200 rounds": count_hub_bytes(spec, planned) / 2**20 / BOARD_ROUNDS,
        "MiB per round on the leaderboard": BOARD_MIB / BOARD_ROUNDS,
    }


def run(options: Options) -> Iterator[Result]:
    """Fine-tune SmolLM2 on 20 partitions, two per round, and evaluate it on four medical benchmarks."""
    if options.data:
        rows = read_training_set(options.data)
        benchmarks = {
            name: load_benchmark(find_file(options.data, pattern), MedicalSet(name.lower()))
            for name, pattern in BENCHMARKS.items()
        }
    else:
        rows = generate_conversations(100)
        questions = tuple(Question(f"Is {n} even?", "no" if n % 2 else "yes") for n in range(10))
        benchmarks = {"Generated": Benchmark(questions, ("yes", "no"))}
    train, test = split(rows, 0.02)
    networks = partition_iid(train, PARTITIONS)
    experiment = Experiment(TASK_FILE, networks, options, terms={"proposers": PROPOSERS, "voters": VOTERS})
    experiment.train_baselines(alone=list(networks)[:TRAINED_ALONE])
    experiment.train_federated()
    yield experiment.compare("Unseen answers: loss in nats per token", sample(test, QUESTIONS), "loss_nats")
    for name, benchmark in benchmarks.items():
        rows = [{"text": each.prompt.rstrip(), "label": each.label} for each in benchmark.questions]
        data = ChoicesData(kind="choices", labels=benchmark.labels, max_tokens=2048)
        yield experiment.compare(f"{name}: accuracy", sample(rows, QUESTIONS), "accuracy", data)
    yield compute_communication(experiment)


if __name__ == "__main__":
    run_experiment(HERE.name, run)
