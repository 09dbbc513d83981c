"""For any input, the signer signs at most one message of each kind, and only for the current round."""

import json
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from contracts.protocol.messages import Proposal
from contracts.protocol.phase import Phase
from contracts.protocol.signatures import recover_signer
from tests.support.global_sim import ROUND, Sim
from tests.support.memory_consortium import DOMAIN, TASK
from tier_global.signer.rules import SignatureLog, ValidatingSigner
from tier_global.signer.signing import KeySigner
from tier_global.signer.unix_socket import handle_request

DIGESTS = st.sampled_from(["0x" + f"{number:02x}" * 32 for number in range(3)])
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3),
    max_leaves=8,
)


@pytest.fixture(scope="module")
def sim(tmp_path_factory: pytest.TempPathFactory) -> Sim:
    return Sim(tmp_path_factory.mktemp("sim"), phase=Phase.TRAINING)


@settings(max_examples=60, deadline=None)
@given(
    requests=st.lists(
        st.one_of(
            st.binary(max_size=200),
            JSON.map(lambda value: json.dumps(value).encode()),
            st.fixed_dictionaries(
                {
                    "kind": st.sampled_from(["sign", "identify", "digest", "address"]),
                    "message": st.fixed_dictionaries(
                        {"seal": DIGESTS},
                        optional={
                            "task": st.integers(-1, 3),
                            "round": st.integers(-1, 3),
                            "node": st.integers(0, 4),
                            "context": st.sampled_from(["0x" + "00" * 16, "", None]),
                            "extra": JSON,
                        },
                    ),
                }
            ),
        ),
        max_size=20,
    ),
)
def test_only_one_proposal_of_the_round_is_ever_signed(sim: Sim, requests: list[Any]) -> None:
    with TemporaryDirectory() as folder:
        addresses = list(sim.nodes)
        key = sim.nodes[sim.proposers[0]].key
        right = {
            "node": key.address,
            "task": TASK,
            "round": ROUND,
            "context": sim.round.context,
        }
        signed = set()
        for request in requests:
            if isinstance(request, bytes):
                data = request
            else:
                message = right | request["message"]
                if isinstance(message["node"], int):
                    message["node"] = addresses[message["node"] % len(addresses)]
                data = json.dumps(request | {"message": message}).encode()
            with SignatureLog(Path(folder) / "signed.sqlite") as record:
                signer = ValidatingSigner(KeySigner(key.address, key, DOMAIN), DOMAIN, sim.view, sim, record)
                reply = handle_request(data, signer)
            if reply.signature is not None:
                proposal = Proposal.parse(json.loads(data)["message"])
                assert recover_signer(proposal.digest(DOMAIN), reply.signature) == key.address
                assert right.items() <= proposal.model_dump().items()
                signed.add(proposal)
            else:
                assert reply.refusal is not None or reply.address == key.address
        assert len(signed) <= 1
