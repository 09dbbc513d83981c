"""The medical challenge of the FlowerTune LLM Leaderboard (arXiv:2506.02961), at a CPU's scale."""

import json
from collections.abc import Iterator
from pathlib import Path

import collegium
from examples.common.conversations import generate_conversations
from examples.common.datasets import sample, split
from examples.common.experiment import Comparison, Options, Result, run_experiment
from examples.common.medical_exams import PARTITIONS, find_exams, read_training_set

HERE = Path(__file__).resolve().parent
TERMS = {"proposers": 2, "voters": 3}
TRAINED_ALONE = ("network-1", "network-2")
"""The partitions are identically distributed, so a few stand for all."""
QUESTIONS = 100
"""Per benchmark."""
BOARD_ROUNDS, BOARD_MIB = 200, 1418


def generate_exam(file: Path) -> Path:
    """Write a few questions in MedQA's format."""
    choices = {"A": "even", "B": "odd", "C": "both", "D": "neither"}
    rows = ({"question": f"What is {n}?", "options": choices, "answer_idx": "AB"[n % 2]} for n in range(4))
    file.write_text("\n".join(map(json.dumps, rows)))
    return file


def estimate_mib_per_round(spec: collegium.TaskSpec, rounds: int) -> float:
    """Return the model data that moves to and from the hub if every proposal is accepted."""
    return collegium.estimate_traffic(spec, PARTITIONS, rounds=rounds, **TERMS) / 2**20 / rounds


def run(options: Options) -> Iterator[Result]:
    """Fine-tune SmolLM2 on 20 partitions, two per round, and evaluate it on four medical benchmarks."""
    if options.data:
        rows = read_training_set(options.data)
        exams = find_exams(options.data)
    else:
        rows, exams = generate_conversations(100), {"MedQA": generate_exam(options.out / "exam.jsonl")}
    train, test = split(rows, 0.02)
    task = options.load_task(HERE / "task.toml")
    trained = options.simulate(task, train, networks=PARTITIONS, terms=TERMS, baselines=TRAINED_ALONE)
    unseen = trained.evaluate(sample(test, QUESTIONS), num_generated=0)
    yield Comparison("Unseen answers: loss in nats per token", unseen, "loss_nats")
    for name, file in exams.items():
        evaluation = trained.evaluate(file, medical_set=name.lower(), limit=QUESTIONS, num_generated=0)
        yield Comparison(f"{name}: accuracy", evaluation, "accuracy")
    yield {
        "MiB per round in this run": estimate_mib_per_round(trained.spec, len(trained.rounds)),
        "MiB per round in 200 rounds": estimate_mib_per_round(trained.spec, BOARD_ROUNDS),
        "MiB per round on the leaderboard": BOARD_MIB / BOARD_ROUNDS,
    }


if __name__ == "__main__":
    run_experiment(HERE.name, run)
