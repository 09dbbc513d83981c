"""Property tests for the Flower wire format and for scores."""

import math

from flwr.app import ConfigRecord, RecordDict
from hypothesis import given
from hypothesis import strategies as st

from contracts.protocol.messages import SCORE_LIMIT_MICRONATS
from tier_global.errors import MalformedMessageError
from tier_global.flower.wire import decode_request
from tier_global.rounds.scoring import improvement_micronats

losses_nats = st.floats(min_value=-1e9, max_value=1e9) | st.just(math.nan) | st.just(math.inf)


@given(st.text(max_size=300), st.dictionaries(st.text(max_size=8), st.binary(max_size=20), max_size=3))
def test_any_header_is_parsed_or_rejected(header: str, parts: dict[str, bytes]) -> None:
    try:
        decode_request(RecordDict({"message": ConfigRecord({**parts, "json": header})}))
    except MalformedMessageError:
        return


@given(losses_nats, losses_nats)
def test_improvement_is_a_valid_score_and_antisymmetric(before_nats: float, after_nats: float) -> None:
    improvement = improvement_micronats(before_nats, after_nats)

    assert abs(improvement) <= SCORE_LIMIT_MICRONATS
    assert improvement_micronats(after_nats, before_nats) == -improvement
    if math.isfinite(before_nats) and math.isfinite(after_nats) and abs(before_nats - after_nats) < 8:
        assert abs(improvement - (before_nats - after_nats) * 1e6) <= 0.5001
