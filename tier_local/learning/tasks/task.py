"""A task on its author's machine: a draft, with the model cache that turns it into a spec."""

import json
import logging
import tempfile
import tomllib
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any, Self

from collegium.client.api import Client
from collegium.common.system.files import atomic_write
from collegium.common.system.privileges import UnsafePathError, require_root_only
from collegium.task_folder import ADAPTER_FILE, SPEC_FILE, TERMS_FILE, BuiltTask
from contracts.adapter.manifest import Manifest
from contracts.api.council import GovernanceActionResponse
from contracts.digests import file_digest, sha256_digest
from contracts.errors import ProtocolError
from contracts.protocol.terms import Terms
from contracts.sanitize import quote
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from contracts.task.base_model import BaseModelSpec
from contracts.task.compatibility import Feature
from contracts.task.data import is_builtin_kind
from contracts.task.defaults import DraftSettings, get_setting, merge_settings
from contracts.task.draft import COMPUTED_KEYS, Draft
from contracts.task.probes import PROBES_FILE
from contracts.task.tags import BUILTIN_TAGS
from tier_local.common.errors import InvalidInputError, as_invalid_input
from tier_local.common.files import DEFAULT_CACHE, make_output_folder, mmap_chunks, read_user_text
from tier_local.learning.data.mapping import SiteMapping, TomlSource
from tier_local.learning.data.tables import DataSource
from tier_local.learning.kinds import load_kind
from tier_local.learning.kinds.base import AnyKind
from tier_local.learning.models import model_cache as models
from tier_local.learning.plugins.scripts import SCRIPT_TRAINER
from tier_local.learning.plugins.store import Plugin, find_kind_plugin, find_plugin
from tier_local.learning.tasks.check import CheckResult, check_data
from tier_local.learning.tasks.probes import find_probes
from tier_local.learning.training.saved_adapter import SavedAdapter, find_adapter_file
from tier_local.privacy.accounting import calibrate, find_epsilon_violation

_COPIED_KEYS = ("hospital_size", "tolerance", "min_improvement", "adapter.trainable_token_indices")
"""The keys outside `data` that a kind derives from the data."""
_PLUGIN_KEYS = ("training.learning_rate", "training.adam_epsilon", "training.epochs", "training.batch_size")
"""A plugin's kind chooses these after it has seen the data."""
_SCRIPT_KEYS = ("adapter", "training.steps", "training.trainer_key_prefix")
"""These come from what a script did with the data."""
_FILE_KEYS = ("public_texts", "start_from")

logger = logging.getLogger("collegium.draft")


class Task:
    """What to train and how. Get one from `collegium.draft` or `Task.load`, and print it to see its settings.

    Every method raises `InvalidInputError` if a setting, the model or the data is unusable.

    Args:
        settings: The keys of a draft, or of a complete spec.
        model_cache: The folder of base models and plugins. A missing model is downloaded into it.

    Example:
        ```python
        task = collegium.Task.load("task.toml").update(rounds=10, training={"epochs": 2})
        print(task.check("notes.csv"))
        ```
    """

    def __init__(self, settings: DraftSettings, model_cache: str | Path = DEFAULT_CACHE) -> None:
        self.model_cache = Path(model_cache)
        self._kind: AnyKind | None = None
        with as_invalid_input(ProtocolError):
            self._draft = Draft.parse(settings)
            kind = get_setting(settings, "data.kind")
            if isinstance(kind, str) and kind not in BUILTIN_TAGS and not settings.get("plugin"):
                raise InvalidInputError(
                    f"data/kind: {quote(kind)} needs a plugin, or must be one of {', '.join(BUILTIN_TAGS)}"
                )
            # Calibrating the noise takes seconds, so only `spec` does it.
            self._spec_without_noise = self._draft.to_spec()
        if len(self._published_files) > 1:
            raise InvalidInputError("start_from and public_texts both set the initial adapter; remove one")

    def __repr__(self) -> str:
        return self._draft.to_toml()

    @classmethod
    def load(cls, path: str | Path, model_cache: str | Path = DEFAULT_CACHE) -> Self:
        """Read a draft in TOML or JSON, or a built `task.json`."""
        path = Path(path)
        text, is_toml = read_user_text(path, "the task", MAX_SPEC_BYTES), path.suffix.lower() == ".toml"
        try:
            task = cls(tomllib.loads(text) if is_toml else json.loads(text), model_cache)
        except (ValueError, RecursionError) as error:
            problem = "not TOML" if is_toml else "expected a task, but this is not JSON or a .toml file"
            raise InvalidInputError(f"{path}: {problem}: {error}") from error
        except InvalidInputError as error:
            raise InvalidInputError(f"{path}: {error}") from error
        for key, (name, digest) in task._published_files.items():
            if digest is None:
                raise InvalidInputError(
                    f"{path}: the initial adapter would publish {name!r}. If that file is public, "
                    f'add its SHA-256 as {key}_digest = "0x…"'
                )
            task = task.update(**{key: str(path.absolute().parent / name), f"{key}_digest": digest})
        return task

    def save(self, path: str | Path) -> None:
        """Write the draft as commented TOML, replacing any file at `path`."""
        if (path := Path(path)).suffix.lower() != ".toml":
            raise InvalidInputError(f"{path}: the name of a draft must end in .toml")
        draft = self._draft
        for key, (name, digest) in self._published_files.items():
            draft = draft.update({f"{key}_digest": digest or _hash_file(key, path.parent / name)})
        make_output_folder(path.parent)
        atomic_write(path, draft.to_toml().encode())

    def update(self, /, **changes: Any) -> Self:
        """Return a copy with some settings changed. Tables are merged, and None removes a key."""
        for key in changes.keys() & _FILE_KEYS:
            changes.setdefault(f"{key}_digest", None)
        with as_invalid_input(ProtocolError):
            return type(self)(self._draft.update(changes).settings, self.model_cache)

    def expand(self) -> Self:
        """Return the same task with its recommended settings and its noise written out."""
        spec = Draft.parse(json.loads(self.spec.canonical_bytes())).settings
        del spec["base_model"]["digest"], spec["manifest"], spec["initial_adapter_digest"]
        return type(self)(merge_settings(self.settings, spec | {"hospital_size": None}), self.model_cache)

    @property
    def settings(self) -> dict[str, Any]:
        """A copy of the draft's keys."""
        return self._draft.settings

    @property
    def has_outside_start(self) -> bool:
        """Whether the initial adapter comes from texts or another adapter, so no site can recompute it."""
        return bool(self._published_files) or self._fits_a

    @property
    def columns(self) -> dict[str, str]:
        """The remembered column names, by role."""
        return dict(self._draft.columns)

    @property
    def copied_values(self) -> dict[str, Any]:
        """The settings that a draft takes from its data, by dotted key. Every network can read them."""
        settings = self.settings
        values = {f"data.{key}": value for key, value in settings["data"].items() if key != "kind"}
        keys = [*_COPIED_KEYS, *(_PLUGIN_KEYS if settings.get("plugin") else ())]
        keys += _SCRIPT_KEYS if get_setting(settings, "training.trainer") == SCRIPT_TRAINER else ()
        values |= {key: value for key in keys if (value := get_setting(settings, key))}
        # One entry for each option, and for each of a table's features.
        for table in ("data.dictionary", "data.options", "data.options.features", "adapter"):
            if isinstance(values.get(table), Mapping):
                values |= {f"{table}.{key}": value for key, value in values.pop(table).items()}
        return values

    @cached_property
    def spec(self) -> TaskSpec:
        """The spec with all settings. Only `build` fills in the digests and the manifest."""
        with as_invalid_input(ProtocolError):
            return self._draft.add_noise(calibrate).to_spec()

    @property
    def terms(self) -> Terms:
        """The on-chain terms. Only `build` fills in their digests."""
        with as_invalid_input(ProtocolError):
            return self._draft.to_terms(
                self.spec.model_copy(update={"initial_adapter_digest": self.spec.digest})
            )

    def load_kind(self) -> AnyKind:
        """Return the task's kind, after fetching its base model if needed. A plugin's runs in a sandbox."""
        if self._kind is None:
            self._kind = self._load_kind(find_kind_plugin(self._spec_without_noise, self.model_cache))
        return self._kind

    def load_own_kind(self) -> AnyKind:
        """Like `load_kind`, but run a plugin's kind in this process, so that its author can debug it."""
        if (plugin := find_kind_plugin(self._spec_without_noise, self.model_cache)) is None:
            return self.load_kind()
        return self._load_kind(replace(plugin, is_own=True))

    def check(
        self,
        data: DataSource,
        columns: Mapping[str, str] | None = None,
        progress: Callable[[int], None] = lambda _: None,
        *,
        mapping: TomlSource | None = None,
    ) -> CheckResult:
        """Convert data as a hospital would. Print the result to see which records are usable, and why not.

        Like a hospital, it refuses data of which the task would reject or truncate more than a quarter.

        Args:
            data: Files, a DataFrame, a Dataset or a list of dicts.
            columns: Names by role that replace the remembered ones. An empty name forgets one.
            progress: Called every 1,000 rows with the number done.
            mapping: A mapping file, or its tables, for data with other names, units or spellings.
        """
        own = SiteMapping.load(mapping)
        checked = check_data(self.load_kind(), data, self.columns | own.name_columns(columns), progress, own)
        if columns and columns.get("site") and not checked.sites:
            raise InvalidInputError(f"the data has no site column {columns['site']!r}")
        checked.require_mostly_kept(own.max_left_out)
        return checked

    def read_start(self, warn: Callable[[str], None] = logger.warning) -> SavedAdapter | None:
        """Return the adapter that `start_from` names, if any, unless it is for another model."""
        if not self._draft.start_from:
            return None
        folder = models.find(self._base_model, self.model_cache)
        start = SavedAdapter.read(Path(self._draft.start_from), model_folder=folder, warn=warn)
        start.require_same_model(self._spec_without_noise.model_copy(update={"base_model": self._base_model}))
        return start

    def hash_published_files(self) -> dict[str, str]:
        """Return the digest of each file that goes into the initial adapter, by its key in the draft."""
        return {key: _hash_file(key, Path(name)) for key, (name, _) in self._published_files.items()}

    def build(self, folder: str | Path) -> BuiltTask:
        """Create the initial adapter, and write it into a folder with the spec and the terms."""
        folder, draft = Path(folder), self.spec
        terms = self.terms.model_dump_json(indent=2, exclude={"spec_digest", "initial_adapter_digest"})
        if draft.privacy is not None and (problem := find_epsilon_violation(draft.privacy)):
            raise InvalidInputError(problem)
        for key, (name, digest) in self._published_files.items():
            if digest not in (None, _hash_file(key, Path(name))):
                raise InvalidInputError(f"{key}_digest: {name!r} is not the file that the author had")
        find_plugin(draft, self.model_cache)
        probes = find_probes(draft.probes, self.model_cache) if draft.probes else None
        if not is_builtin_kind(draft.data.kind):
            # A plugin's process that has seen records could put them into the tensors or their names.
            self._kind = None
        kind = self.load_kind()
        make_output_folder(folder)
        tensors = kind.create_initial_adapter(draft)
        with as_invalid_input(ProtocolError, UnsafePathError):
            if self._fits_a:
                texts = self._draft.public_texts
                logger.info("fitting LoRA's A to %s", texts or "random texts")
                tensors = kind.initialize_from_texts(draft, tensors, Path(texts) if texts else None)
            if start := self.read_start():
                tensors = start.convert(draft.adapter, tensors)
            manifest = Manifest.from_tensors(tensors)
            adapter = mmap_chunks(manifest.iter_chunks(tensors), folder)
            spec = self._complete_spec(manifest, sha256_digest(adapter))
        atomic_write(folder / ADAPTER_FILE, adapter)
        if probes is not None:
            atomic_write(folder / PROBES_FILE, probes.read_bytes())
        atomic_write(folder / TERMS_FILE, terms.encode())
        atomic_write(folder / SPEC_FILE, spec.canonical_bytes())
        return BuiltTask(spec, self._draft.to_terms(spec), folder)

    def submit(self, hub: Client, out: str | Path | None = None) -> GovernanceActionResponse:
        """Build and upload the task; return the action that creates it once the council has signed.

        Args:
            hub: A client with an admin's token.
            out: A folder in which to keep the built task.

        Raises:
            InvalidInputError: The task lacks a name or a purpose; set them with `update`.
            HubError: The hub is unreachable, or refuses the task.
        """
        with as_invalid_input(ProtocolError):
            self.spec.require_name_and_purpose()
        with tempfile.TemporaryDirectory() as scratch:
            return self.build(out or scratch).submit(hub)

    @property
    def _fits_a(self) -> bool:
        """Whether LoRA's A is fitted to texts. One that is drawn at random and stays frozen learns little."""
        spec = self._spec_without_noise
        is_frozen = spec.features[Feature.FREEZE_A] and spec.data.tags.generates_text
        return bool(self._draft.public_texts) or (is_frozen and not self._draft.start_from)

    @property
    def _published_files(self) -> dict[str, tuple[str, str | None]]:
        """The path and any digest of each file that goes into the initial adapter, by key."""
        settings = self.settings
        return {
            key: (settings[key], settings.get(f"{key}_digest")) for key in _FILE_KEYS if settings.get(key)
        }

    @cached_property
    def _base_model(self) -> BaseModelSpec:
        return models.pin_digest(self._spec_without_noise.base_model, self.model_cache)

    def _load_kind(self, plugin: Plugin | None) -> AnyKind:
        spec = self._spec_without_noise
        folder = models.find(self._base_model, self.model_cache)
        kind = load_kind(spec.data, folder, plugin, show_plugin_messages=True)
        kind.require_fits(spec)
        return kind

    def _complete_spec(self, manifest: Manifest, adapter_digest: str) -> TaskSpec:
        computed = {
            "base_model": {"digest": self._base_model.digest},
            "manifest": manifest.model_dump(mode="json", exclude_unset=True),
            "initial_adapter_digest": adapter_digest,
        }
        for key in COMPUTED_KEYS:
            if get_setting(self.settings, key) not in (None, get_setting(computed, key)):
                raise InvalidInputError(f"{key}: the settings give another value; remove this key")
        # Validate again as every reader will, now that the number and sizes of the tensors are known.
        spec = merge_settings(json.loads(self.spec.canonical_bytes()), computed)
        return TaskSpec.parse(json.dumps(spec, separators=(",", ":")).encode())


def _hash_file(key: str, path: Path) -> str:
    file = find_adapter_file(path) if key == "start_from" else path
    with as_invalid_input(UnsafePathError):
        require_root_only(file)
    with suppress(OSError):
        if file.is_file():
            return file_digest(file)
    raise InvalidInputError(f"{key}: {str(file)!r} is not a readable file")
