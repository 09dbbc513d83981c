"""The files that make up a base model, and the digest that identifies them.

A model is a folder in `save_pretrained` format: safetensors weights, config, tokenizer, chat template and
processor settings. These files and the licences are copied into the cache, and only that copy is loaded.
Pickled weights and remote code are never used.

The digest is the SHA-256 of canonical JSON (RFC 8785) that maps the name of *every* file in the copy to its
SHA-256, because the set of files that Transformers and PEFT read changes between versions. Subfolders, and
settings that point a loader at another file, are rejected.
"""

import filecmp
import json
import re
import shutil
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

import rfc8785
from pydantic import BaseModel, ConfigDict, TypeAdapter, ValidationError

from collegium.common.system.files import PARTIAL_PREFIX
from contracts.digests import Digest, file_digest, sha256_digest
from contracts.sanitize import sanitize_excerpt
from tier_local.common.errors import InvalidInputError, explain_os_error
from tier_local.common.files import atomic_write_unsynced

CONFIG_FILE = "config.json"
WEIGHTS_FILE = "model.safetensors"
TOKENIZER_FILE = "tokenizer.json"
INDEX_FILE = "model.safetensors.index.json"
PROCESSOR_TEMPLATE_FILE = "chat_template.json"
IMAGE_PROCESSOR_FILE = "preprocessor_config.json"
"""Takes the place of the tokenizer in an image model."""
SMALL_FILES = (
    CONFIG_FILE,
    "generation_config.json",
    TOKENIZER_FILE,
    "tokenizer_config.json",
    "special_tokens_map.json",
    "added_tokens.json",
    "vocab.json",
    "merges.txt",
    "vocab.txt",
    "tokenizer.model",
    "chat_template.jinja",
    PROCESSOR_TEMPLATE_FILE,
    IMAGE_PROCESSOR_FILE,
    "video_preprocessor_config.json",
    "processor_config.json",
)
_MISTRAL_FILES = ("tekken.json", "params.json", "tokenizer.model.v3", "tokenizer.model.v7")
EXPORT_ONLY_FILES = (
    *_MISTRAL_FILES,
    "SYSTEM_PROMPT.txt",
    "sentencepiece.bpe.model",
    "spiece.model",
    "spm.model",
)
"""Cached only beside a `tokenizer.json`, without which Transformers would build the tokenizer from them."""
_SUPERSEDED_FILES = (*_MISTRAL_FILES, PROCESSOR_TEMPLATE_FILE)
"""Some loaders prefer these to the config, the tokenizer and the chat template of training."""
_SUPERSEDED_FOLDER = "original"
_TOKENIZER_FILES = (TOKENIZER_FILE, "tokenizer.model", "vocab.json", "vocab.txt")
_PICKLED = ("*.bin", "*.pt", "*.pth", "*.ckpt")
_WEIGHTS = re.compile(r".*\.(safetensors|bin|pt|pth|ckpt|h5|msgpack|onnx|gguf)(\.index\.json)?")
_LICENCES = re.compile(r"(licen[cs]e|notice|copying|use_policy|usage_policy)\b", re.IGNORECASE)
_LFS_POINTER = b"version https://git-lfs"
_HASH_CACHE_FILE = ".checked.json"
_BOOKKEEPING = re.compile(rf"{re.escape(_HASH_CACHE_FILE)}|{re.escape(PARTIAL_PREFIX)}[0-9a-f]{{16}}")
_REDIRECTING_KEYS = {"transformers_weights", "configuration_files", "fast_tokenizer_files", "init_inputs"}
_TOKENIZER_PATH_KEYS = {"vocab", "merges", "tokenizer_object"}


def list_model_files(folder: Path) -> tuple[str, ...]:
    """Return the sorted names of the weight, config, tokenizer and processor files in `folder`.

    Raises:
        InvalidInputError: The config, the tokenizer or safetensors weights are missing.
    """
    if not (folder / CONFIG_FILE).is_file():
        if (folder / "adapter_config.json").is_file():
            raise InvalidInputError(
                f"{folder} contains an adapter, not a model; continue from it with --start-from, or make "
                "a model of it with `collegium merge`"
            )
        raise InvalidInputError(f"{folder} is not a model folder: it has no {CONFIG_FILE}")
    weights = tuple(_weight_files(folder))
    extra = EXPORT_ONLY_FILES if (folder / TOKENIZER_FILE).is_file() else ()
    small = tuple(name for name in (*SMALL_FILES, *extra) if (folder / name).is_file())
    if not set(small) & {*_TOKENIZER_FILES, IMAGE_PROCESSOR_FILE}:
        raise InvalidInputError(
            f"the model in {folder} has no tokenizer; {TOKENIZER_FILE} is needed, or for an image model "
            f"{IMAGE_PROCESSOR_FILE}"
        )
    return tuple(sorted((*weights, *small)))


def require_same_model(folder: Path, cached: Path) -> None:
    """Raise `InvalidInputError` unless a folder has the weights and the config of a cached model."""
    for name in (CONFIG_FILE, *_weight_files(cached)):
        with explain_os_error(f"cannot compare {folder / name} with the task's base model"):
            if not (folder.samefile(cached) or filecmp.cmp(folder / name, cached / name, shallow=False)):
                raise InvalidInputError(f"{folder} is not the task's base model: its {name} differs")


def copy_companion_files(model_folder: Path, folder: Path) -> None:
    """Complete a saved model in `folder` with the files of its cached base model, except weights and card.

    Existing files are kept. Those that could override them go into the subfolder `original`.
    """
    for file in filter(Path.is_file, model_folder.iterdir()):
        if _WEIGHTS.fullmatch(name := file.name) or _BOOKKEEPING.fullmatch(name) or name == "README.md":
            continue
        target = folder / _SUPERSEDED_FOLDER / name if name in _SUPERSEDED_FILES else folder / name
        if not target.exists():
            target.parent.mkdir(exist_ok=True)
            shutil.copyfile(file, target)


def compute_model_digest(folder: Path) -> str:
    """Return the SHA-256 digest that identifies the base model in `folder`, covering all its files.

    Each file's hash is cached in `folder/.checked.json`, if that is writable, until the file changes.

    Raises:
        InvalidInputError: The model is incomplete, an entry is not a readable file, or its configuration
            would make Transformers load a file or kernel that the digest does not cover.
    """
    _require_self_contained(folder, list_model_files(folder))
    cached = _load_hash_cache(folder)
    checked: dict[str, _CachedHash] = {}
    for path in sorted(folder.iterdir()):
        if _BOOKKEEPING.fullmatch(name := path.name):
            continue
        if not path.is_file():
            raise InvalidInputError(
                f"{path} is not a file, so the base model's digest cannot cover it; remove it"
            )
        with explain_os_error(f"cannot read {path} of the base model"):
            stat = path.stat()
            before = cached.get(name)
            # ctime, not mtime: whoever edits a file can reset its mtime.
            state = {"size_bytes": stat.st_size, "inode": stat.st_ino, "changed_unix_ns": stat.st_ctime_ns}
            if before is None or before.model_dump(exclude={"digest"}) != state:
                before = _CachedHash(digest=file_digest(path), **state)
        checked[name] = before
    if checked != cached:
        # If the folder is read-only, the next call hashes the files again.
        with suppress(OSError):
            atomic_write_unsynced(folder / _HASH_CACHE_FILE, _HASH_CACHE.dump_json(checked))
    return sha256_digest(rfc8785.dumps({name: each.digest for name, each in checked.items()}))


def copy_model(source: Path, target: Path, put: Callable[[Path, Path], object] = shutil.copyfile) -> None:
    """Copy a model's files and licences. They are not linked, because the originals may change.

    Args:
        source: The model's folder.
        target: An existing folder.
        put: Transfers one file, given its source and target paths.

    Raises:
        InvalidInputError: The model is incomplete, or a file is unreadable, a Git LFS pointer or a symlink
            out of the folder.
    """
    for name in list_model_files(source):
        if not _belongs_to_model(file := (source / name).resolve(), source):
            raise InvalidInputError(
                f"{source / name} is a symlink out of the folder; replace it with the file itself"
            )
        with explain_os_error(f"cannot copy {source / name}"):
            with file.open("rb") as opened:
                if opened.read(len(_LFS_POINTER)) == _LFS_POINTER:
                    raise InvalidInputError(f"{source / name} is a Git LFS pointer; run git lfs pull")
            put(file, target / name)
    copy_licences((file for file in source.iterdir() if _belongs_to_model(file, source)), target)


def _belongs_to_model(file: Path, folder: Path) -> bool:
    """Return whether a file is in a model's folder or, for a Hugging Face snapshot, among its blobs."""
    roots = [folder := folder.resolve()]
    if folder.parent.name == "snapshots":
        roots.append(repository := folder.parent.parent)
        if repository.name.startswith("models--"):
            # All repositories of a cache share the files that were downloaded through Xet.
            roots.append(repository.parent / "blobs")
    return any(map(file.resolve().is_relative_to, roots))


def copy_licences(files: Iterable[Path], target: Path) -> None:
    """Copy the licence, notice and use-policy files among `files` into the folder `target`.

    Raises:
        InvalidInputError: A file cannot be copied.
    """
    for file in files:
        if _LICENCES.match(file.name) and file.is_file():
            with explain_os_error(f"cannot copy {file}"):
                shutil.copyfile(file, target / file.name)


class _CachedHash(BaseModel):
    model_config = ConfigDict(frozen=True, extra="forbid")

    digest: Digest
    size_bytes: int
    inode: int
    changed_unix_ns: int


_HASH_CACHE = TypeAdapter(dict[str, _CachedHash])


def _require_self_contained(folder: Path, names: Collection[str]) -> None:
    """Refuse settings by which transformers would load a file or a kernel that the digest does not cover."""
    # Published tokenizers often keep their author's paths under these keys, which transformers replaces.
    replaced = {"tokenizer_file", "special_tokens_map_file"}
    if TOKENIZER_FILE in names:
        replaced |= {"vocab_file", "merges_file"}
    for name in (CONFIG_FILE, "tokenizer_config.json", "special_tokens_map.json"):
        if name not in names:
            continue
        for key, value in _read_settings(folder / name):
            is_path = isinstance(value, str) and (key.endswith("_file") or key in _TOKENIZER_PATH_KEYS)
            if name == CONFIG_FILE:
                is_outside = key.endswith("_implementation") and "/" in str(value)
            else:
                is_outside = is_path and not (name == "tokenizer_config.json" and key in replaced)
            if value and (is_outside or key in _REDIRECTING_KEYS):
                raise InvalidInputError(
                    f"`{sanitize_excerpt(key)}` in {folder / name} names something that the base model's "
                    "digest does not cover; remove that setting, and add the model again"
                )


def _read_settings(file: Path) -> list[tuple[str, object]]:
    """Return the keys and values of a JSON file, at any depth."""
    found: list[tuple[str, object]] = []

    def collect(pairs: list[tuple[str, object]]) -> dict[str, object]:
        found.extend(pairs)
        return dict(pairs)

    try:
        json.loads(file.read_bytes(), object_pairs_hook=collect)
    except (OSError, ValueError, RecursionError) as error:
        raise InvalidInputError(f"cannot read {file} of the base model as JSON: {error}") from error
    return found


def _weight_files(folder: Path) -> Iterator[str]:
    index = folder / INDEX_FILE
    if index.is_file():
        yield INDEX_FILE
        for name in sorted(read_shard_names(index)):
            if not (folder / name).is_file():
                raise InvalidInputError(f"the model in {folder} lacks the weights file {name}")
            yield name
    elif (folder / WEIGHTS_FILE).is_file():
        yield WEIGHTS_FILE
    elif any(next(folder.glob(pattern), None) for pattern in _PICKLED):
        raise InvalidInputError(
            f"the weights in {folder} are pickled, and loading them could run code; convert them to "
            "safetensors with save_pretrained, or use a revision that has safetensors"
        )
    else:
        raise InvalidInputError(f"the model in {folder} has no weights; {WEIGHTS_FILE} is needed")


def read_shard_names(index: Path) -> set[str]:
    """Return the shard file names listed in a `model.safetensors.index.json`.

    Raises:
        InvalidInputError: The index is malformed, or names anything but safetensors files in its own folder.
    """
    try:
        names = set(json.loads(index.read_bytes())["weight_map"].values())
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise InvalidInputError(f"{index} is not a valid safetensors index") from error
    for name in names:
        if not isinstance(name, str) or Path(name).name != name or not name.endswith(".safetensors"):
            raise InvalidInputError(f"{index} must list only safetensors files in its own folder")
    return names


def _load_hash_cache(folder: Path) -> Mapping[str, _CachedHash]:
    try:
        return _HASH_CACHE.validate_json((folder / _HASH_CACHE_FILE).read_bytes())
    except (OSError, ValidationError):
        return {}
