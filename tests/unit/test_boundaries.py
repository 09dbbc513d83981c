"""Rules about the source that import-linter cannot express."""

import os
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from contracts.task.tags import BUILTIN_TAGS
from tests.support.paths import REPOSITORY

PACKAGES = ("contracts", "collegium", "tier_local", "tier_global", "orchestrator", "deploy")
KIND_PATHS = (
    "tier_local/learning/kinds/",
    "tier_local/extras/kinds/",
    "tier_local/extras/exams/",
    *(f"contracts/task/{name}.py" for name in ("data", "example", "tags")),
)
"""The kinds, and the parts of them that a hub needs without PyTorch."""

_CLASS = r"\b((Chat|Choices|Text|Language|Module)Data|CausalLm\w*|Module(Kind|Model)|Classifier)\b"
_NAME = f"[\"']({'|'.join(BUILTIN_TAGS)})[\"']"
KIND_TEST = re.compile(
    rf"(\b(isinstance|issubclass)\(\s*[^\n]*|\bcase ){_CLASS}"
    rf"|kind\W{{0,2}} (==|!=|in|not in) [(\[{{]?{_NAME}"
    r"|\brecord_format (==|!=|in|not in) "
    r"|\b(LANGUAGE_KINDS|require_language_data)\b"
    r"|\btier_local\.(learning\.kinds\.language|extras\.kinds\.(?!script))"
)
PRIVACY_TEST = re.compile(
    r"spec\.privacy(\)? is (not )?None| (and|or|else)\b|:$)|bool\([\w.]*spec\.privacy\)"
    r"|\b(if|not|and|or) [\w.]*\.validates_only\b",
    re.MULTILINE,
)
PRIVACY_PATHS = (
    # A hospital enforces the guarantee, and a network's configuration says which sites train.
    *("contracts/task/", "tier_local/site/", "tier_local/hospital/", "tier_local/common/network.py"),
    # These read the parameters, to state, audit or apply them.
    "deploy/node/operations/hospitals.py",
    "collegium/study/report.py",
    "contracts/validation/precision.py",
    "orchestrator/models/service.py",
    "deploy/consortium/relaxed_rules.py",
    "tier_local/learning/evaluation/leakage_audit.py",
    "tier_local/learning/kinds/model_card.py",
    "tier_local/learning/training/label_offsets.py",
)
INTERNAL_IMPORT = re.compile(
    r"""(?:^|["';]) *(from|import) """
    r"((contracts|tier_local|tier_global|orchestrator|deploy|tests)\b|collegium\.(?!(plugin|testing)\b))",
    re.MULTILINE,
)
TYPE_NAME = re.compile(
    r"(?<=^class )[A-Z]\w*|^[A-Z]\w*[a-z]\w*(?=(: TypeAlias)? = (?!TypeVar|ParamSpec))", re.MULTILINE
)
"""The name of a public class or type alias."""


def find_matches(
    pattern: re.Pattern[str], folders: tuple[str, ...], suffixes: tuple[str, ...]
) -> Iterator[str]:
    for top in folders:
        for folder, children, names in os.walk(REPOSITORY / top):
            children[:] = set(children) - {"node_modules", "build", "adr", "contributing"}
            for file in (Path(folder, name) for name in names if name.endswith(suffixes)):
                yield from (
                    f"{file.relative_to(REPOSITORY)}: {each[0]}"
                    for each in pattern.finditer(file.read_text())
                )


def test_only_the_kinds_test_which_kind_a_task_has() -> None:
    found = [
        each
        for each in find_matches(KIND_TEST, (*PACKAGES, "examples"), (".py", ".html"))
        if not each.startswith(KIND_PATHS)
    ]
    assert not found, "use a tag, or a method of TaskKind or of the data section"


def test_code_outside_the_site_asks_the_spec_instead_of_branching_on_privacy() -> None:
    found = [
        each for each in find_matches(PRIVACY_TEST, PACKAGES, (".py",)) if not each.startswith(PRIVACY_PATHS)
    ]
    assert not found, "use a property of TaskSpec, such as has_scores, or Network.training_sites"


def test_no_public_class_or_type_alias_is_defined_twice() -> None:
    files = defaultdict(list)
    for each in find_matches(TYPE_NAME, PACKAGES, (".py",)):
        file, name = each.split(": ")
        files[name].append(file)
    assert {name: found for name, found in files.items() if len(found) > 1} == {}


def test_examples_templates_and_user_docs_import_only_the_public_api() -> None:
    folders = ("examples", "docs", "tier_local/learning/plugins/template")
    assert not list(find_matches(INTERNAL_IMPORT, folders, (".py", ".md", ".ipynb", ".sh", ".template")))
    assert not INTERNAL_IMPORT.search((REPOSITORY / "README.md").read_text())


@pytest.mark.parametrize(
    ("pattern", "source"),
    [
        (KIND_TEST, "isinstance(spec.data, int | ModuleData)"),
        (KIND_TEST, "case ChatData():"),
        (KIND_TEST, 'data["kind"] not in ("chat", "text")'),
        (KIND_TEST, '{% if card.kind == "forecasting" %}'),
        (INTERNAL_IMPORT, '    "from tier_local.learning.run import Run\\n",'),
        (PRIVACY_TEST, "if job.spec.privacy is None:"),
        (PRIVACY_TEST, "uses = a if site.validates_only else b"),
        (INTERNAL_IMPORT, "import collegium.common.chain"),
        (TYPE_NAME, "class Role(StrEnum):"),
        (TYPE_NAME, 'Role = Literal["admin"]'),
    ],
)
def test_pattern_finds_a_violation(pattern: re.Pattern[str], source: str) -> None:
    assert pattern.search(source)
