"""Tests for a site's validation of a job before NVFlare unpacks it."""

import io
import uuid
import zipfile
from pathlib import Path
from typing import Any

import pytest
from nvflare.fuel.utils.zip_utils import zip_directory_to_bytes
from nvflare.private.admin_defs import Message

from tier_local.nvflare.patches.admin_commands import check_admin_command
from tier_local.nvflare.patches.message_filter import MessageRefusedError
from tier_local.nvflare.provisioning.job_folder import SITE_CONFIG, write_job_folder

JOB = "88d7bf2a-8d43-4bc1-a70c-a5f90cb8f277"
CONFIG = "config/config_fed_client.json"


def make_deploy_command(body: Any, topic: str = "train.deploy", job: Any = JOB, **about: Any) -> Message:
    message = Message(topic, body)
    message.set_headers({"job_id": job, "job_meta": {"job_id": job} | about})
    return message


def pack_job(files: dict[str, bytes], compression: int = zipfile.ZIP_STORED) -> bytes:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w", compression) as job:
        for name, content in files.items():
            job.writestr(name, content)
    return data.getvalue()


def test_job_written_by_this_package_is_accepted(tmp_path: Path) -> None:
    site = write_job_folder(tmp_path, "task", ["one"], 1) / "site"
    for folder in (site, site / "config"):
        (folder / ".__nvfl_sig.json").write_text("{}")
        (folder / ".__nvfl_submitter.crt").write_text("certificate")
    check_admin_command(make_deploy_command(zip_directory_to_bytes(str(site), "")))
    check_admin_command(make_deploy_command(None, "train.start_job"))
    check_admin_command(Message("train.check_status", ""))


BRINGS = {
    # Python imports this at start-up in any process with the folder on its path.
    "code": pack_job({CONFIG: SITE_CONFIG, "custom/sitecustomize.py": b"print()"}),
    # NVFlare would read the file or URL, and its error message would leak the content to the server.
    "the name of a file": pack_job(
        {"config/config_fed_client.conf": b'a { include "/srv/one.json" }\nb = [1] ${a}'}
    ),
    "another configuration": pack_job({CONFIG: SITE_CONFIG.replace(b'"args": {}', b'"args": []')}),
    "a configuration of another length": pack_job({CONFIG: SITE_CONFIG + b" "}),
    "what becomes large": pack_job({CONFIG: SITE_CONFIG}, zipfile.ZIP_DEFLATED),
    "a file elsewhere": pack_job({f"../{CONFIG}": SITE_CONFIG}),
    "a large signature": pack_job({".__nvfl_sig.json": bytes(1 << 20)}),
    "no archive": b"PK",
    "nothing": None,
}


@pytest.mark.parametrize("what", BRINGS)
def test_job_with_any_other_content_is_not_unpacked(what: str) -> None:
    with pytest.raises(MessageRefusedError):
        check_admin_command(make_deploy_command(BRINGS[what]))


@pytest.mark.parametrize("name", ["local", "startup", "../state", JOB.upper(), f"{JOB}\n", 7])
@pytest.mark.parametrize("topic", ["train.deploy", "train.start_job", "train.abort"])
def test_job_id_must_be_a_uuid(topic: str, name: Any) -> None:
    """NVFlare empties the folder with that name, which could be one of the site's own."""
    with pytest.raises(MessageRefusedError):
        check_admin_command(make_deploy_command(pack_job({CONFIG: SITE_CONFIG}), topic, name))


def test_job_ids_in_a_command_must_agree() -> None:
    for about in ({"job_id": str(uuid.uuid4())}, {"job_id": None}):
        with pytest.raises(MessageRefusedError):
            check_admin_command(make_deploy_command(None, "train.start_job", **about))
