"""Detection of column roles (prompt, completion, …) from `--column` options and common column names.

Recognized formats: `messages`, prompt/completion, Alpaca, ShareGPT, text/label, and question/answer with or
without options. Names match as in `Header.find`, and `outer.0.inner` selects a nested field.

Users often concatenate datasets of different formats. The prompt, completion and messages roles can therefore
have several columns each, as long as no row fills more than one of them.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice, takewhile
from pathlib import Path
from string import ascii_lowercase
from typing import Any

from tier_local.common.errors import InvalidInputError
from tier_local.learning.data.cells import has_value, parse_cell
from tier_local.learning.data.image_files import IMAGE_SUFFIXES
from tier_local.learning.data.layout import Columns, Header, get_nested
from tier_local.learning.data.row_files import RowFile
from tier_local.learning.data.rows import PATIENT_COLUMNS, simplify_name

REQUEST_COLUMNS = ("prompt", "instruction", "question", "query")
"""The names of prompts that ask the model for something."""
COLUMN_ALIASES: Mapping[str, Sequence[str]] = {
    "messages": ("messages", "conversations", "conversation"),
    "prompt": (*REQUEST_COLUMNS, "text", "input"),
    "completion": ("completion", "output", "response", "answer", "answers.text", "label"),
    "context": ("contexts", "context.contexts", "context"),
    "options": ("options", "choices"),
    "input": ("input", "question"),
    "history": ("history",),
    "system": ("system", "system_prompt"),
    "stratum": ("stratum",),
    "patient": PATIENT_COLUMNS,
    "labels": (),
    "note": (),
    "reasoning": (),
    "image": (),
}
"""The column names that are recognized for each role, in order of priority.

`labels` holds a set of labels, and `note` a raw text. They are detected from the data, not by name.
The user must name `reasoning`, the text before a completion, and `image`, because they change what
the model learns. Only in a folder of images is the latter implied.
"""
_DATASET_FORMATS: Mapping[tuple[str, ...], str] = {
    ("messages",): "messages",
    ("conversations",): "ShareGPT",
    ("prompt", "completion"): "prompt and completion",
    ("instruction", "output"): "Alpaca",
    ("text", "label"): "text and label",
    ("question", "answer"): "question and answer",
}
_MAIN_ROLES = ("messages", "prompt", "completion")
_MAIN_NAMES = frozenset(name for role in _MAIN_ROLES for name in COLUMN_ALIASES[role])
_COMPLETE_ROLES = (
    {"messages"},
    {"prompt", "completion"},
    {"prompt", "labels"},
    {"note"},
    {"image", "completion"},
    {"image", "labels"},
)
_TARGET_ROLES = ("completion", "labels", "stratum")
_MAX_LIST_ITEMS = 20
_RATING = re.compile("labels?|ktotag|reward|issafe|(?:is)?(?:chosen|preferred|desirable|rejected)")
"""The columns in which TRL, LLaMA-Factory and others mark a completion as good or bad."""
_GRADE = re.compile("(?:overall|quality|reward)?(?:score|rating|reward)|rank|quality|helpfulness|correctness")
"""The columns in which UltraFeedback, HelpSteer, OpenAssistant and others grade a completion."""
_RESPONSE = "(?:response|completion|answer|output|text|summary|message|conversation)s?"
_CHOSEN = re.compile(f"(?:{_RESPONSE}-?)?(?:chosen|preferred)(?:-?{_RESPONSE})?")
_REJECTED = re.compile(f"rejected-?{_RESPONSE}")
_CANDIDATE = re.compile(f"({_RESPONSE})-?[a-k0-9]")
_MEDIA_NAME = re.compile(
    "(?:image|img|figure|audio|video)s?(?P<location>-?(?:path|file|filename|name|url)s?)?(?:-?(?:base64|bytes|[0-9]))?"
)
MEDIA_PLACEHOLDER = re.compile(
    r"<(?:start_of_)?(?:image|audio|video)(?: \d+)?>|data:(?:image|audio|video)/[\w.+-]+;base64,"
    r"|<\|(?:image|audio|video)(?:_\d+|_pad)?\|>|<img>[^<]*</img>"
)
"""Matches a data URL of an image, audio or video, or its placeholder in LLaVA, Gemma, MMMU and others."""


def resolve_roles(columns: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    """Validate a user's column names by role. `options` may list several, separated by commas.

    A role says what a column holds, such as `prompt` or `completion`. Aliases such as `answer` are accepted.

    Raises:
        InvalidInputError: A value has an unknown role or no column name.
    """
    named = {}
    for key, names in columns.items():
        # Accept a role's aliases too, such as "answer=" or "label=" for the completion.
        role = (
            key
            if key in COLUMN_ALIASES
            else next((role for role in COLUMN_ALIASES if key in COLUMN_ALIASES[role]), None)
        )
        if role is None or not names:
            raise InvalidInputError(
                f"--column {key}: expected ROLE=NAME, where ROLE is one of {', '.join(COLUMN_ALIASES)}"
            )
        named[role] = tuple(names.split(",")) if role == "options" else (names,)
    if "note" in named and named.keys() - {"note", "patient"}:
        raise InvalidInputError("--column note=NAME can be combined only with patient=NAME")
    if "labels" in named and named.keys() & {"messages", "completion", "options"}:
        raise InvalidInputError("--column labels=NAME replaces messages, completion and options")
    return named


def detect_columns(
    file: RowFile, named: Columns, *, with_target: bool = True, multi_label: bool | None = None
) -> tuple[Columns, tuple[str, ...]]:
    """Work out from their names which of a file's columns hold the prompt, the completion and so on.

    Reads the whole file.

    Args:
        file: The data file.
        named: Columns that the user assigned; they override detection.
        with_target: Whether the file must have completions.
        multi_label: Whether the lists in a column `label` are sets of labels. By default, they are if all
            hold only texts, and none repeats one.

    Returns:
        The column names by role (a key of `COLUMN_ALIASES`), and the names of the unused columns.

    Raises:
        InvalidInputError: No row is readable, a named column is missing, or there are neither messages nor a
            prompt and a completion. Or the file holds preference data, or prompts with images.
    """
    rows = Header(file).rows
    if file.format == "images":
        named = {"image": ("image",), **named}
    # Scan all rows, because files are often concatenated.
    together = {frozenset(_main_names(row.fields)) for row in file.rows() if isinstance(row.fields, Mapping)}
    finder = _ColumnFinder([name for fields in rows for name in _names(fields)], together)
    finder.use_named(file.path, named, optional=() if with_target else _TARGET_ROLES)
    finder.find()
    columns = _refine_by_values({role: names for role, names in finder.columns.items() if names}, named, rows)
    if "completion" not in named and _has_label_sets(file, columns, rows, multi_label):
        columns = {"labels" if role == "completion" else role: names for role, names in columns.items()}
    if with_target:
        _refuse_unsupported_data(file, columns, named)
    is_known = any(roles <= columns.keys() for roles in _COMPLETE_ROLES)
    is_known |= bool(columns.keys() & {"prompt", "image"}) and not with_target
    # A single object is probably pandas' column-oriented JSON, or records nested under a key.
    is_table = not is_known or all(isinstance(value, Mapping) for value in rows[0].values())
    if file.format == "JSON lines" and is_table and len(list(islice(file.rows(), 2))) == 1:
        raise InvalidInputError(
            f"{file.path} is one JSON object; expected an array of records, or one record per line"
        )
    if not is_known:
        where = " in its first line" if file.format == "CSV" else ""
        raise InvalidInputError(
            f"{file.path} has no recognized prompt and completion columns{where}; name them with --column "
            "prompt=NAME --column completion=NAME (for a nested field: OUTER.NAME), "
            "give images with --column image=NAME, or learn raw text with --column note=NAME. For a table of "
            "features, draft with --kind"
        )
    taken = [name for names in columns.values() for name in names]
    used = {"", *taken, *(name.partition(".")[0] for name in taken)}
    return columns, tuple(dict.fromkeys(name for fields in rows for name in fields if name not in used))


def is_media_field(name: object, value: Any) -> bool:
    """Return whether a field holds an image, audio or video, or its location. An `image_id` does not."""
    if not (_MEDIA_NAME.fullmatch(simplify_name(str(name))) and has_value(value)):
        return False
    return (cell := parse_cell(value)) != [] and not isinstance(cell, bool)


def _is_image_cell(value: Any) -> bool:
    """Return whether a cell is the path of an image, or holds one as Hugging Face's Parquet files do."""
    if isinstance(value, Mapping):
        return value.keys() == {"bytes", "path"}
    return isinstance(value, str) and value.lower().endswith(IMAGE_SUFFIXES)


def _refuse_unsupported_data(file: RowFile, columns: Columns, named: Columns) -> None:
    """Refuse formats whose other columns change what the prompt or the completion means."""
    # Each check reads the file again, so it runs only if a name calls for it.
    unused = {key for _, names in _read_unused(file, columns) for key in names}
    if any(name.fullmatch(key) for name in (_CHOSEN, _REJECTED, _CANDIDATE) for key in unused):
        _refuse_preference_pairs(file, columns, named)
    if "completion" not in named and _simplify_columns(columns, "completion") == {"output"}:
        _refuse_ranked_outputs(file, columns["completion"][0])
    if any(map(_RATING.fullmatch, unused)):
        _refuse_rated_completions(file, columns, named)
    if any(map(_GRADE.fullmatch, unused)):
        _refuse_graded_completions(file, columns, named)
    if any(map(_MEDIA_NAME.fullmatch, unused)) or any(
        _is_image_cell(each) for row in Header(file).rows for each in row.values()
    ):
        _refuse_media(file, columns)


def _read_unused(file: RowFile, columns: Columns) -> Iterator[tuple[Mapping[str, Any], dict[str, str]]]:
    """Yield each row with the names of its filled columns that have no role, by their simplified names."""
    used = {simplify_name(name.partition(".")[0]) for names in columns.values() for name in names}
    for fields in (row.fields for row in file.rows() if isinstance(row.fields, Mapping)):
        filled = {simplify_name(name): name for name, value in fields.items() if has_value(value)}
        yield fields, {key: name for key, name in filled.items() if key not in used}


def _simplify_columns(columns: Columns, role: str) -> set[str]:
    return {simplify_name(name.partition(".")[0]) for name in columns.get(role, ())}


def _refuse_preference_pairs(file: RowFile, columns: Columns, named: Columns) -> None:
    """Refuse rows with a chosen and a rejected completion, or with two among which a label chooses."""
    if "completion" in named:
        return
    has_target = columns.keys() & {"messages", "labels", "note"} or (
        _simplify_columns(columns, "completion") - {"label"}
    )
    for _, unused in _read_unused(file, columns):
        for key in filter(_CHOSEN.fullmatch, unused):
            if rejected := unused.get(key.replace("chosen", "rejected").replace("preferred", "nonpreferred")):
                raise InvalidInputError(
                    f"{file.path} holds preference pairs ({unused[key]}, {rejected}), and preference "
                    "training is not supported; to learn only the chosen completions, pass --column "
                    f"completion={unused[key]}"
                )
        role = "messages" if "messages" in columns else "completion"
        rejected = next((unused[key] for key in unused if _REJECTED.fullmatch(key)), None)
        if rejected and role in columns and role not in named:
            raise InvalidInputError(
                f"{file.path} holds preference pairs ({columns[role][0]}, {rejected}), and preference "
                f"training is not supported; to learn only the first, pass --column {role}={columns[role][0]}"
            )
        candidates = {name: found[1] for key, name in unused.items() if (found := _CANDIDATE.fullmatch(key))}
        if not has_target and len(candidates) == 2 and len(set(candidates.values())) == 1:
            raise InvalidInputError(
                f"{file.path} seems to hold preference pairs ({', '.join(candidates)}), and preference "
                "training is not supported; name the column to learn with --column completion=NAME"
            )


def _refuse_ranked_outputs(file: RowFile, name: str) -> None:
    """Refuse Alpaca's format for comparisons, in which every output is `[chosen, rejected]`."""
    values = (row.fields.get(name) for row in file.rows() if isinstance(row.fields, Mapping))
    is_ranked = False
    for value in filter(has_value, values):
        if not (isinstance(value, list) and list(map(type, value)) == [str, str]):
            return
        is_ranked |= value[0] != value[1]
    if is_ranked:
        raise InvalidInputError(
            f"{file.path} seems to hold preference pairs (two texts in every {name!r}), and preference "
            f"training is not supported; to learn the first, pass --column completion={name}.0, or to learn "
            f"both as a JSON list, --column completion={name}"
        )


def _refuse_rated_completions(file: RowFile, columns: Columns, named: Columns) -> None:
    """Refuse completions that another column marks as good or bad, as for KTO."""
    if not columns.keys() & {"messages", "completion"}:
        return
    ratings: dict[str, set[str]] = {}
    for fields, unused in _read_unused(file, columns):
        for name in (unused[key] for key in filter(_RATING.fullmatch, unused)):
            ratings.setdefault(name, set()).add(str(fields[name]).strip().casefold().removesuffix(".0"))
    # Beside other names than TRL's, a column of zeros and ones may be a class, which the user can confirm.
    is_trl = "messages" in columns or "completion" in _simplify_columns(columns, "completion")
    for name, values in sorted(ratings.items()):
        word, *numbers = ("true", "1") if "rejected" in simplify_name(name) else ("false", "0", "-1")
        if word in values or (is_trl and values.intersection(numbers)):
            raise InvalidInputError(
                f"{file.path} holds preference data: its column {name!r} marks some completions as bad, "
                "and they would be learnt as good ones; remove those rows, or rename the column if it "
                "means something else"
            )
        if (len(values) == 2 or values == {numbers[0]}) and not named.keys() & {"messages", "completion"}:
            role = "messages" if "messages" in columns else "completion"
            raise InvalidInputError(
                f"{file.path} seems to hold preference data: if its column {name!r} marks some completions "
                "as bad, remove those rows, or they would be learnt as good ones. If it means something "
                f"else, pass --column {role}={columns[role][0]}"
            )


def _refuse_graded_completions(file: RowFile, columns: Columns, named: Columns) -> None:
    """Refuse completions with different grades, until the user names their column."""
    role = "messages" if "messages" in columns else "completion"
    # Beside a class label, a score describes the text, as the stars of a review do.
    if role in named or _simplify_columns(columns, role) <= {"label"}:
        return
    first_grades: dict[str, Any] = {}
    for fields, unused in _read_unused(file, columns):
        for name in (unused[key] for key in filter(_GRADE.fullmatch, unused)):
            if first_grades.setdefault(name, fields[name]) != fields[name]:
                raise InvalidInputError(
                    f"{file.path} seems to hold preference data: if its column {name!r} grades the "
                    "completions, remove the poor ones, or they would be learnt as good ones. To learn all "
                    f"that are in the file, pass --column {role}={columns[role][0]}"
                )


def _refuse_media(file: RowFile, columns: Columns) -> None:
    """Refuse prompts about an image, audio or video. A report that only lies beside its image is fine."""
    prompt_names = _simplify_columns(columns, "prompt")
    for fields, unused in _read_unused(file, columns):
        for key, name in unused.items():
            found = _MEDIA_NAME.fullmatch(key)
            if not (
                is_media_field(name, fields[name])
                or ("image" not in columns and _is_image_cell(fields[name]))
            ):
                continue
            prompts = [get_nested(fields, each) for each in columns.get("prompt", ())]
            material = [
                get_nested(fields, each) for role in ("input", "context") for each in columns.get(role, ())
            ]
            requests = (
                {"question"}
                if not found or found["location"]
                else {"question", "prompt", "instruction", "query"}
            )
            if (
                "messages" in columns
                or any(
                    isinstance(each, list) and any(isinstance(turn, Mapping) for turn in each)
                    for each in prompts
                )
                or MEDIA_PLACEHOLDER.search(str([prompts, material]))
                or (prompt_names & requests and not any(map(has_value, material)))
            ):
                remedy = (
                    "a record can have only one image"
                    if "image" in columns
                    else f"draft with --column image={name} to read one image per record"
                )
                raise InvalidInputError(
                    f"{file.path} has prompts with images, audio or video in its column {name!r}, which the "
                    f"task would not read: {remedy}. Remove that column if the text stands without it"
                )


def _has_label_sets(
    file: RowFile, columns: Columns, first: Sequence[Mapping[str, Any]], multi_label: bool | None
) -> bool:
    def find_lists(rows: Iterable[Mapping[str, Any]]) -> Iterator[list[Any]]:
        return (cell for row in rows for name in names if isinstance(cell := row.get(name), list))

    names = columns.get("completion", ())
    if not names or simplify_name(names[0]) != "label" or next(find_lists(first), None) is None:
        return False
    if multi_label is not None:
        return multi_label
    lists = find_lists(row.fields for row in file.rows() if isinstance(row.fields, Mapping))
    return all(len({item for item in each if isinstance(item, str)}) == len(each) for each in lists)


def _refine_by_values(found: Columns, named: Columns, rows: Sequence[Mapping[str, Any]]) -> Columns:
    """Correct the roles that a column's name suggests but its values contradict."""

    def has_type(role: str, kind: type) -> bool:
        return any(isinstance(row.get(name), kind) for name in found.get(role, ()) for row in rows)

    columns, names = dict(found), {role: simplify_name(each[0]) for role, each in found.items()}
    # FHIR's `context` is an encounter.
    if "context" not in named and has_type("context", Mapping) and "resourceType" in rows[0]:
        del columns["context"]
    # With any other column, the user may have meant that one as the completion.
    only = {"patient", *found.get("prompt", ()), *found.get("patient", ())}
    is_text = (
        "prompt" not in named and names.get("prompt") == "text" and found.keys() <= {"prompt", "patient"}
    )
    if is_text and all(row.keys() <= only for row in rows):
        columns["note"] = columns.pop("prompt")
    return columns


def describe_format(columns: Columns) -> str:
    """Return the common name of the dataset format with these columns, such as `Alpaca`."""
    main = [columns[role] for role in _MAIN_ROLES if role in columns]
    if any(len(names) > 1 for names in main) or len(main) == len(_MAIN_ROLES):
        return "mixed formats"
    return _DATASET_FORMATS.get(tuple(simplify_name(names[0]) for names in main), "named columns")


class _ColumnFinder:
    """Matches column names to roles.

    Args:
        names: The file's column names.
        together: Each combination of prompt, completion and messages columns that is filled in some row.
    """

    def __init__(self, names: Iterable[str], together: Collection[frozenset[str]]) -> None:
        self._together = together
        self._present: dict[str, list[str]] = {}
        for name in dict.fromkeys([*names, *sorted(frozenset().union(*together))]):
            self._present.setdefault(simplify_name(name), []).append(name)
        self.columns: dict[str, tuple[str, ...]] = {}

    def use_named(self, path: Path, named: Columns, optional: Collection[str]) -> None:
        """Assign the columns that the user named. Raises `InvalidInputError` if a required one is missing."""
        required = (name for role in named if role not in optional for name in named[role])
        if missing := [repr(name) for name in required if not self._matching(name)]:
            raise InvalidInputError(f"{path} has no column {', '.join(missing)}")
        for role, names in named.items():
            self.columns[role] = tuple(column for name in names for column in self._matching(name)[:1])

    def find(self) -> None:
        """Detect the columns for the remaining roles."""
        self._detect("patient")
        if "note" in self.columns:
            return
        if "labels" in self.columns:
            self._detect("prompt", "context", "input")
        elif self.columns.keys() & {"prompt", "completion"}:
            self._find_prompt_columns()
        elif "messages" not in self.columns:
            self._detect("messages")
            if "messages" not in self.columns or self._has_prompt_rows_without(self.columns["messages"]):
                self._find_prompt_columns()
        self._detect("system", "stratum")

    def _find_prompt_columns(self) -> None:
        self._detect("prompt", "completion", "context", "options")
        if "instruction" in self._taken():
            self._detect("input", "history")
        # Columns a, b, c, … are options, unless `--column` gave them another role.
        letters = tuple(takewhile((self._present.keys() - self._taken()).__contains__, ascii_lowercase))
        if "options" not in self.columns and len(letters) > 1:
            self.columns["options"] = tuple(self._matching(letter)[0] for letter in letters)

    def _has_prompt_rows_without(self, columns: Collection[str]) -> bool:
        """Return whether some row has a prompt and a completion, but none of `columns`."""
        return any(
            all(
                not row.isdisjoint(chain(*map(self._matching, COLUMN_ALIASES[part])))
                for part in ("prompt", "completion")
            )
            for row in self._together
            if row.isdisjoint(columns)
        )

    def _detect(self, *wanted: str) -> None:
        for role in wanted:
            taken = {name for names in self.columns.values() for name in names}
            found: list[str] = []
            for name in chain(*map(self._matching, COLUMN_ALIASES[role])):
                if name not in taken and (
                    not found or (role in _MAIN_ROLES and self._is_exclusive(name, found))
                ):
                    found.append(name)
            if found and role not in self.columns:
                self.columns[role] = tuple(found)

    def _is_exclusive(self, name: str, others: Collection[str]) -> bool:
        """Return whether the column is filled in some row, and never together with one of `others`."""
        rows = [row for row in self._together if name in row]
        return bool(rows) and all(row.isdisjoint(others) for row in rows)

    def _matching(self, name: str) -> list[str]:
        """Return the columns that match `name`, an exact match first."""
        return sorted(self._present.get(simplify_name(name), ()), key=lambda column: column != name)

    def _taken(self) -> set[str]:
        return {simplify_name(name) for names in self.columns.values() for name in names}


def _main_names(fields: Mapping[str, Any]) -> Iterator[str]:
    for name, value in fields.items():
        if simplify_name(name) in _MAIN_NAMES and has_value(value):
            yield name


def _names(fields: Mapping[str, Any]) -> Iterator[str]:
    """Yield all field names, nested ones as `outer.inner`."""
    pending = [("", fields)]
    while pending:
        outer, within = pending.pop()
        for name, value in within.items():
            yield outer + name
            if isinstance(value, Mapping):
                pending.append((f"{outer}{name}.", value))
            elif isinstance(value, list):
                items = enumerate(value[:_MAX_LIST_ITEMS])
                pending.append((f"{outer}{name}.", {str(index): item for index, item in items}))
