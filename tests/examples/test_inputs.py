"""The examples read files in their publishers' formats, and keep groups out of each other's partitions."""

import json
import runpy
from datetime import datetime
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from contracts.task.proposal import get_proposal_format
from deploy.consortium.traffic import RoundRoles, count_hub_bytes
from examples.common.datasets import split
from examples.common.payments import COMPONENTS, load_payments
from tests.support.paths import REPOSITORY
from tests.support.task_specs import task_spec
from tier_local.common.errors import InvalidInputError
from tier_local.learning.tasks.task import Task


def read(example: str, function: str, path: Path, files: dict[str, str] | str) -> Any:
    for name, text in (files if isinstance(files, dict) else {"": files}).items():
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).write_text(text, "latin-1")
    return runpy.run_path(str(REPOSITORY / "examples" / example / "run.py"))[function](path)


def test_shanghai_workbooks_keep_their_gaps(tmp_path: Path) -> None:
    times = [datetime(2021, 7, 30, 16, minute) for minute in (13, 28, 58)]
    sheet = pd.DataFrame({"Date": times, "CGM (mg / dl)": [100, 110, 130], "Dietary intake": "rice"})
    sheet.to_excel(tmp_path / "1001_0_20210730.xlsx", index=False)
    rows = read("glucose-forecasting", "read_shanghai", tmp_path, {"Shanghai_T1DM_Summary.xlsx": ""})
    assert rows == [{"group": "1001", "mg_dl": [100, 110, None, 130]}]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("Sentences_AllAgree.txt", "Profit rose@positive\r\n"),
        (
            "SEntFiN.csv",
            """S No.,Title,Decisions,Words\n1,Profit rose,"{'A': 'positive'}",2\n"""
            """2,A up and B down,"{'A': 'positive', 'B': 'negative'}",5\n""",
        ),
    ],
)
def test_headlines(tmp_path: Path, name: str, text: str) -> None:
    assert read("financial-sentiment", "read_headlines", tmp_path / name, text) == [
        {"text": "Profit rose", "label": "positive"}
    ]


def test_deeploc(tmp_path: Path) -> None:
    text = ">A Cell.membrane-M test\nMG\nLP\n>B Lysosome/Vacuole-U\nME\n>C Cytoplasm-Nucleus-U\nMA\n"
    train, test = read("protein-location", "read_deeploc", tmp_path / "deeploc_data.fasta", text)
    assert (train, test) == (
        [{"text": "ME", "label": "Lysosome/Vacuole"}],
        [{"text": "MGLP", "label": "Cell.membrane"}],
    )


def test_instructions(tmp_path: Path) -> None:
    replies = [{"text": "Worse", "rank": 1}, {"text": "A", "rank": 0}]
    trees = ({"prompt": {"text": "Q", "lang": lang, "replies": replies}} for lang in ("en", "es"))
    pairs = "".join(f"<QAPair><Question>Q</Question><Answer>{each}</Answer></QAPair>" for each in ("A", ""))
    files = {
        "databricks-dolly-15k.jsonl": '{"instruction": "Q", "context": "", "response": "A"}',
        "2023-04-12_oasst_ready.trees.jsonl": "\n".join(map(json.dumps, trees)),
        "MedQuAD/1_CancerGov_QA/1.xml": f"<Document><QAPairs>{pairs}</QAPairs></Document>",
    }
    cards = {"medical_meadow_wikidoc_medical_flashcards.json": '[{"input": "Q", "output": "A"}]'}
    for (row,) in (
        *read("instruction-tuning", "read_datasets", tmp_path / "three", files).values(),
        read("flowertune-medical", "read_training_set", tmp_path / "cards", cards),
    ):
        assert [each["content"] for each in row["messages"]] == ["Q", "A"]


def test_tables(tmp_path: Path) -> None:
    sales = "date,store,item,sales\n2013-01-03,1,2,14\n2013-01-01,1,2,13\n"
    assert read("demand-forecasting", "read_sales", tmp_path / "train.csv", sales)[0]["sales"] == [
        13,
        None,
        14,
    ]
    with pytest.raises(InvalidInputError):
        load_payments(tmp_path / "train.csv")
    (file := tmp_path / "creditcard.csv").write_text(
        f'Time,{",".join(COMPONENTS)},Amount,Class\n{"2," * 30}"1"\n'
    )
    assert load_payments(file)[1] == [dict.fromkeys([*COMPONENTS, "Amount"], 2) | {"label": "fraud"}]
    names = (f"processed.{site}.data" for site in ("cleveland", "hungarian", "switzerland", "va"))
    *_, last = read(
        "from-nvflare", "read_patients", tmp_path, dict.fromkeys(names, "60,1,4,?,0,0,1,120,1,.5,2,?,?,2\n")
    )
    assert (last["site"], last["trestbps"], last["oldpeak"], last["label"]) == ("va", None, 0.5, "disease")


def test_the_medgemma_task_is_valid() -> None:
    assert Task.load(REPOSITORY / "examples/chest-xray/medgemma.toml").spec.data.image


def test_ncbi_and_medmnist(tmp_path: Path) -> None:
    def read_test(example: str, path: Path) -> Any:
        return runpy.run_path(str(REPOSITORY / "examples" / example / "run.py"))["read_part"](path, "test")

    (tmp_path / "test.tsv").write_text("Lung\tB-Disease\ncancer\tI-Disease\nkills\tO\n\nNo\tO\n\n")
    found = [row["completion"]["diseases"] for row in read_test("disease-extraction", tmp_path)]
    assert found == [["Lung cancer"], []]
    np.savez(tmp_path / "x.npz", test_images=np.ones((1, 2, 2), np.uint8), test_labels=[[1]])
    assert read_test("chest-xray", tmp_path / "x.npz") == [{"image": [[1, 1], [1, 1]], "label": "pneumonia"}]


def test_the_test_set_shares_no_group_with_the_rest() -> None:
    train, test = split([{"group": number // 3} for number in range(600)], 0.2)
    assert (len(train), len(test)) == (480, 120)
    assert {row["group"] for row in train}.isdisjoint(row["group"] for row in test)


def test_traffic_counts_votes_and_parents_that_a_node_lacks() -> None:
    spec = task_spec()
    # The voter computes the second parent itself, and the proposer from the accepted proposal.
    files = 2 + 2 + 1 + 2
    expected = files * get_proposal_format(spec).file_bytes + 2 * len(spec.canonical_bytes())
    assert count_hub_bytes(spec, [RoundRoles(["a"], ["b"], ["a"])] * 2) == expected
