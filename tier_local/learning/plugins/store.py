"""The installed plugins: one folder per digest, in the model cache, which a site can read but not write."""

import re
import shutil
import sys
import sysconfig
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

import collegium
from collegium.common.system.files import atomic_write, locked_folder
from collegium.common.system.sandbox import SandboxError, is_isolated
from contracts.errors import InvalidPluginError
from contracts.task import TaskSpec
from contracts.task.data import is_builtin_kind
from contracts.task.plugin import MAX_PLUGIN_BYTES, PluginWheel
from tier_local.common.errors import InvalidInputError, as_invalid_input, explain_os_error
from tier_local.learning.plugins.environment import Environment

_WHEEL_FILE, _STAMP_FILE = "plugin.whl", "installed-for"
_BYTECODE_FOLDER = "__pycache__"
_STAMP = f"Collegium {collegium.__version__} in {sysconfig.get_path('purelib')}\n".encode()

_import_lock = threading.Lock()
_imported: "Plugin | None" = None


@dataclass(frozen=True)
class Plugin:
    """An installed plugin.

    Attributes:
        wheel: Its contents.
        folder: Holds its code and its environment.
        is_own: The user is its author, so its kind may run in this process. Only `check_kind` sets this.
    """

    wheel: PluginWheel
    folder: Path
    is_own: bool = False

    @property
    def code_folder(self) -> Path:
        """The wheel's unpacked files."""
        return self.folder / "code"

    @property
    def wheel_file(self) -> Path:
        """The wheel, as it was installed."""
        return self.folder / _WHEEL_FILE

    @property
    def environment(self) -> Environment:
        """The plugin's virtual environment."""
        return Environment(self.folder / "environment")

    def read_source(self) -> str:
        """Return the text of all the wheel's Python files, without running any."""
        return "".join(each.read_text(errors="replace") for each in self.code_folder.rglob("*.py"))

    def import_object(self, target: str) -> Any:
        """Import the plugin's `module:name` into this process, in which Collegium's packages take precedence.

        Raises:
            SandboxError: This process is not in a plugin's sandbox, and the plugin is not the user's own.
            ImportError: The import fails, or another package has the module's name.
        """
        # Imported late, because it needs torch.
        from tier_local.learning.plugins.runtime.vision import make_torchvision_importable

        global _imported
        if not (self.is_own or is_isolated()):
            raise SandboxError(f"the plugin {self.wheel.name} may run only in its sandbox; use `load_kind`")
        with _import_lock:
            if _imported is not None and _imported.folder != self.folder:
                _imported._unload()
            _imported, package = self, re.split("[.:]", target)[0]
            sys.path += [path for path in self._import_paths if path not in sys.path]
            if not self._owns(find_spec(package)):
                raise ImportError(f"another package is named {package}; rename the plugin's")
            make_torchvision_importable(sys.path)
            return resolve_name(target)

    @property
    def _import_paths(self) -> list[str]:
        return [str(self.code_folder), str(self.environment.site_packages)]

    def _owns(self, module: ModuleSpec | None) -> bool:
        locations = module and ([module.origin] if module.origin else module.submodule_search_locations)
        return any(Path(each).is_relative_to(self.code_folder) for each in locations or ())

    def _unload(self) -> None:
        """Forget the plugin's modules, because another version of it uses the same names."""
        packages = {re.split("[./]", path)[0] for path in self.wheel.files} & sys.modules.keys()
        own = {name for name in packages if self._owns(sys.modules[name].__spec__)}
        for name in [name for name in list(sys.modules) if name.partition(".")[0] in own]:
            del sys.modules[name]
        sys.path[:] = [path for path in sys.path if path not in self._import_paths]


def read_wheel(file: Path) -> bytes:
    """Read a file that should be a plugin. Raises `InvalidInputError`."""
    with explain_os_error(f"cannot read the plugin {file}"), file.open("rb") as opened:
        return opened.read(MAX_PLUGIN_BYTES + 1)


def parse_wheel(data: bytes) -> PluginWheel:
    """Validate a plugin's wheel. Raises `InvalidInputError`."""
    with as_invalid_input(InvalidPluginError):
        return PluginWheel.parse(data)


def write_files(wheel: PluginWheel, folder: Path) -> None:
    """Unpack a wheel into a new folder."""
    folder.mkdir(parents=True)
    for name, data in wheel.files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)


def install_plugin(data: bytes, cache: Path, progress: Callable[[str], None] = lambda _: None) -> Plugin:
    """Install a wheel, unless it is installed and intact. No code of it or its dependencies is run.

    Args:
        data: The wheel.
        cache: The model cache.
        progress: Receives a message before pip downloads the dependencies from its configured index.

    Raises:
        InvalidInputError: The wheel is no valid plugin, or needs a package that is neither locked nor
            Collegium's.
        JobFailedError: The dependencies cannot be installed.
    """
    wheel = parse_wheel(data)
    plugin = Plugin(wheel, _get_folder(wheel.digest, cache))
    plugin.folder.parent.mkdir(parents=True, exist_ok=True)
    with locked_folder(plugin.folder.parent):
        with suppress(InvalidInputError):
            return open_plugin(wheel.digest, cache)
        shutil.rmtree(plugin.folder, ignore_errors=True)
        write_files(wheel, plugin.code_folder)
        plugin.wheel_file.write_bytes(data)
        # A file of this name keeps Python from caching bytecode, which the digest would not cover.
        for name in wheel.files:
            (plugin.code_folder / name).with_name(_BYTECODE_FOLDER).touch()
        try:
            plugin.environment.create(wheel.requirements, wheel.lock, progress)
        except BaseException:
            shutil.rmtree(plugin.folder, ignore_errors=True)
            raise
        # Written last, so that an interrupted installation does not count.
        atomic_write(plugin.folder / _STAMP_FILE, _STAMP)
    return plugin


def upgrade_plugin(digest: str, cache: Path) -> None:
    """Fit a plugin that another version of Collegium installed to this one. Downloads and runs nothing.

    Raises:
        InvalidInputError: It needs another version of Collegium, or of one of its packages.
    """
    if (
        stamp := (folder := _get_folder(digest, cache)) / _STAMP_FILE
    ).is_file() and stamp.read_bytes() != _STAMP:
        with locked_folder(folder.parent):
            plugin = Plugin(parse_wheel(read_wheel(folder / _WHEEL_FILE)), folder)
            plugin.environment.share(plugin.wheel.requirements)
            atomic_write(stamp, _STAMP)


def remove_plugin(digest: str, cache: Path) -> None:
    """Delete a plugin and its environment, if it is installed."""
    if (folder := _get_folder(digest, cache)).exists():
        with locked_folder(folder.parent):
            (folder / _STAMP_FILE).unlink(missing_ok=True)
            shutil.rmtree(folder)


def open_plugin(digest: str, cache: Path) -> Plugin:
    """Return an installed plugin, after verifying its files against the digest. Runs none of its code.

    Raises:
        InvalidInputError: It is missing, was changed, or was installed for another version of Collegium.
    """
    folder = _get_folder(digest, cache)
    if not (folder / _STAMP_FILE).is_file():
        problem = "is not installed"
    elif (folder / _STAMP_FILE).read_bytes() != _STAMP:
        problem = "was installed for another version of Collegium"
    else:
        plugin = Plugin(parse_wheel(read_wheel(folder / _WHEEL_FILE)), folder)
        files = {
            str(file.relative_to(plugin.code_folder)): file.read_bytes()
            for file in plugin.code_folder.rglob("*")
            if file.is_file() and file.name != _BYTECODE_FOLDER
        }
        if plugin.wheel.digest == digest and files == plugin.wheel.files:
            return plugin
        problem = "was changed"
    raise InvalidInputError(
        f"the plugin {digest} {problem} in {cache}; run `collegium plugin install WHEEL`, or at a hospital "
        "`collegium hospital plugin --approve DIGEST --wheel WHEEL`"
    )


def find_plugin(spec: TaskSpec, cache: Path) -> Plugin | None:
    """Return a task's installed plugin, if it has one. A site must check its policy first.

    Raises:
        InvalidInputError: `open_plugin` fails, or the plugin lacks the task's kind or trainer.
    """
    if spec.plugin is None:
        return None
    plugin = open_plugin(spec.plugin, cache)
    with as_invalid_input(InvalidPluginError):
        plugin.wheel.require(spec.data.kind, spec.training.trainer)
    return plugin


def find_kind_plugin(spec: TaskSpec, cache: Path) -> Plugin | None:
    """Like `find_plugin`, for work without training: None if the plugin provides only the trainer."""
    return None if is_builtin_kind(spec.data.kind) else find_plugin(spec, cache)


def _get_folder(digest: str, cache: Path) -> Path:
    return cache.resolve() / "plugins" / digest.removeprefix("0x")
