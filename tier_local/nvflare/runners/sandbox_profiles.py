"""Sandbox profiles for NVFlare's server and site processes (see `collegium.common.system.sandbox`).

The processes can read their kit but write only to some of its subfolders. The kit defines their identity and
what they may read, and the next start trusts it.
"""

import shutil
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from collegium.common.system.sandbox import Sandbox
from tier_local.common.compile_cache import COMPILE_CACHE_FOLDER, build_compile_environment
from tier_local.common.devices import may_use_gpu
from tier_local.learning.data.records import RECORD_FILES
from tier_local.learning.data.rejected import REJECTED_FILE
from tier_local.nvflare.provisioning.kit import SITE_FILES_FOLDER, Kit, KitRole
from tier_local.nvflare.provisioning.members import find_members_folder
from tier_local.site.checkpoints import CHECKPOINTS_FOLDER
from tier_local.site.erased import ERASED_FILE
from tier_local.site.settings import SiteFile

_READ_BY_NVFLARE = ("startup", "local", SITE_FILES_FOLDER)
_DISPOSABLE_FOLDERS = (CHECKPOINTS_FOLDER, COMPILE_CACHE_FOLDER)
_LINKED_INTO_KIT = ("progress.json", "log.txt", "error_log.txt")
"""Files that are written in the workspace and symlinked into the kit's folder."""


def build_kit_profile(kit: Kit) -> Sandbox:
    """Return the sandbox rules for the NVFlare processes of a startup kit.

    They may read the kit, and write only its workspace and temporary folder. A site may also read its
    records, base models and policy, write its state folder and, unless it works on the CPU, use GPUs. A
    server may also read the member list.

    Raises:
        InvalidInputError: A site's kit lacks the site's settings.
    """
    own = (
        build_site_profile(SiteFile.load(kit.site_files_folder, kit.name))
        if kit.role is KitRole.SITE
        else Sandbox(read=(find_members_folder(kit.folder),))
    )
    return replace(own, read=(kit.folder, *own.read), write=(kit.workspace, scratch_folder(kit), *own.write))


def build_site_profile(site: SiteFile) -> Sandbox:
    """Return a site's sandbox rules: read its data, models and policy, write its state, use its device.

    It has no network of its own. Its supervisor relays its connections to the server and to remote workers.
    In its state it can remove folders only among its checkpoints and compiled kernels, which protects the
    high-water marks (see `marks`).
    """
    # Local workers start inside this sandbox, so it must permit all that theirs does.
    plan, gpus = site.worker_plan, may_use_gpu(site.local_device)
    disposable = (site.state_folder / name for name in _DISPOSABLE_FOLDERS)
    return Sandbox(
        read=tuple(path for path in _readable_paths(site) if path.exists()),
        write=(site.state_folder, *filter(_is_real_folder, disposable)),
        keep_folders=(site.state_folder,),
        loopback_only=True,
        gpus=gpus,
        nccl=gpus and plan is not None and plan.build_sandbox().nccl,
    )


def prepare_site_state(site: SiteFile) -> dict[str, str]:
    """Create the folders that need a sandbox rule of their own, before `build_site_profile` looks for them.

    Returns:
        The variables with which the site compiles kernels into its cache. Only a process in the site's
        sandbox may get them, because the site could have planted code there.
    """
    site.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for name in _DISPOSABLE_FOLDERS:
        # If something else is in its place, the site works without that folder.
        with suppress(FileExistsError):
            (site.state_folder / name).mkdir(mode=0o700)
    cache = site.state_folder / COMPILE_CACHE_FOLDER
    return build_compile_environment(cache if _is_real_folder(cache) else None)


def _is_real_folder(path: Path) -> bool:
    # A symlink would be the site's own work, and would let it write to the target.
    return path.is_dir() and not path.is_symlink()


def scratch_folder(kit: Kit) -> Path:
    """Return the folder for the temporary files of a startup kit's NVFlare processes."""
    return kit.folder / "tmp"


def make_workspace(kit: Kit, profile: Sandbox) -> None:
    """Prepare the folders in which a startup kit's sandboxed NVFlare processes run.

    Empties the kit's temporary folder and creates those that `profile` may write. Symlinks the kit's
    read-only configuration into the workspace, and the workspace's logs and progress files into the kit,
    deleting whatever was at those paths.
    """
    # Remove leftovers of killed processes.
    shutil.rmtree(scratch_folder(kit), ignore_errors=True)
    for folder in profile.write:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for name in _READ_BY_NVFLARE:
        if (kit.folder / name).is_dir():
            _link_files(kit.workspace / name, kit.folder / name)
    for name in _LINKED_INTO_KIT:
        _clear(kit.folder / name)
        (kit.folder / name).symlink_to(kit.workspace / name)


def _link_files(folder: Path, source: Path) -> None:
    """Fill `folder` with symlinks to the files in `source`; NVFlare ignores symlinked folders."""
    _clear(folder)
    folder.mkdir()
    folder.chmod(0o755)
    for file in source.iterdir():
        (folder / file.name).symlink_to(file)


def _clear(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _readable_paths(site: SiteFile) -> Iterator[Path]:
    yield site.model_cache
    yield site.data_folder
    # Listed separately, because they may be symlinks to another disk.
    yield from (site.data_folder / name for name in RECORD_FILES)
    if site.policy_file.exists():
        yield site.policy_file.parent if has_dedicated_folder(site) else site.policy_file


def has_dedicated_folder(site: SiteFile) -> bool:
    """Return whether a site's policy file is in a folder that holds nothing but that site's own files.

    If so, the site's sandbox may read the whole folder, and so notices when the policy file is replaced.
    Otherwise it may read only the file that exists at start-up.
    """
    own = {site.policy_file, site.data_folder, site.state_folder, site.model_cache}
    own |= {site.data_folder / name for name in (*RECORD_FILES, REJECTED_FILE, ERASED_FILE)}
    # Empty files, such as the pause file, reveal nothing.
    return all(path in own or path.lstat().st_size == 0 for path in site.policy_file.parent.iterdir())
