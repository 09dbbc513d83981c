"""From a task template through a draft at the hub to training at a hospital, on a tiny Llama."""

import json
import random
from contextlib import closing
from pathlib import Path

from typer.testing import CliRunner

from collegium.cli.main import app
from contracts.task.base_model import FolderSource
from deploy.demo import random_llama
from orchestrator.artifacts.checks import load_spec
from tests.support.local_world import write_records
from tests.support.one_hospital import make_site, run_request
from tests.support.orchestrator_double_rig import Rig
from tests.support.orchestrator_server import serving
from tests.support.replies import decode_failure, decode_success
from tier_local.learning.models.model_cache import add


def test_hospital_trains_a_task_drafted_from_a_template(tmp_path: Path) -> None:
    random_llama.write(tmp_path / "llama")
    add(FolderSource(kind="folder", name="llama"), tmp_path / "models", tmp_path / "llama")
    (tmp_path / "hub").mkdir()
    with closing(Rig(tmp_path / "hub")) as rig, serving(rig) as url:
        rig.admit_networks()
        (tmp_path / "token").write_text(rig.admin.headers["Authorization"].removeprefix("Bearer "))
        done = CliRunner().invoke(
            app,
            [
                *(
                    "models",
                    "add-template",
                    "folder:llama",
                    "--rank",
                    "2",
                    "--model-cache",
                    str(tmp_path / "models"),
                ),
                *("--url", url, "--token-file", str(tmp_path / "token"), "--json"),
            ],
        )
        assert done.exit_code == 0, done.output
        task_template = json.loads(done.stdout)["data"]
        assert (task_template["template"], task_template["rank"], task_template["max_tokens"]) == (
            "plain",
            2,
            512,
        )
        draft = {
            "name": "letters",
            "purpose": "Sorts.",
            "task_template": task_template["task_template"],
            "steps": 1,
            "batch_size": 2,
        }
        draft |= {
            "kind": "choices",
            "prompt": "{text}?",
            "labels": ["a", "b"],
            "example_text": "x",
            "example_completion": "a",
        }
        terms = rig.post("/v1/drafts", draft)["file"]["action"]["call"]["terms"]
        spec = load_spec(rig.artifacts, terms["spec_digest"])
        initial_adapter = rig.artifacts.read(terms["initial_adapter_digest"], task_template["adapter_bytes"])

    site = make_site(tmp_path, "builtin")
    write_records(site.data_folder / "train.jsonl", 8, random.Random(1))
    encoded_reply = run_request(site, spec, "train", initial_adapter)
    assert decode_failure(encoded_reply) is None
    reply = decode_success(encoded_reply)
    assert (reply.records, reply.trained_tokens, reply.adapter is None) == (8, 2, False)
