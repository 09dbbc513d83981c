"""The commands, options, paths and pages that the documentation and the product's messages name exist."""

import json
import re
import subprocess
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import click
import pytest
from typer.main import get_command

from collegium.cli.catalog import CATALOG
from collegium.cli.main import app
from collegium.cli.plugins import load_command
from tests.support.paths import REPOSITORY

PACKAGES = ("collegium", "contracts", "deploy", "orchestrator", "tier_global", "tier_local")
_ROOTS = (REPOSITORY, REPOSITORY / "tests", REPOSITORY / "contracts/evm")
_CODE = re.compile(r"```.*?```|``[^`]+``|`[^`]+`", re.DOTALL)
_COMMAND = re.compile(r"(?:^ *|[`!(|;&$] *|bin/|sudo |exec |=\S+ )collegium +([^`|;&#)\n]+)", re.MULTILINE)
_FOLDERS = "|".join((*PACKAGES, "docs", "examples", "tests", "unit", "integration"))
_PATH = re.compile(rf"(?<![\w/.:~-])(?:{_FOLDERS})/[\w./*-]+")
_MODULE = re.compile(rf"(?:`|-m )((?:{'|'.join(PACKAGES[1:])}|tests|examples)(?:\.[\w-]+)+)")
_NOT_IN_THE_REPOSITORY = re.compile(
    r"node_modules|^deploy/collegium-|^(contracts|deploy)\.(json|py)$|\b(NAME|ROLE)\b"
)
"""Installed and generated files, users' files, Kubernetes deployments and placeholders."""


@cache
def _list_code() -> list[tuple[Path, str]]:
    """Return each code block and span, with continued lines joined, and its file."""
    patterns = ["*.md", "docs/**/*.md", "docs/**/*.ipynb", "examples/**/*.md", "examples/**/*.py"]
    patterns += [*(f"{package}/**/*.py" for package in PACKAGES)]
    patterns += ["examples/**/*.sh", "orchestrator/dashboard/texts/*"]
    found = []
    for file in sorted(file for pattern in patterns for file in REPOSITORY.glob(pattern)):
        if "node_modules" in file.parts or file == REPOSITORY / "docs/reference/cli.md":
            continue
        text = file.read_text()
        if file.suffix == ".ipynb":
            text = "\n".join("".join(cell["source"]) for cell in json.loads(text)["cells"])
        elif file.suffix == ".sh":
            text = f"```\n{text}```"
        elif file.suffix == ".py":
            text = re.sub(r'"\n *f?"', "", text)
        for code in _CODE.findall(text):
            line_break = "\\\n" if code.startswith("```") else "\n"
            found.append((file.relative_to(REPOSITORY), code.replace(line_break, " ")))
    return found


@cache
def _load_commands() -> click.Group:
    commands = {name: load_command(name) for name in CATALOG}
    return click.Group(commands=commands, params=get_command(app).params)


def find_unknown_words(line: str) -> Iterator[str]:
    """Yield the subcommands and options of a command line that do not exist."""
    command: click.Command = _load_commands()
    words = iter(re.sub(r"\"[^\"]*\"|'[^']*'|\$\(.*", "VALUE", line).split())
    for word in words:
        if option := re.match(r"\[?(--[a-z][\w-]*)", word):
            known = {name for each in command.params for name in each.opts + each.secondary_opts}
            if option[1] not in {*known, "--help"}:
                yield option[1]
            if word == "--profile":
                next(words, None)
        elif isinstance(command, click.Group):
            if word not in command.commands:
                if re.fullmatch(r"[a-z-]+", word):  # anything else is a placeholder
                    yield word
                return
            command = command.commands[word]


@pytest.mark.parametrize(
    ("line", "unknown"),
    [
        ("--profile folder council treasury fund --json", []),
        ("treasury fund", ["treasury"]),
        ("council treasury repair", ["repair"]),
        ("council treasury fund --quickly=yes", ["--quickly"]),
    ],
)
def test_unknown_words_are_found(line: str, unknown: list[str]) -> None:
    assert list(find_unknown_words(line)) == unknown


def test_every_command_line_names_existing_commands_and_options() -> None:
    lines = [(file, line) for file, code in _list_code() for line in _COMMAND.findall(code)]
    assert len(lines) > 200
    wrong = [f"{file}: {word} in `{line}`" for file, line in lines for word in find_unknown_words(line)]
    assert not wrong, "\n".join(wrong)


def test_every_repository_path_exists() -> None:
    paths = {(file, path.rstrip("./")) for file, code in _list_code() for path in _PATH.findall(code)}
    assert len(paths) > 200
    missing = [
        f"{file}: {path}"
        for file, path in sorted(paths)
        if not _NOT_IN_THE_REPOSITORY.search(path) and not any(any(root.glob(path)) for root in _ROOTS)
    ]
    assert not missing, "\n".join(missing)


def test_every_cited_page_section_and_decision_record_exists() -> None:
    """MkDocs checks only the links within the site, but not those of examples, messages and comments."""
    search = ["git", "grep", "-IoE", r"docs/[a-z0-9/-]+\.md(#[a-z0-9_-]+)?|ADR [0-9]{4}"]
    citations = subprocess.run(search, cwd=REPOSITORY, capture_output=True, text=True, check=True).stdout
    assert [line for line in citations.splitlines() if not _is_documented(line.partition(":")[2])] == []


def _is_documented(citation: str) -> bool:
    if citation.startswith("ADR "):
        return any(REPOSITORY.glob(f"docs/adr/{citation[4:]}-*.md"))
    path, _, anchor = citation.partition("#")
    if not (page := REPOSITORY / path).exists():
        return False
    headings = re.findall(r"^#+ (.*)", page.read_text(), re.MULTILINE)
    return not anchor or anchor in (
        re.sub(r"[^\w -]", "", each.lower()).replace(" ", "-") for each in headings
    )


def test_every_module_exists() -> None:
    names = {(file, name) for file, code in _list_code() for name in _MODULE.findall(code)}
    missing = [f"{file}: {name}" for file, name in sorted(names) if not _is_defined(name)]
    assert not missing, "\n".join(missing)


def _is_defined(dotted: str) -> bool:
    """Return whether a name is a module, or a module followed by words that occur in it."""
    path, parts = REPOSITORY, dotted.split(".")
    while parts and ((path / parts[0]).is_dir() or (path / f"{parts[0]}.py").exists()):
        path /= parts.pop(0)
    if not parts or _NOT_IN_THE_REPOSITORY.search(dotted):
        return True
    file = path / "__init__.py" if path.is_dir() else path.with_suffix(".py")
    return file.exists() and set(parts) <= set(re.findall(r"\w+", file.read_text()))
