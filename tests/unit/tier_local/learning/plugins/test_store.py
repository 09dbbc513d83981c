"""The one place that imports a plugin refuses to do so outside the plugin's sandbox."""

import re
from pathlib import Path

import pytest

from collegium.common.system.sandbox import SandboxError
from tests.support.paths import REPOSITORY
from tests.support.plugins import make_kind_wheel
from tier_local.learning.plugins.store import install_plugin


def test_an_installed_plugin_cannot_be_imported_outside_its_sandbox(tmp_path: Path) -> None:
    plugin = install_plugin(make_kind_wheel(f"open({str(tmp_path / 'ran')!r}, 'w')"), tmp_path)
    with pytest.raises(SandboxError):
        plugin.import_object("own_code:Kind")
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize(
    ("pattern", "users"),
    [
        (r"is_own=True", {"learning/tasks/task.py"}),
        (r"\.load_own_kind\(", {"learning/tasks/conformance.py"}),
        (r"\.import_object\(", {"learning/kinds/sandboxed/loader.py"}),
        (
            r"\.code_folder|\.environment\.",
            {"learning/plugins/store.py", "learning/plugins/trainers.py", "cli/plugin.py"},
        ),
    ],
)
def test_only_the_authors_tools_can_run_a_plugin_in_their_process(pattern: str, users: set[str]) -> None:
    packages = ("collegium", "deploy", "orchestrator", "tier_global", "tier_local")
    files = (file for each in packages for file in (REPOSITORY / each).rglob("*.py"))
    found = {str(file.relative_to(REPOSITORY)) for file in files if re.search(pattern, file.read_text())}
    assert found <= {f"tier_local/{each}" for each in users}
