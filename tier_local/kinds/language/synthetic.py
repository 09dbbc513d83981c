"""Synthetic records, for previewing a dataset's format without showing patient data."""

import json
from string import ascii_uppercase

from contracts.task.data import ChoicesData, LanguageData, TextData
from tier_local.kinds.language.chat_templates import join_reasoning
from tier_local.kinds.language.layouts import Conversation, Turn
from tier_local.kinds.language.multiple_choice import format_question

_TEXTS = {
    "system": "You help the doctors of a hospital.",
    "user": "How much examplin does an adult take in a day?",
    "assistant": "Two tablets: one in the morning and one in the evening.",
}
_OPTIONS = ("one tablet", "two tablets", "three tablets", "four tablets")


def build_synthetic_conversation(line: bytes, data: LanguageData, has_options: bool) -> Conversation:
    """Build a record with placeholder text, to preview a task's format without showing patient data.

    Args:
        line: A real record. In a chat task, its sequence of roles is copied; its text is never used.
        data: The `data` section of the task spec.
        has_options: Whether to build a multiple-choice question.
    """
    if isinstance(data, TextData):
        return Conversation((_turn("user", _TEXTS["assistant"]),))
    question = format_question(_TEXTS["user"], _OPTIONS) if has_options else _TEXTS["user"]
    if isinstance(data, ChoicesData):
        return Conversation((_turn("user", question), _turn("assistant", data.labels[0])))
    turns = [_turn(turn["role"], _TEXTS[turn["role"]]) for turn in json.loads(line)["messages"]]
    if has_options:
        turns[-2:] = [_turn("user", question), _turn("assistant", f"{ascii_uppercase[1]}. {_OPTIONS[1]}")]
    if data.reasoning:
        turns[-1]["content"] = join_reasoning("One tablet lasts twelve hours.", turns[-1]["content"])
    return Conversation(tuple(turns), None if data.strata is None else data.strata[0])


def _turn(role: str, content: str) -> Turn:
    return {"role": role, "content": content}
