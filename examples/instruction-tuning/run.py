"""Instruction tuning on three data sets, one per network, after arXiv:2402.07792."""

from collections.abc import Iterator
from pathlib import Path

from examples.common.conversations import build_conversation, generate_conversations, read_medquad
from examples.common.datasets import Row, find_file, read_rows, sample, split
from examples.common.experiment import Comparison, Options, Result, run_experiment

HERE = Path(__file__).resolve().parent
TRAINING_EXAMPLES, TEST_EXAMPLES = 470, 40
"""The limits for each data set."""
MAX_PROMPT_CHARACTERS = 300


def parse_dolly(row: Row) -> Row | None:
    """Parse a line of `databricks-dolly-15k.jsonl`."""
    return build_conversation(f"{row['instruction']}\n{row['context']}", row["response"])


def parse_oasst(row: Row) -> Row | None:
    """Return the first exchange of a list of `messages`, or of an English tree with its best reply."""
    if "messages" in row:
        prompt, reply, *_ = row["messages"]
        return build_conversation(prompt["content"], reply["content"])
    prompt = row["prompt"]
    best = next((reply for reply in prompt["replies"] if reply.get("rank") == 0), None)
    return build_conversation(prompt["text"], best["text"]) if best and prompt["lang"] == "en" else None


def read_datasets(folder: Path) -> dict[str, list[Row]]:
    """Read the three data sets from one folder."""
    return {
        "dolly": read_rows(find_file(folder, "dolly"), parse_dolly),
        "openassistant": read_rows(find_file(folder, "oasst"), parse_oasst),
        "medquad": read_medquad(find_file(folder, "medquad")),
    }


def run(options: Options) -> Iterator[Result]:
    """Fine-tune on Dolly, OpenAssistant and MedQuAD, and test on all three."""
    if options.data:
        datasets = read_datasets(options.data)
    else:
        datasets = {f"generated-{at + 1}": generate_conversations(24)[at::3] for at in range(3)}
    examples, tests = [], []
    for name, rows in datasets.items():
        distinct = {
            str(row): row for row in rows if len(row["messages"][0]["content"]) <= MAX_PROMPT_CHARACTERS
        }
        train, test = split(distinct.values(), 0.25)
        examples += [{**row, "source": name} for row in sample(train, TRAINING_EXAMPLES)]
        tests.append(test)
    size = min(TEST_EXAMPLES, *map(len, tests))
    combined = [row for test in tests for row in sample(test, size)]
    for method, file in {"LoRA": "lora.toml", "Full fine-tuning": "full.toml"}.items():
        trained = options.simulate(options.load_task(HERE / file), examples, site_column="source")
        evaluation = trained.evaluate(combined, num_generated=0)
        yield Comparison(f"{method}: loss in nats per token", evaluation, "loss_nats")


if __name__ == "__main__":
    run_experiment(HERE.name, run)
