"""A process's compute options. Importing this module does not import torch."""

from dataclasses import dataclass, field, fields
from functools import partial
from typing import TYPE_CHECKING, Any

from tier_local.common.devices import AttnImplementation, select_device

if TYPE_CHECKING:
    import torch


def _get_current_threads() -> int:
    import torch

    return torch.get_num_threads()


@dataclass(frozen=True)
class ComputeOptions:
    """A machine's choices for training and evaluation, on which a task has no influence.

    A site builds its own with `SiteFile.build_compute_options`.

    Attributes:
        device: The device for the model. Default: the first GPU if there is one, else the CPU.
        threads: Number of CPU threads for PyTorch. Default: as many as it uses now.
        attn_implementation: How to compute attention. Default: Transformers' choice.
        micro_batch_tokens: Upper limit on the tokens of one pass. Default: only memory limits them.
        uses_fast_paths: False keeps a language model on Transformers' own forward pass, for a comparison.
        adds_noise: False leaves the noise out of DP-SGD's steps. See `SiteFile.adds_noise`.
    """

    device: "torch.device" = field(default_factory=partial(select_device, "auto"))
    threads: int = field(default_factory=_get_current_threads)
    attn_implementation: AttnImplementation | None = None
    micro_batch_tokens: int | None = None
    uses_fast_paths: bool = True
    adds_noise: bool = True

    def dump_without_device(self) -> dict[str, Any]:
        """Return the other options as JSON values, for a process that selects its own device."""
        return {each.name: getattr(self, each.name) for each in fields(self) if each.name != "device"}
