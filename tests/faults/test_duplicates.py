"""Duplicate node messages, delivered sequentially and concurrently."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.faults.hub import ROUND
from tests.faults.snapshot import Snapshot

COPIES = 4


def test_every_message_resent_at_every_poll(initial: Snapshot) -> None:
    with initial.case("each message delivered again and again", resend_after_s=0.0) as hub:
        hub.nodes_open = True
        hub.start_worker()
        hub.play_to_the_end()
        initial.assert_consistent(hub)


@pytest.mark.parametrize("snapshot", ["training"], indirect=True)
def test_concurrent_duplicates_create_one_intent(snapshot: Snapshot) -> None:
    with snapshot.case("copies of a message at the same time") as hub, ThreadPoolExecutor(COPIES) as threads:
        hub.start_worker()
        scripted = hub.script_round(hub.get(ROUND))
        for proposal in map(scripted.build_submission, scripted.senders):
            hub.upload(*proposal.artifacts.values())
            deliver = partial(hub.api.post, proposal.api_path, json=proposal.api_body)
            responses = [each.result() for each in [threads.submit(deliver) for _ in range(COPIES)]]
            # In a race, one request records the message and the other is told to retry.
            assert {response.status_code for response in responses} <= {202, 409}
            assert (
                len({response.json()["intent"] for response in responses if response.status_code == 202}) == 1
            )
        hub.play_to_the_end()
        snapshot.assert_consistent(hub)
