"""The `outer_optimiser` section, and the model files of tasks that had one in release 0.2.0.

Such tasks still open, but cannot start or run a round.
"""

from collections.abc import Iterable
from typing import Annotated, Literal, NoReturn

from pydantic import Field

from contracts.adapter.manifest import Buffer, FloatArray, Manifest, TensorSpec
from contracts.errors import InvalidTaskSpecError
from contracts.spec_model import SpecModel

FORMAT_WITH_OPTIMISERS = "collegium.task/2"
_MOMENTUM_PREFIX = "outer_momentum."


class OuterOptimiserError(InvalidTaskSpecError):
    """A task with an outer optimiser cannot be trained."""

    code = "outer_optimiser"

    def __init__(self) -> None:
        super().__init__(
            "outer_optimiser: a task with an outer optimiser cannot start or run a round since release "
            "0.3.0; draft a new task without one"
        )


class NoOuterOptimiser(SpecModel):
    """The only value that `outer_optimiser` may have in a new task."""

    name: Literal["none"] = "none"
    """No optimiser."""


class OuterOptimiser(SpecModel):
    """SGD with momentum, one step per round, from the parent towards the aggregate."""

    name: Literal["momentum", "nesterov"]
    momentum_millionths: Annotated[int, Field(ge=0, lt=1_000_000)]
    learning_rate_millionths: Annotated[int, Field(ge=1, le=10_000_000)]


class MomentumManifest(Manifest):
    """The manifest of a task with an outer optimiser, whose rounds' results also hold its momentum.

    The momentum of tensor `x` is `outer_momentum.x`, in float32. The model's digest covers it. The initial
    adapter, baselines and hospitals' own models have none.
    """

    @property
    def file_bytes(self) -> int:
        """Size of a round's result, including the momentum."""
        return self._with_momentum().file_bytes

    def decode(self, data: Buffer, *, digest: str | None = None) -> dict[str, FloatArray]:
        """Validate a file with or without momentum, and return only the adapter's tensors."""
        if len(data) != self.file_bytes:
            return super().decode(data, digest=digest)
        tensors = self._with_momentum().decode(data, digest=digest)
        return {each.name: tensors[each.name] for each in self.tensors}

    def check_file(self, size_bytes: int, chunks: Iterable[Buffer], *, digest: str | None = None) -> NoReturn:
        """Raise `OuterOptimiserError`: a hub or a server checks a file only to train from it."""
        raise OuterOptimiserError

    def _with_momentum(self) -> Manifest:
        momentum = (
            each.model_copy(update={"name": _MOMENTUM_PREFIX + each.name, "dtype": "F32"})
            for each in self.tensors
        )
        tensors: list[TensorSpec] = sorted((*self.tensors, *momentum), key=lambda each: each.name)
        return Manifest.model_construct(tensors=tuple(tensors))
