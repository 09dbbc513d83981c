"""Conversion of a file's rows to records, given the roles of its columns.

The output is a JSON line for `tier_local.learning.data.records`, which does the validation against the task.
"""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from string import ascii_uppercase
from typing import Any, Self, get_args

from contracts.task.data import (
    ChatData,
    ChoicesData,
    Data,
    LanguageData,
    TextData,
    TrainerRole,
    require_language_data,
)
from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import has_value, match_label, parse_cell, parse_text
from tier_local.learning.data.image_scale import store_image
from tier_local.learning.data.image_table import DICOM_PATIENT, ImageTable
from tier_local.learning.data.layout import Converter, Header, Layout, describe_columns, get_nested
from tier_local.learning.data.notes import refuse_divided_notes
from tier_local.learning.data.patient_ids import parse_patient
from tier_local.learning.data.records import InvalidRecordError
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import Row, simplify_name
from tier_local.learning.kinds.fields import convert_to_json
from tier_local.learning.kinds.language.chat_templates import join_reasoning, split_reasoning
from tier_local.learning.kinds.language.columns import (
    MEDIA_PLACEHOLDER,
    REQUEST_COLUMNS,
    describe_format,
    detect_columns,
    is_media_field,
    resolve_roles,
)
from tier_local.learning.kinds.language.extraction import ANY_JSON, Extraction, format_json, parse_structure
from tier_local.learning.kinds.language.label_sets import SEPARATE_ROWS, LabelSets
from tier_local.learning.kinds.language.multiple_choice import (
    OptionParser,
    format_question,
    infer_option_parser,
    match_letter,
)

_ROLE_ALIASES = {
    "developer": "system",
    "human": "user",
    "patient": "user",
    "doctor": "assistant",
    "gpt": "assistant",
    "chatgpt": "assistant",
    "bot": "assistant",
    "model": "assistant",
}
_ROLE_KEYS, _CONTENT_KEYS = ("role", "from", "speaker"), ("content", "value", "text")
"""Keys under which datasets store a message's role and content."""
_CHAT_ROLES = frozenset(("system", "user", "assistant", "tool", *_ROLE_ALIASES)) - {"patient", "doctor"}
"""The roles that mark a message. A patient or a doctor may as well be an extracted entity."""
_REASONING_KEYS = ("reasoning_content", "reasoning", "thinking")
_TOOL_KEYS = ("tool_calls", "function_call", "tool_call_id")
_MEDIA_TYPES = ("image", "audio", "video")
_PART_TYPES = (
    *("text", "thinking", "reasoningContent", "refusal", "tool_use", "toolUse"),
    *(form.format(each) for each in _MEDIA_TYPES for form in ("{}", "{}_url", "input_{}", "output_{}")),
)
"""The types of an assistant's content parts, or in Bedrock's format their keys."""
_WEIGHT_KEYS = ("weight", "train", "loss")
_OPTION_KEYS = ("key", "value", "text", "label")
_KNOWN_KEYS = frozenset((*_ROLE_KEYS, *_CONTENT_KEYS, *_REASONING_KEYS, *_TOOL_KEYS, *_WEIGHT_KEYS))
_MEDIA = re.compile("|".join(_MEDIA_TYPES))
_IMAGE_MARKER = re.compile(r"\s*<image>\s*")
_UNSUPPORTED_MEDIA = "audio and video are not supported, and images only through --column image=NAME"
NO_LABELS = "none"
_ANNOTATIONS = "answers.text"
"""SQuAD's column, which lists each annotator's answer."""
_SYNTHETIC = {
    "system": "You help the doctors of a hospital.",
    "user": "How much examplin does an adult take in a day?",
    "assistant": "Two tablets: one in the morning and one in the evening.",
}
_DOSES = ("one tablet", "two tablets", "three tablets", "four tablets")

Turn = dict[str, Any]


@dataclass(frozen=True)
class Conversation:
    """One row, normalized to chat messages.

    Attributes:
        turns: The messages, each with `role` and `content`.
        stratum: The row's stratum, if it names one.
        choice: In a multiple-choice row, the letter and text of the correct option.
        patient: The patient's identifier, if the file has such a column. It is never written to a file.
        image: The cell with the image that precedes the first prompt, if the file has such a column.
    """

    turns: tuple[Turn, ...]
    stratum: str | None = None
    choice: tuple[str, str] | None = None
    patient: str | None = None
    image: Any = None

    def to_json_line(self, data: Data) -> bytes:
        """Serialize the row as one line of the trainer's JSON Lines format, without the newline.

        A chat task gets `messages`, plus `stratum` if it has strata. A classification task gets `text` and
        `label`, where the label is matched to the task's labels ignoring case. A text task gets `text`.

        Raises:
            InvalidRecordError: The row does not fit the task, or is not valid Unicode.
        """
        fields = self._build_fields(data := require_language_data(data))
        if data.image:
            fields["image"] = store_image(convert_to_json(self.image), data.image)
        return _json(fields)

    def _build_fields(self, data: LanguageData) -> dict[str, Any]:
        if isinstance(data, TextData):
            if len(self.turns) != 1:
                raise InvalidRecordError(
                    "note", "a text task needs one column: name it with --column note=NAME"
                )
            return {"text": self.turns[0]["content"]}
        if isinstance(data, ChatData):
            return {"messages": self.turns} | ({"stratum": self.stratum} if data.strata else {})
        turns = self.turns
        if turns and turns[0]["role"] == "system":
            if turns[0]["content"] != data.system:
                raise InvalidRecordError(
                    "system",
                    "differs from the task's system prompt, which all records of a choices task share",
                )
            turns = turns[1:]
        if [turn["role"] for turn in turns] != ["user", "assistant"]:
            raise InvalidRecordError(
                "messages", "a choices task needs exactly one user and one assistant message"
            )
        letter, text = self.choice or ("", turns[1]["content"])
        label = letter if letter in data.labels else match_label(text, data.labels)
        return {"text": turns[0]["content"], "label": label}


@dataclass(frozen=True)
class ConversationLayout(Layout):
    """The roles of a file's columns, and the parser for its rows.

    A role may have several columns. For `options` each holds one option; for other roles the first filled one
    is used.
    """

    option_parser: OptionParser = match_letter
    """How completions refer to options in multiple-choice data."""
    has_wrapped_completions: bool = False
    """Whether the column is BigBio's `answer`, in which every cell is a list of one text."""
    label_sets: LabelSets = SEPARATE_ROWS

    @classmethod
    def detect(cls, file: RowFile, named: Mapping[str, str], multi_label: bool | None = None) -> Self:
        """Read a data file to detect which columns hold the prompt, the completion and so on.

        For multiple-choice data, also infers whether answers name an option by letter, text or number.

        Args:
            file: The data file.
            named: Column names by role, as given by the user; they override detection.
            multi_label: Whether lists of labels are sets, if the task settles that.

        Raises:
            InvalidInputError: Required columns are missing, or it is unclear whether options are numbered
                from 0 or 1.
        """
        columns, unused = detect_columns(file, resolve_roles(named), multi_label=multi_label)
        layout = cls(columns, unused)
        if (
            isinstance(images := layout.open(file), ImageTable)
            and "patient" not in columns
            and any(images.complete(row).get(DICOM_PATIENT) for row in Header(file).rows)
        ):
            layout = cls({**columns, "patient": (DICOM_PATIENT,)}, unused)
        refuse_divided_notes(file, layout)
        if "labels" in columns:
            layout = replace(layout, label_sets=LabelSets.detect(layout.open(file), layout.columns))
        layout = replace(layout, unused=(*unused, *layout._find_unused_message_fields(file)))
        rows = (row.fields for row in file.rows() if isinstance(row.fields, Mapping))
        completions = filter(has_value, (layout._value(fields, "completion") for fields in rows))
        is_wrapped = "answer" in map(simplify_name, columns.get("completion", ())) and all(
            isinstance(each, list) and [isinstance(item, str) for item in each] == [True]
            for each in completions
        )
        layout = replace(layout, has_wrapped_completions=is_wrapped)
        if "options" not in columns:
            return layout
        # Use all rows, because files are often sorted by label.
        if (option_parser := infer_option_parser(layout._completions_with_options(file))) is None:
            raise InvalidInputError(
                f"{file.path}: cannot tell whether the numeric answers count options from 0 or 1; use "
                "letters instead"
            )
        return replace(layout, option_parser=option_parser)

    def __str__(self) -> str:
        return f"{describe_format(self.columns)} {describe_columns(self.columns, self.unused)}"

    def open(self, file: RowFile) -> RowFile:
        """Return the file with the images that it names, and with their patients."""
        if "image" not in self.columns:
            return file
        return ImageTable(file.path, file.format, source=file, column=self.columns["image"][0])

    def read(self, file: RowFile, convert: Converter | None = None) -> Iterator[Row]:
        """Return the rows, with their images and their whole sets of labels."""
        rows = self.open(file).rows()
        return (
            self.label_sets.merge_rows(rows, self.columns["labels"][0]) if "labels" in self.columns else rows
        )

    def parse_row(
        self, fields: Mapping[str, Any], *, with_target: bool = True, extraction: Extraction | None = None
    ) -> Conversation:
        """Convert a row, given as values by column name, to chat messages.

        Multiple-choice options are appended to the prompt. Assistant messages before the first prompt and
        user messages after the last completion are dropped. Without `with_target`, a placeholder stands in
        for the last completion. With `extraction`, every completion is a JSON value in its canonical form.

        Raises:
            InvalidRecordError: The prompt or completion is missing, or a field is malformed, or a
                completion does not fit the schema.
        """
        patient = parse_patient(self._value(fields, "patient")) if "patient" in self.columns else None
        if "note" in self.columns:
            return Conversation((_turn("user", self._text(fields, "note")),), patient=patient)
        stratum = self._text(fields, "stratum") or None
        system = parse_text("system", _join_text_parts(self._value(fields, "system")))
        if "messages" in self.columns and (
            "prompt" not in self.columns or has_value(self._value(fields, "messages"))
        ):
            turns = _turns("messages", self._read_prompt(fields, "messages"), "user", extraction)
            choice = None
        else:
            options = self._options(fields)
            choice = self._choice(fields, options) if options and with_target else None
            turns = [*self._history(fields), *self._prompt_turns(fields, options, extraction)]
            if choice:
                turns.append(_turn("assistant", f"{choice[0]}. {choice[1]}"))
            elif with_target and extraction and extraction.allows_null and self._is_null(fields):
                turns.append(_turn("assistant", format_json(None)))
            elif with_target:
                turns += self._completion_turns(fields, extraction)
        if not with_target and turns[-1]["role"] != "assistant":
            turns.append(_turn("assistant", "?"))
        turns = [_normalize(turn, extraction) for turn in _trim_turns(turns)]
        if with_target and (reasoning := self._text(fields, "reasoning")):
            turns[-1] = _add_reasoning("reasoning", turns[-1], reasoning)
        if system and turns and turns[0]["role"] != "system":
            turns = [_turn("system", system), *turns]
        return Conversation(tuple(turns), stratum, choice, patient, self._value(fields, "image"))

    @property
    def has_bare_texts(self) -> bool:
        """Whether each prompt is one text, in a column that is not named like a question or instruction."""
        names = set(map(simplify_name, self.columns.get("prompt", ())))
        roles = self.columns.keys() - {"patient", "stratum"}
        return roles == {"prompt", "completion"} and names.isdisjoint(REQUEST_COLUMNS)

    @property
    def trainer_roles(self) -> dict[str, str]:
        """The role of each column that a plugin's trainer may get."""
        return {name: role for role in get_args(TrainerRole) for name in self.columns.get(role, ())}

    def add_trainer_columns(self, line: bytes, fields: Mapping[str, Any], roles: Mapping[str, str]) -> bytes:
        """Add a row's cells to its line, under the names that the task's `trainer_roles` give them.

        Raises:
            InvalidRecordError: No column of the file has one of these roles.
        """
        cells = {}
        for role in dict.fromkeys(roles.values()):
            names, own = sorted(name for name in roles if roles[name] == role), self.columns.get(role, ())
            if set(names) <= set(own):
                own = tuple(names)
            if len(own) != len(names):
                raise InvalidRecordError(
                    role, f"the task's trainer reads it as {', '.join(names)}; pass --column {role}=NAME"
                )
            for name, column in zip(names, own, strict=True):
                cells[name] = _copy_cell(role, get_nested(fields, column))
        return _json(json.loads(line) | {"trainer_columns": json.dumps(cells, ensure_ascii=False)})

    def _completion_turns(self, fields: Mapping[str, Any], extraction: Extraction | None) -> list[Turn]:
        if "labels" not in self.columns:
            return _turns("completion", self._read_completion(fields, extraction), "assistant", extraction)
        labels = self.label_sets.parse(self._value(fields, "labels"))
        return [_turn("assistant", "; ".join(labels) or NO_LABELS)]

    def _read_completion(self, fields: Mapping[str, Any], extraction: Extraction | None) -> Any:
        """Return the completion's cell, with an object or a list as JSON text unless it holds messages."""
        value = self._value(fields, "completion")
        if not isinstance(value, Mapping | list) or _has_messages(value):
            return value
        text = None
        if self.has_wrapped_completions or value is get_nested(fields, _ANNOTATIONS):
            text = "\n".join(dict.fromkeys(parse_text("completion", each) for each in value))
        return _format_completion(value, text, extraction)

    def _find_unused_message_fields(self, file: RowFile) -> list[str]:
        names: set[str] = set()
        for fields in (row.fields for row in file.rows() if isinstance(row.fields, Mapping)):
            for role in ("messages", "prompt", "completion"):
                value = self._value(fields, role)
                turns = parse_cell(value) if role == "messages" else value
                if _has_messages(turns) if role == "completion" else _has_turns(turns):
                    keys = (key for turn in turns if isinstance(turn, Mapping) for key in turn)
                    for key in set(map(str, keys)) - _KNOWN_KEYS:
                        # Any other key could be a record's text.
                        names.add(f"{role}.{key if re.fullmatch('[a-z_]+', key) else '*'}")
        return sorted(names)

    def _value(self, fields: Mapping[str, Any], field: str) -> Any:
        values = (get_nested(fields, name) for name in self.columns.get(field, ()))
        return next(filter(has_value, values), None)

    def _text(self, fields: Mapping[str, Any], field: str) -> str:
        return parse_text(field, self._value(fields, field))

    def _is_null(self, fields: Mapping[str, Any]) -> bool:
        return {fields[name] is None for name in self.columns.get("completion", ()) if name in fields} == {
            True
        }

    def _read_prompt(self, fields: Mapping[str, Any], role: str) -> Any:
        """Return a prompt or messages, without the marker of the image that has a column of its own."""
        value = self._value(fields, role)
        if "image" not in self.columns:
            return value
        if not _has_turns(turns := parse_cell(value) if role == "messages" else value):
            return _remove_image_marker(value)
        for index, turn in enumerate(turns):
            if isinstance(turn, Mapping) and any(
                _turn(turn.get(key), "")["role"] == "user" for key in _ROLE_KEYS
            ):
                plain = {key: _remove_image_marker(turn[key]) for key in _CONTENT_KEYS if key in turn}
                return [*turns[:index], {**turn, **plain}, *turns[index + 1 :]]
        return turns

    def _prompt_turns(
        self, fields: Mapping[str, Any], options: Sequence[str], extraction: Extraction | None
    ) -> list[Turn]:
        prompt = self._read_prompt(fields, "prompt")
        if _has_turns(prompt):
            return _turns("prompt", prompt, "user", extraction)
        if not (text := parse_text("prompt", prompt)) and "image" not in self.columns:
            raise InvalidRecordError("prompt", "empty")
        if options:
            text = format_question(text, options)
        parts = (self._text(fields, "context"), text, self._text(fields, "input"))
        if MEDIA_PLACEHOLDER.search(content := "\n".join(part for part in parts if part)):
            raise InvalidRecordError("prompt", _UNSUPPORTED_MEDIA)
        return [_turn("user", content)]

    def _history(self, fields: Mapping[str, Any]) -> list[Turn]:
        """Parse Alpaca's `history` column, a list of (prompt, completion) pairs."""
        pairs = parse_cell(self._value(fields, "history")) or []
        try:
            return [
                _turn(role, parse_text("history", text))
                for prompt, completion in pairs
                for role, text in (("user", prompt), ("assistant", completion))
            ]
        except (TypeError, ValueError):
            raise InvalidRecordError("history", "not a list of (prompt, completion) pairs") from None

    def _options(self, fields: Mapping[str, Any]) -> list[str]:
        columns = self.columns.get("options", ())
        found = (
            [get_nested(fields, name) for name in columns]
            if len(columns) > 1
            else parse_cell(self._value(fields, "options"))
        )
        if isinstance(found, list) and all(
            isinstance(o, Mapping) and {"key", "value"} <= o.keys() for o in found
        ):
            found = {str(option["key"]): option["value"] for option in found}
        if isinstance(found, Mapping):
            found = found["text"] if isinstance(found.get("text"), list) else _sort_options(found)
        if found is not None and not isinstance(found, list):
            raise InvalidRecordError("options", "not a list")
        options = [parse_text("options", option) for option in found or ()]
        while options and not options[-1]:
            options.pop()
        if len(options) > len(ascii_uppercase):
            raise InvalidRecordError("options", f"more than {len(ascii_uppercase)}")
        return options

    def _completions_with_options(self, file: RowFile) -> Iterator[tuple[str, Sequence[str]]]:
        """Yield each row's completion with its options."""
        for row in file.rows():
            with suppress(InvalidRecordError):
                if isinstance(row.fields, Mapping):
                    yield self._text(row.fields, "completion"), self._options(row.fields)

    def _choice(self, fields: Mapping[str, Any], options: Sequence[str]) -> tuple[str, str]:
        """Return the letter and text of the option that the completion refers to."""
        index = self.option_parser(self._text(fields, "completion"), options)
        if index is None:
            raise InvalidRecordError("completion", "matches none of the options")
        return ascii_uppercase[index], options[index]


def build_synthetic_conversation(line: bytes, data: LanguageData, has_options: bool) -> Conversation:
    """Build a record with placeholder text, to preview a task's format without showing patient data.

    Args:
        line: A real record. In a chat task, its sequence of roles is copied; its text is never used.
        data: The `data` section of the task spec.
        has_options: Whether to build a multiple-choice question.
    """
    if isinstance(data, TextData):
        return Conversation((_turn("user", _SYNTHETIC["assistant"]),))
    question = format_question(_SYNTHETIC["user"], _DOSES) if has_options else _SYNTHETIC["user"]
    if isinstance(data, ChoicesData):
        return Conversation((_turn("user", question), _turn("assistant", data.labels[0])))
    turns = [_turn(turn["role"], _SYNTHETIC[turn["role"]]) for turn in json.loads(line)["messages"]]
    if has_options:
        turns[-2:] = [_turn("user", question), _turn("assistant", f"{ascii_uppercase[1]}. {_DOSES[1]}")]
    if data.json_schema is not None:
        value = format_json({"drug": "examplin", "tablets": 2})
        turns = [_turn("assistant", value) if turn["role"] == "assistant" else turn for turn in turns]
    if data.reasoning:
        turns[-1]["content"] = join_reasoning("One tablet lasts twelve hours.", turns[-1]["content"])
    return Conversation(tuple(turns), None if data.strata is None else data.strata[0])


def _copy_cell(role: str, value: Any) -> Any:
    """Return a cell as JSON data, without the fields of its messages or options that are not used."""
    value = parse_cell(value) if role == "messages" else value
    if (role in ("messages", "prompt") and _has_turns(value)) or (
        role == "completion" and _has_messages(value)
    ):
        turns = (turn for turn in value if isinstance(turn, Mapping))
        return list(map(_copy_turn, turns))
    if role == "options" and isinstance(options := parse_cell(value), Mapping | list):
        is_keyed_by_letter = isinstance(options, Mapping) and not isinstance(options.get("text"), list)
        if not is_keyed_by_letter and (kept := _keep_keys(options, _OPTION_KEYS)) != options:
            value = json.dumps(convert_to_json(kept)) if isinstance(value, str) else kept
    elif role == "content" and isinstance(value, list):
        value = _keep_keys(value, ("type", "text"))
    # An empty text stays one: a script would write "None" into its prompts.
    return value if isinstance(value, str) else convert_to_json(value)


def _copy_turn(turn: Mapping[str, Any]) -> Turn:
    copy = {key: _copy_cell(key, turn[key]) for key in turn if key in _KNOWN_KEYS}
    if _turn(turn.get("role"), "")["role"] == "assistant" and _is_json_response(turn.get("content")):
        copy["content"] = convert_to_json(turn["content"])
    return copy


def _keep_keys(value: Any, keys: Sequence[str]) -> Any:
    """Return an object, or each object in a list, with only these keys."""
    if isinstance(value, list):
        return [_keep_keys(each, keys) for each in value]
    return {key: value[key] for key in value if key in keys} if isinstance(value, Mapping) else value


def _sort_options(options: Mapping[str, Any]) -> list[Any]:
    """Return the options sorted by key if the keys are letters, otherwise in their given order."""
    letters = sorted(name.upper() for name in options)
    if not all(len(letter) == 1 and letter in ascii_uppercase for letter in letters):
        return list(options.values())
    if "".join(letters) != ascii_uppercase[: len(letters)]:
        raise InvalidRecordError("options", "a letter is missing or repeated")
    return [options[name] for name in sorted(options, key=str.upper)]


def _turn(role: object, content: object) -> Turn:
    if isinstance(role, str):
        role = role.strip().casefold()
        role = _ROLE_ALIASES.get(role, role)
    content = _join_text_parts(content)
    return {"role": role, "content": content.strip() if isinstance(content, str) else content}


def _join_text_parts(content: object) -> object:
    """Join OpenAI-style content parts into one string; return other values unchanged."""
    if isinstance(content, list) and all(map(_is_text, content)):
        return "\n".join(str(part["text"]) for part in content)
    return content


def _remove_image_marker(content: Any) -> Any:
    """Remove the first of LLaVA's `<image>`, or of TRL's empty `{"type": "image"}`."""
    if isinstance(content, list):
        markers = [at for at, part in enumerate(content) if _is_image_marker(part)]
        return [part for at, part in enumerate(content) if at not in markers[:1]]
    return _IMAGE_MARKER.sub("\n", content, count=1).strip() if isinstance(content, str) else content


def _is_image_marker(part: object) -> bool:
    return isinstance(part, Mapping) and {key: part[key] for key in part if part[key]} == {"type": "image"}


def _is_text(part: object) -> bool:
    return isinstance(part, Mapping) and part.get("type", "text") == "text" and "text" in part


def _is_media(part: object) -> bool:
    # Arrow gives every part every key, with None for those that it lacks.
    names = (part.get("type"), *(key for key in part if part[key])) if isinstance(part, Mapping) else ()
    return any(_MEDIA.search(str(name)) for name in names)


def _has_turns(value: object) -> bool:
    """Return whether the value is a list of messages, as opposed to text or a list of strings."""
    return isinstance(value, list) and any(isinstance(part, Mapping) for part in value)


def _has_messages(value: object) -> bool:
    """Return whether a completion is a list of messages, as opposed to one of extracted objects."""
    return isinstance(value, list) and any(
        str(part.get(role)).strip().casefold() in _CHAT_ROLES and part.keys() & {content, *_TOOL_KEYS}
        for part in value
        if isinstance(part, Mapping)
        for role, content in (("role", "content"), ("from", "value"))
    )


def _format_completion(value: Any, text: str | None, extraction: Extraction | None) -> str:
    """Return an object or a list as JSON, or the `text` that it only wraps.

    Under a schema, `["asthma"]` is the value itself, so only a text that holds JSON counts as wrapped.
    """
    if text is not None and (extraction is None or text == "null" or parse_structure(text) is not None):
        return text
    return (extraction or ANY_JSON).format_cell(value)


def _is_json_response(content: object) -> bool:
    """Return whether an assistant's content is an object or a list of its own, and not content parts."""
    if not isinstance(content, list):
        return isinstance(content, Mapping)
    parts = [part for part in content if isinstance(part, Mapping)]
    filled = [[key for key in part if part[key] is not None] for part in parts]
    is_typed = any(part.get("type") in _PART_TYPES for part in parts)
    return not (is_typed or (filled and all(len(keys) == 1 and keys[0] in _PART_TYPES for keys in filled)))


def _read_response(content: Any, extraction: Extraction | None) -> Any:
    """Return an assistant's content as text, if it is a JSON value or has only text parts."""
    if _is_json_response(content):
        return _format_completion(content, None, extraction)
    if isinstance(content, list) and isinstance(text := _join_text_parts(content), str):
        return _format_completion(content, text.strip(), extraction)
    return format_json(None) if content is None and extraction and extraction.allows_null else content


def _normalize(turn: Turn, extraction: Extraction | None) -> Turn:
    content = turn["content"]
    # Any other message is rejected later.
    if (
        extraction
        and turn["role"] == "assistant"
        and isinstance(content, str | int | float)
        and content != ""
    ):
        return turn | {"content": extraction.normalize(parse_text("completion", content))}
    return turn


def _trim_turns(turns: list[Turn]) -> list[Turn]:
    """Drop assistant greetings before the first prompt and user messages after the last completion."""
    system = [turn for turn in turns[:1] if turn["role"] == "system"]
    dialogue = turns[len(system) :]
    while len(dialogue) > 2 and dialogue[0]["role"] == "assistant":
        dialogue = dialogue[1:]
    while len(dialogue) > 2 and dialogue[-1]["role"] == "user":
        dialogue = dialogue[:-1]
    return [*system, *dialogue]


def _parse_turn(field: str, message: Mapping[str, Any], extraction: Extraction | None) -> Turn:
    """Convert one message. A field that would change what is learnt is either applied or refused."""
    role, content = (
        next((message[key] for key in keys if key in message), None) for keys in (_ROLE_KEYS, _CONTENT_KEYS)
    )
    turn = _turn(role, content)
    is_learnt = turn["role"] == "assistant"
    # Arrow cannot mix texts and lists in a column, so data sets store a prompt's parts as JSON.
    parts = parse_cell(content) if turn["role"] == "user" and str(content).startswith("[{") else content
    if not isinstance(parts, list) or (is_learnt and _is_json_response(parts)):
        parts = []
    if (
        any(is_media_field(key, value) for key, value in message.items())
        or any(map(_is_media, parts))
        or (turn["role"] == "user" and MEDIA_PLACEHOLDER.search(str(content)))
    ):
        raise InvalidRecordError(field, _UNSUPPORTED_MEDIA)
    if turn["role"] in ("tool", "function") or any(map(message.get, _TOOL_KEYS)):
        raise InvalidRecordError(field, "tool calls and their results are not supported")
    if any(message.get(key) not in (None, is_learnt) for key in _WEIGHT_KEYS):
        raise InvalidRecordError(
            field, "weights are not supported: all assistant messages are learnt, and no others"
        )
    if is_learnt:
        turn = _turn(role, _read_response(content, extraction))
    # Servers send the same text under several keys.
    texts = dict.fromkeys(parse_text(field, message.get(key)) for key in _REASONING_KEYS)
    reasoning = "\n".join(filter(None, texts))
    return _add_reasoning(field, turn, reasoning) if reasoning else turn


def _add_reasoning(field: str, turn: Turn, reasoning: str) -> Turn:
    if turn["role"] != "assistant" or not isinstance(turn["content"], str):
        raise InvalidRecordError(field, "reasoning must belong to an assistant's text")
    if split_reasoning(turn["content"])[0]:
        raise InvalidRecordError(field, "the completion already starts with reasoning")
    return turn | {"content": join_reasoning(reasoning, turn["content"])}


def _turns(field: str, value: Any, role: str, extraction: Extraction | None) -> list[Turn]:
    """Convert a message list or a text to messages. `RecordReader` validates them later."""
    value = parse_cell(value) if field == "messages" else value
    if _has_turns(value) or (field == "messages" and isinstance(value, list)):
        if not value or not all(isinstance(turn, Mapping) for turn in value):
            raise InvalidRecordError(field, "not a list of messages")
        turns = [_parse_turn(field, turn, extraction) for turn in value]
        # Many tools write a system message for every record, empty or not.
        if dialogue := [turn for turn in turns if turn["content"] or turn["role"] != "system"]:
            return dialogue
        raise InvalidRecordError(field, "empty")
    if not (text := parse_text(field, value)):
        raise InvalidRecordError(field, "empty")
    if field == "messages":
        raise InvalidRecordError(field, "not a list of messages; in a table, the cell must contain JSON")
    return [_turn(role, text)]


def _json(fields: Mapping[str, Any]) -> bytes:
    try:
        return json.dumps(fields, ensure_ascii=False).encode()
    except UnicodeEncodeError:
        raise InvalidRecordError("the record", "contains invalid Unicode") from None
    except TypeError:
        raise InvalidRecordError("messages", "neither text nor a number") from None
