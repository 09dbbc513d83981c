"""Tests for packing rows with a shared prefix, and for when packing is skipped."""

import pytest
import torch

from tier_local.learning.models import packing
from tier_local.learning.models.packing import PackedBatch

TOKENS_BT = torch.tensor([[5, 6, 7, 1], [5, 8, 3, 3], [5, 6, 7, 2], [5, 6, 9, 4]])


def packed(max_tokens: int) -> PackedBatch:
    packing = PackedBatch.build(TOKENS_BT, hidden_size=576, max_tokens=max_tokens)
    assert packing is not None
    return packing


def test_shared_prefix_tokens_appear_once() -> None:
    inputs = packed(max_tokens=2048).inputs(torch.float32)
    assert inputs["input_ids"].tolist() == [[5, 6, 7, 1, 2, 9, 4, 8, 3, 3]]
    assert inputs["position_ids"].tolist() == [[0, 1, 2, 3, 3, 2, 3, 1, 2, 3]]
    sees = [
        "".join(str(place) for place, value in enumerate(row) if value == 0)
        for row in inputs["attention_mask"][0, 0].tolist()
    ]
    assert sees == ["0", "01", "012", "0123", "0124", "015", "0156", "07", "078", "0789"]


@pytest.mark.parametrize("max_tokens", [2048, 7])
def test_hidden_states_are_unpacked_per_row(max_tokens: int) -> None:
    packing = packed(max_tokens)
    assert len(packing.tokens) == (1 if max_tokens == 2048 else 2)
    for part, rows in ((packing.tokens, TOKENS_BT), (packing.position_ids, torch.arange(4).expand(4, -1))):
        assert torch.equal(packing.unpack(part.unsqueeze(-1)).squeeze(-1), rows)


def test_nothing_is_computed_past_the_end_of_a_row() -> None:
    tokens_BT = torch.tensor([[5, 6, 7, 1], [5, 6, -1, -1], [5, 6, 7, -1], [5, 8, -1, -1]])
    packing = PackedBatch.build(tokens_BT, hidden_size=576, max_tokens=2048)
    assert packing is not None
    assert packing.tokens.tolist() == [[5, 6, 7, 1, 8]]
    states_BT = packing.unpack(packing.tokens.unsqueeze(-1)).squeeze(-1)
    assert torch.equal(states_BT[tokens_BT >= 0], tokens_BT[tokens_BT >= 0])


def test_rows_are_packed_only_if_that_saves_work() -> None:
    def packs(tokens_BT: torch.Tensor, max_tokens: int = 2048) -> tuple[int, ...] | None:
        packing = PackedBatch.build(tokens_BT, hidden_size=576, max_tokens=max_tokens)
        return None if packing is None else tuple(packing.tokens.shape)

    alike = torch.cat([torch.ones(16, 13).long(), torch.arange(16 * 12).view(16, 12)], dim=1)
    assert packs(alike) == (1, 13 + 16 * 12)
    assert packs(alike, max_tokens=50) == (6, 13 + 3 * 12)
    unlike = torch.arange(16 * 25).view(16, 25)
    for tokens_BT in (unlike, alike[:1], torch.cat([alike[:2, :1], torch.arange(1000).view(2, 500)], dim=1)):
        assert packs(tokens_BT) is None
    assert packs(torch.ones(4, 5).long()) == (1, 5)


def test_model_that_ignores_the_attention_mask_is_detected() -> None:
    def respects_mask(
        input_ids: torch.Tensor, attention_mask: torch.Tensor | None = None, **_: object
    ) -> torch.Tensor:
        length = input_ids.shape[1]
        if attention_mask is None:
            attention_mask = torch.full((length, length), -1e9).triu(1)
        weights = attention_mask.view(-1, length, length).softmax(dim=-1)
        return weights @ input_ids.unsqueeze(-1).float()

    def ignores_mask(input_ids: torch.Tensor, **_: object) -> torch.Tensor:
        return respects_mask(input_ids)

    def rejects_mask(input_ids: torch.Tensor, **options: object) -> torch.Tensor:
        if options:
            raise ValueError("no such mask")
        return respects_mask(input_ids)

    held = [
        packing.supports_packing(read, torch.device("cpu"), torch.float32)
        for read in (respects_mask, ignores_mask, rejects_mask)
    ]
    assert held == [True, False, False]
