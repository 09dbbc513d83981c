"""Conversations for the experiments with language models: MedQuAD, and generated ones."""

from hashlib import sha256
from pathlib import Path

from defusedxml import ElementTree

from collegium import InvalidInputError
from examples.common.datasets import GROUP, Row, read_rows


def build_conversation(prompt: str, completion: str) -> Row | None:
    """Return one exchange, grouped with all others that have its prompt; None if a text is empty."""
    texts = {"user": prompt.strip(), "assistant": completion.strip()}
    messages = [{"role": role, "content": text} for role, text in texts.items()]
    group = sha256(texts["user"].encode()).hexdigest()
    return {"messages": messages, GROUP: group} if all(texts.values()) else None


def read_medquad(folder: Path) -> list[Row]:
    """Read MedQuAD's repository of XML files, or JSON Lines files with `question` and `answer`.

    Questions whose answers the publisher has removed are left out.

    Raises:
        InvalidInputError: A file is malformed, or there is no answer.
    """
    rows: list[Row | None] = []
    for file in sorted(folder.rglob("*.xml")):
        try:
            pairs = ElementTree.parse(file).iter("QAPair")
        except ElementTree.ParseError as error:
            raise InvalidInputError(f"{file}: {error}") from error
        rows += [
            build_conversation(each.findtext("Question", ""), each.findtext("Answer", "")) for each in pairs
        ]
    for file in sorted(folder.glob("*.jsonl*")):
        rows += read_rows(file, lambda row: build_conversation(row["question"], row["answer"]))
    if not any(rows):
        raise InvalidInputError(f"{folder} is not a folder with MedQuAD's answers")
    return [row for row in rows if row]


def generate_conversations(count: int) -> list[Row]:
    """Return short exchanges that a model can learn in a few steps."""
    rows = (build_conversation(f"Bed {number}?", f"It is in ward {number % 3}.") for number in range(count))
    return [row for row in rows if row]
