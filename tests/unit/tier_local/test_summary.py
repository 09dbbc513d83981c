"""The five answers of a review say what is true of each task, and nothing that is not."""

import json
from typing import Any

import pytest

from contracts.api.lifecycle import TaskOrigin
from contracts.task import TaskSpec
from contracts.task.tags import BUILTIN_TAGS
from tests.support.local_policies import make_private
from tests.support.task_specs import changed, task_spec, to_tabular
from tier_local.hospital.summary import TaskSummary
from tier_local.site.policy.approval import build_grant, with_dataset
from tier_local.site.policy.defaults import build_default_policy
from tier_local.site.policy.schema import Dataset, parse_policy
from tier_local.site.policy.task_review import describe_status_sharing, describe_task

POLICY = parse_policy(json.dumps(build_default_policy("north")))
CHAT = task_spec(data={"kind": "chat", "max_tokens": 96}, purpose="Draft letters.")


def summarize(spec: TaskSpec, *uses: str, is_waived: bool = False, **choices: Any) -> list[str]:
    grant = build_grant("notes", 3, uses, **choices)
    policy = with_dataset(POLICY, "notes", Dataset(privacy_waived=is_waived))
    return list(TaskSummary(spec, "aurora", policy, grant.uses, grant).to_facts().values())


@pytest.mark.parametrize("kind", BUILTIN_TAGS)
def test_every_kind_gets_five_answers_without_raw_data_structures(kind: str) -> None:
    if BUILTIN_TAGS[kind].generates_text:
        spec = task_spec() if kind == "choices" else task_spec(data={"kind": kind, "max_tokens": 96})
    else:
        data = {
            "kind": kind,
            "inputs": ["age"],
            "target": "days",
            "options": {"scales": {"age": {"mean": 1}}},
        }
        data |= {"dictionary": {"age": {"type": "number"}}, "event": "died" if "survival" in kind else None}
        spec = changed(to_tabular(task_spec()), data=data)
    who, _, which, *_ = sentences = summarize(spec)
    assert (len(sentences), "aurora" in who, "notes" in which) == (5, True, True)
    assert all(column in which for column in spec.data.columns)
    texts = [*sentences, *(f"{a} {b}" for facts in describe_task(spec).values() for a, b in facts.items())]
    assert not [text for text in texts if "{" in text.replace("{text}", "") or "Column 1" in text]


def test_the_author_the_consortium_and_the_recipients_are_named():
    origin = TaskOrigin(hub="hub.example.org", networks=("east", "west"))
    spec = changed(CHAT, author="Stroke unit, Example Hospital")
    who, _, _, to_whom, _ = (
        TaskSummary(spec, "aurora", POLICY, ["train"], None, 4, origin).to_facts().values()
    )
    assert all(each in who for each in (spec.author, origin.hub, "aurora"))
    assert all(each in to_whom for each in origin.networks)
    assert spec.digest != CHAT.digest
    assert b"author" not in CHAT.canonical_bytes()


def test_only_what_is_granted_is_said_to_leave() -> None:
    words = {"train": "changes", "evaluate": "scores", "statistics": "counts", "validate": "accuracy"}
    for use, word in words.items():
        assert [each for each in words.values() if each in summarize(CHAT, use)[3]] == [word]
    assert "scores" not in summarize(make_private(CHAT))[3], "a private task never votes on patients"


def test_protection_is_claimed_only_with_noise_and_with_its_limits() -> None:
    assert "ε" not in summarize(CHAT)[4]
    assert summarize(CHAT)[4] != summarize(CHAT, is_waived=True)[4]
    private = make_private(CHAT, unit="patient", epsilon=1)
    plain = summarize(private)[4]
    assert "73.11%" in plain
    assert "worst case" in plain
    assert ["anonymous" in each for each in (plain, summarize(make_private(CHAT, epsilon=8))[4])] == [
        False,
        True,
    ]
    for limited in (summarize(private, is_waived=True), summarize(private, relies_on=["east"])):
        assert set(limited[4].split(". ")) > set(plain.split(". "))
    for unit, epsilon in (("record", 1), ("patient", 20)):
        assert summarize(make_private(CHAT, unit=unit, epsilon=epsilon))[4].count(". ") > plain.count(". ")


def test_the_review_names_the_accuracy_of_votes_and_who_sees_the_status() -> None:
    spec = task_spec(data=task_spec().data.model_dump(mode="json") | {"labels": ["a", "b", "c"]})
    assert "accuracy" in summarize(spec, "evaluate")[3]
    assert "accuracy" not in summarize(make_private(spec), "evaluate")[3]
    for is_shared in (True, False):
        policy = POLICY.model_copy(update={"share_status": is_shared})
        assert ("auditors" in describe_status_sharing(policy)) == is_shared


def test_what_leaves_names_its_recipients_briefly() -> None:
    sentence = summarize(make_private(CHAT))[3]
    assert all(recipient in sentence for recipient in ("server", "hub", "networks", "auditors"))
    assert max(len(each.split()) for each in sentence.split(". ")) < 30
