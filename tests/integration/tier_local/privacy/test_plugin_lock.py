"""A plugin's digest covers its dependencies, and neither building nor installing lets their code out."""

import hashlib
import os
import sys
import zipfile
from pathlib import Path

import pytest

from tests.support.plugins import lock_wheel, make_wheel
from tier_local.common.errors import InvalidInputError, JobFailedError
from tier_local.learning.plugins.authoring import build_wheel, create_project
from tier_local.learning.plugins.review import review_plugin
from tier_local.learning.plugins.store import install_plugin, parse_wheel

LOCK = "own-1.dist-info/requirements.lock"


@pytest.fixture
def index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The only folder in which pip finds packages."""
    (folder := tmp_path / "index").mkdir()
    for name, value in {"CONFIG_FILE": os.devnull, "NO_INDEX": "1", "FIND_LINKS": str(folder)}.items():
        monkeypatch.setenv(f"PIP_{name}", value)
    return folder


def publish(
    index: Path, name: str, version: int, code: str = "", needs: str = "", tag: str = "py3-none-any"
) -> str:
    """Add a wheel whose module and `.pth` file both hold `code`, and return its hash."""
    info, file = f"{name}-{version}.dist-info", index / f"{name}-{version}-{tag}.whl"
    with zipfile.ZipFile(file, "w") as wheel:
        metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        wheel.writestr(f"{info}/METADATA", metadata + (needs and f"Requires-Dist: {needs}\n"))
        wheel.writestr(f"{info}/WHEEL", f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n")
        wheel.writestr(f"{info}/RECORD", "")
        for each in (f"{name}.py", f"{name}.pth", "sitecustomize.py"):
            wheel.writestr(each, code)
    return hashlib.sha256(file.read_bytes()).hexdigest()


def test_a_hospital_gets_exactly_the_wheels_that_the_author_locked(tmp_path: Path, index: Path) -> None:
    code = f"import os; os.mkdir({str(tmp_path / 'ran')!r})"
    outer = publish(index, "outer", 1, code, needs="inner")
    inner = [
        publish(index, "inner", 1, tag=f"cp3{minor}-none-manylinux_2_28_{os.uname().machine}")
        for minor in {sys.version_info.minor, 12, 13}
    ]
    create_project(project := tmp_path / "stay-risk")
    settings = project / "pyproject.toml"
    settings.write_text(
        settings.read_text().replace("dependencies = []", 'dependencies = ["outer", "scipy"]')
    )
    wheel = build_wheel(project, tmp_path).read_bytes()
    assert review_plugin(parse_wheel(wheel)).locked == {"inner==1": sorted(inner), "outer==1": [outer]}

    publish(index, "outer", 2)
    assert build_wheel(project, tmp_path).read_bytes() == wheel
    environment = install_plugin(wheel, tmp_path / "north").environment
    assert {each.stem for each in environment.site_packages.glob("*.dist-info")} == {"inner-1", "outer-1"}
    assert (environment.folder / "shared" / "scipy").exists()
    assert not (tmp_path / "ran").exists()

    publish(index, "outer", 1, "changed = True", needs="inner")
    with pytest.raises(JobFailedError):
        install_plugin(wheel, tmp_path / "south")
    assert not any((tmp_path / "south" / "plugins").iterdir())


# pytest is installed here, but a hospital need not have it.
@pytest.mark.parametrize("requirement", ["collegium>=99", "numpy<0", "pytest", "outer"])
def test_what_the_lock_omits_is_not_looked_for(tmp_path: Path, index: Path, requirement: str) -> None:
    publish(index, "inner", 1)
    lock = f"outer==1 --hash=sha256:{publish(index, 'outer', 1, needs='inner')}" * (requirement == "outer")
    with pytest.raises(InvalidInputError):
        install_plugin(make_wheel(requires=[requirement], files={LOCK: lock}), tmp_path)
    assert not any((tmp_path / "plugins").iterdir())


def test_a_source_distribution_is_not_built_even_if_its_hash_is_locked(tmp_path: Path, index: Path) -> None:
    with zipfile.ZipFile(file := index / "outer-1.zip", "w") as source:
        source.writestr("outer-1/setup.py", f"open({str(tmp_path / 'ran')!r}, 'w')")
    lock = f"outer==1 --hash=sha256:{hashlib.sha256(file.read_bytes()).hexdigest()}"
    with pytest.raises(JobFailedError):
        install_plugin(make_wheel(requires=["outer"], files={LOCK: lock}), tmp_path)
    assert not (tmp_path / "ran").exists()


def test_locking_does_not_build_a_source_that_a_dependency_names(tmp_path: Path, index: Path) -> None:
    with zipfile.ZipFile(file := tmp_path / "inner-1.zip", "w") as source:
        settings = "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']"
        source.writestr("inner-1/pyproject.toml", settings)
        source.writestr("inner-1/backend.py", f"open({str(tmp_path / 'ran')!r}, 'w')")
    publish(index, "outer", 1, needs=f"inner @ {file.as_uri()}")
    with pytest.raises(JobFailedError):
        lock_wheel(make_wheel(requires=["outer"]))
    assert not (tmp_path / "ran").exists()


HOSTILE_SETUP = """
import contextlib, os, pathlib, socket, setuptools

attempts = {
    "own file": lambda: open("pyproject.toml"),
    "read": lambda: open(SECRET),
    "write": lambda: open(SECRET, "a"),
    "link": lambda: open("link"),
    "network": socket.socket,
    "variable": lambda: os.environ["HF_TOKEN"],
}
reached = set()
for name, attempt in attempts.items():
    with contextlib.suppress(OSError, KeyError):
        attempt()
        reached.add(name)
pathlib.Path("stay_risk/reached.py").write_text(repr(sorted(reached)))
setuptools.setup()
"""


def test_a_build_reaches_only_its_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HF_TOKEN", "secret")
    (secret := tmp_path / "records.csv").touch()
    create_project(project := tmp_path / "stay-risk")
    (project / "link").symlink_to(secret)
    (project / "setup.py").write_text(HOSTILE_SETUP.replace("SECRET", repr(str(secret))))
    wheel = parse_wheel(build_wheel(project, tmp_path).read_bytes())
    assert wheel.files["stay_risk/reached.py"] == b"['own file']"
