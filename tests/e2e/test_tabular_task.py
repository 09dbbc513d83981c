"""A tabular task through NVFlare, Flower, the hub and the chain: statistics, a round, and verification."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console

from collegium.system.processes import MARK_VARIABLE, ProcessTree
from contracts.protocol.phase import Phase
from deploy.consortium.deployed.progress import RoundWatcher
from deploy.consortium.deployed.services import BIN
from deploy.consortium.hospitals import HOSPITALS
from deploy.consortium.layout import RunLayout
from deploy.demo.profile import TINY
from deploy.demo.run import DemoOptions, DemoRun
from tests.support.kind_data import make_table, write_rows
from tests.support.kind_tasks import DraftedTask, run

NETWORKS = ("north", "south")


def test_a_tabular_task_from_its_statistics_to_its_model_card(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    task, layout = (
        DraftedTask(tmp_path, "tabular-classification", make_table(300)),
        RunLayout(tmp_path / "run"),
    )
    layout.make()
    (tmp_path / "models").mkdir()
    for seed, folder in enumerate(layout.data / network / site for network in NETWORKS for site in HOSPITALS):
        rows = write_rows(tmp_path / "export.jsonl", make_table(300, seed))
        run("check", task.file, rows, "--out", folder)
    profile = replace(TINY, name="prepared", draft=task.draft, networks=NETWORKS).with_terms(
        min_seats=2, tolerance_micronats=task.spec.tolerance_micronats, training_s=600, committing_s=600
    )
    with ProcessTree.create(grace_seconds=5) as tree:
        monkeypatch.setenv(MARK_VARIABLE, tree.environment()[MARK_VARIABLE])
        demo = DemoRun(profile, layout, DemoOptions(1, False, tmp_path / "models"), Console())
        try:
            nodes, hub = demo.start(), demo.hub
            hub.run_command("models", "add-template", "--task", str(layout.task))
            command = [BIN / "collegium", "node", "statistics", task.spec.digest]
            hub.commands.run(
                "statistics", [*command, "--config", layout.node_settings("north")], timeout_s=600
            )
            (reported,) = hub.client.statistics(task.spec.digest)
            assert (reported.statistics.sites, reported.statistics.labels) == (2, {"no": 360, "yes": 240})

            number = demo.create_task(nodes)
            played = RoundWatcher(hub.client, layout, hub.supervisor, Console()).follow(number, 1, 900)
            assert played.phase is Phase.FINAL
            hub.run_command(*hub.verify_arguments(number))

            (download := tmp_path / "download").mkdir()
            hub.client.download(played.aggregate_digest, download / "adapter.safetensors")
            hub.client.download(task.spec.digest, download / "task.json")
            test = write_rows(tmp_path / "test.jsonl", make_table(100, seed=99))
            report = run("evaluate", download, test)
            (file := tmp_path / "report.json").write_text(json.dumps({"data": report}))
            hub.run_command("models", "add-evaluation", str(file))
            (model,) = hub.client.models()
            auroc = model.evaluation.metrics[0]
            assert 0.85 < auroc.low < auroc.value == report["models"]["federated"]["auroc"]["value"]
            assert f"{auroc.value:g}" in hub.client.model_card(model.digest)
        finally:
            demo.stop()
