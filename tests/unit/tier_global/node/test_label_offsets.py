"""A node derives its label offsets from the proposals behind the parent."""

import pytest

from contracts.digests import sha256_digest
from contracts.protocol.phase import Phase
from contracts.task.label_correction import LabelMix
from tests.support.global_sim import INITIAL_ADAPTER, MANIFEST, Sim
from tests.support.task_specs import CORRECTED, task_spec


def test_a_small_network_with_more_events_gets_a_positive_offset(tmp_path):
    spec = task_spec(MANIFEST, initial_adapter_digest=sha256_digest(INITIAL_ADAPTER), **CORRECTED)
    sim = Sim(tmp_path, nodes=3, proposers=2, spec=spec)
    small, large, _ = (each.inner for each in sim.nodes.values())
    for inner, records, share in ((small, 1000, 0.2), (large, 9000, 0.05)):
        inner.records = records
        inner.label_mix = LabelMix(observed=(1 - share, share), predicted=(0.935, 0.065))
    assert sim.coordinate() is Phase.FINAL
    sim.request()
    assert sim.coordinate() is Phase.FINAL
    first, second = (job.label_offsets for job in small.received if job.kind == "train")
    assert first is None
    assert second == pytest.approx((-0.156, 1.12), abs=0.01)
