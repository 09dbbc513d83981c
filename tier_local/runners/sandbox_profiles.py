"""What the processes of a federation's server or site reach of their machine (``collegium.system.sandbox``).

They read the kit, and write in some folders of it only: in the kit stands also who they are and what they may
read, which the next start believes.
"""

import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from collegium.system.sandbox import Sandbox
from tier_local.job.exchange import SiteFile
from tier_local.provisioning.kit import SITE_FILES_FOLDER, Kit, Role
from tier_local.training.records import HELDOUT_FILE, TRAINING_FILE

_READ_BY_NVFLARE = ("startup", "local", SITE_FILES_FOLDER)
_LINKED_INTO_KIT = ("progress.json", "process", "log.txt", "error_log.txt")
"""What is written in the workspace and looked for in the kit."""


def build_kit_profile(kit: Kit) -> Sandbox:
    """The kit, with a workspace to write in; and of a site what ``build_site_profile`` says.

    Raises:
        InvalidInputError: a site's own file is missing.
    """
    own = (
        build_site_profile(SiteFile.load(kit.site_files_folder, kit.name))
        if kit.role is Role.SITE
        else Sandbox()
    )
    return replace(own, read=(kit.folder, *own.read), write=(kit.workspace, scratch_folder(kit), *own.write))


def build_site_profile(site: SiteFile) -> Sandbox:
    """A site's records, base models, policy and state folder."""
    writes = () if site.state_folder is None else (site.state_folder,)
    return Sandbox(
        read=tuple(path for path in _readable_paths(site) if path.exists()), write=writes, gpus=True
    )


def scratch_folder(kit: Kit) -> Path:
    """Where temporary files go."""
    return kit.folder / "tmp"


def make_workspace(kit: Kit, profile: Sandbox) -> None:
    """Make what the kit's processes write in, and the workspace such that NVFlare takes it for the kit."""
    # What killed processes left.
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
    """Make ``folder`` one of links to files of ``source``; NVFlare looks into no folder that is a link."""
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
    # They may be links to another disk.
    yield from (site.data_folder / name for name in (TRAINING_FILE, HELDOUT_FILE))
    if site.policy_file is not None and site.policy_file.exists():
        yield site.policy_file.parent if has_dedicated_folder(site, site.policy_file) else site.policy_file


def has_dedicated_folder(site: SiteFile, policy_file: Path) -> bool:
    """Whether nothing but the site's own things lies where its policy does.

    Then the site can read the folder, and a policy that somebody puts in the old one's place. Else it can
    read the file that is there when it starts.
    """
    own = {policy_file, site.data_folder, site.state_folder, site.model_cache}
    own |= {site.data_folder / name for name in (TRAINING_FILE, HELDOUT_FILE)}
    # An empty file tells nobody anything: the kill switch, say.
    return all(path in own or path.lstat().st_size == 0 for path in policy_file.parent.iterdir())
