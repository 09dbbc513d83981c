"""The ``compression`` section: the form in which networks send their proposals, and sites their updates."""

from typing import Annotated, Literal

from pydantic import Field

from contracts.spec_model import SpecModel


class NoCompression(SpecModel):
    """A proposal is the trained adapter's safetensors file."""

    method: Literal["none"] = "none"


class QuantizedDelta(SpecModel):
    """A proposal is the quantized difference between the trained adapter and the round's parent.

    Its LoRA factors take about one bit per value, and all other tensors ``bits``. Inside a network, updates
    and averages are quantized differences too, with ``bits`` for every tensor.
    """

    method: Literal["quantized_delta"]
    bits: Annotated[int, Field(ge=1, le=8)] = 4
    """Bits per value, except for a proposal's LoRA factors, which take about one."""


Compression = Annotated[NoCompression | QuantizedDelta, Field(discriminator="method")]
