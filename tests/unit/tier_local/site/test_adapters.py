"""Tests for how a site aggregates proposals, what it downloads, and what it refuses from its server."""

from io import BytesIO
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
import pytest

from contracts.adapter.manifest import Manifest
from contracts.aggregation import Contribution
from contracts.aggregation.factors import factor_names
from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.errors import InvalidAdapterError, NonFiniteError
from contracts.job import PARENT
from contracts.task.parent import Parent, next_parent, read_parent
from contracts.task.proposal import decode_proposal
from contracts.task.recipe import Recipe, list_proposals
from tests.support.lora_adapters import lora_adapter
from tests.support.site_requests import build_request
from tests.support.task_specs import encode_proposal, task_spec
from tests.support.transport_double import TransportDouble
from tier_local.common.errors import InvalidInputError
from tier_local.messages import Evaluate, FileReference
from tier_local.site.adapters import MAX_CACHED_FILES, AdapterCache, AdapterLoader, SiteAdapters
from tier_local.site.settings import SiteFile

MANIFEST = Manifest.from_tensors(lora_adapter(0))
INITIAL_ADAPTER = MANIFEST.encode(lora_adapter(0))


class Site(TransportDouble):
    """A site, and a round with three compressed proposals."""

    def __init__(self, folder: Path, **rule: object) -> None:
        super().__init__()
        self.spec = spec = task_spec(
            MANIFEST,
            initial_adapter_digest=sha256_digest(INITIAL_ADAPTER),
            aggregation=rule or {"rule": "weighted_mean"},
            compression={"method": "quantized_delta"},
        )
        self.parent = parent = read_parent(spec, spec.initial_adapter_digest, INITIAL_ADAPTER)
        files = [encode_proposal(spec, parent.adapter, lora_adapter(seed)) for seed in (1, 2, 3)]
        self.proposals = {sha256_digest(data): data for data in files}
        self.contributions = [
            Contribution(hex(9 - number), digest, decode_proposal(spec, parent.adapter, data), number + 1)
            for number, (digest, data) in enumerate(self.proposals.items())
        ]
        self.recipe = Recipe.from_contributions(self.contributions)
        self.file = SiteFile(
            site="one",
            data_folder=folder,
            model_cache=folder,
            threads=1,
            progress_file=folder / "progress",
            policy_file=folder,
            state_folder=folder,
        )
        self.cache, self.fetched_bytes = AdapterCache(), 0

    def fetch(self, offered: FileReference, into: BinaryIO, size_bytes: int) -> None:
        self.fetched_bytes += size_bytes
        super().fetch(offered, into, size_bytes)

    def load(self, recipes: dict[str, Recipe], parent: Parent | None = None, **changes: Any) -> SiteAdapters:
        parent, self.fetched_bytes = parent or self.parent, 0
        fields = {
            "kind": "evaluate",
            "parent_digest": parent.digest,
            "round_number": 1,
            "adapters": {PARENT: self.publish(BytesIO(parent.data))},
            "recipes": {name: recipe.model_dump() for name, recipe in recipes.items()},
            "proposals": {
                digest: self.publish(BytesIO(self.proposals[digest]))
                for digest in list_proposals(recipes.values())
            },
        }
        request = build_request(self.spec, **(fields | changes))
        assert isinstance(request, Evaluate)
        return AdapterLoader(self.file, request, self.spec, self, self.cache).load(lambda: None)


@pytest.mark.parametrize(
    "rule",
    [
        {"rule": "weighted_mean", "space": "updates"},
        {"rule": "coordinate_median"},
        {"rule": "krum", "byzantine": 0},
        {"rule": "norm_clipped_mean", "max_norm_millionths": 1000},
    ],
    ids=lambda rule: rule["rule"],
)
def test_site_computes_the_next_parent_and_does_not_download_it(tmp_path: Path, rule: dict[str, Any]) -> None:
    site = Site(tmp_path, **rule)
    site.load({})
    assert site.fetched_bytes == len(INITIAL_ADAPTER)

    expected = next_parent(site.spec, site.parent, site.contributions)
    assert MANIFEST.encode(site.load({"all": site.recipe}).distinct["all"]) == expected.data
    assert site.fetched_bytes == sum(map(len, site.proposals.values()))

    assert MANIFEST.encode(site.load({}, expected).distinct[PARENT]) == expected.data
    assert site.fetched_bytes == 0
    assert [list(files) for files in site.cache.files.values()] == [[expected.digest]]


@pytest.mark.parametrize("rule", [{"rule": "coordinate_median"}, {"rule": "krum", "byzantine": 0}])
def test_a_step_does_not_depend_on_the_rule(tmp_path: Path, rule: dict[str, Any]) -> None:
    site = Site(tmp_path, **rule)
    proposal = site.contributions[0]
    step = site.load({"step": Recipe(proposals=(proposal.digest,))}).distinct["step"]
    for name, start in site.parent.adapter.items():
        np.testing.assert_allclose(
            step[name], start + site.spec.data.tags.score_step * (proposal.tensors[name] - start), atol=1e-6
        )


def test_a_step_in_the_updates_space_scales_the_product_of_the_factors(tmp_path: Path) -> None:
    site = Site(tmp_path, rule="mean", space="updates")
    parent = site.parent.adapter
    # B · A is three times the parent's, although both factors have changed their sign.
    proposal = {name: (-6 if "lora_B" in name else -0.5) * each for name, each in parent.items()}
    chunks = Recipe(proposals=(ZERO_DIGEST,)).iter_chunks(site.spec, parent, {ZERO_DIGEST: proposal})
    step = MANIFEST.decode(b"".join(chunks))
    for a, b in factor_names(parent.keys()):
        expected = (1 + 2 * site.spec.data.tags.score_step) * parent[b] @ parent[a]
        assert np.linalg.norm(step[b] @ step[a] - expected) < 1e-3 * np.linalg.norm(expected)


def test_identical_adapters_are_evaluated_once(tmp_path: Path) -> None:
    site = Site(tmp_path)
    one = site.recipe.proposals[:1]
    loaded = site.load(
        {"alone": Recipe(proposals=one, weights=(2,)), "mean": Recipe(proposals=one, weights=(1,))}
    )
    assert (list(loaded.distinct), loaded.aliases["mean"]) == ([PARENT, "alone"], "alone")


def test_aggregate_that_overflows_does_not_fail_the_vote(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def overflow(*_: object) -> None:
        raise NonFiniteError("the aggregate is not finite")

    site = Site(tmp_path)
    monkeypatch.setattr(Recipe, "iter_chunks", overflow)
    assert site.load({"all": site.recipe}).aliases == {PARENT: PARENT, "all": None}


@pytest.mark.parametrize("code", ["invalid_scale", "digest_mismatch"])
def test_malformed_or_substituted_proposal_is_refused_every_time(tmp_path: Path, code: str) -> None:
    site = Site(tmp_path)
    valid = site.proposals[site.recipe.proposals[0]]
    data = valid[:16].ljust(len(valid), b"\xff")
    digest = sha256_digest(data) if code == "invalid_scale" else ZERO_DIGEST
    site.proposals[digest] = data
    for _ in range(2):
        with pytest.raises(InvalidAdapterError) as refusal:
            site.load({"alone": Recipe(proposals=(digest,))})
        assert refusal.value.code == code


def test_excessive_or_inconsistent_request_is_refused_before_any_download(tmp_path: Path) -> None:
    site = Site(tmp_path)
    recipe = site.recipe
    for recipes, changes in (
        (dict.fromkeys(map(str, range(17)), recipe), {}),
        ({"all": Recipe.model_construct(proposals=recipe.proposals * 6, weights=(1,) * 18)}, {}),
        ({"all": Recipe.model_construct(proposals=recipe.proposals, weights=(1,))}, {}),
        ({PARENT: recipe}, {}),
        ({"all": recipe}, {"kind": "train"}),
        ({"all": recipe}, {"proposals": {}}),
        ({"all": recipe}, {"adapters": {}}),
    ):
        with pytest.raises(InvalidInputError):
            site.load(recipes, **changes)
        assert site.fetched_bytes == 0


def test_refused_proposals_are_dropped_although_the_parent_stays(tmp_path: Path) -> None:
    site = Site(tmp_path)
    site.load({"all": site.recipe})
    site.load({}, round_number=2)
    assert [list(files) for files in site.cache.files.values()] == [[site.parent.digest]]


def test_repeated_votes_do_not_fill_the_disk(tmp_path: Path) -> None:
    site = Site(tmp_path)
    for weight in range(2 * MAX_CACHED_FILES):
        site.load({"all": Recipe(proposals=site.recipe.proposals, weights=(1, 1, weight))})
    assert len(site.cache.aggregates) <= sum(map(len, site.cache.files.values())) == MAX_CACHED_FILES
    assert site.fetched_bytes == 0
