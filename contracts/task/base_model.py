"""The frozen base model: its source, digest and precision."""

from typing import Annotated, Literal, Self

from pydantic import Field, StringConstraints, ValidationError, model_validator

from contracts.digests import ZERO_DIGEST, Digest
from contracts.spec_model import SpecModel

Precision = Literal["float32", "bfloat16", "float16", "nf4"]
"""Storage format of the base weights. ``nf4`` is QLoRA's 4-bit NormalFloat (arXiv:2305.14314)."""

# Avoid \w: it matches Unicode letters, which the Hugging Face Hub rejects, and takes 150 ms to compile.
_HUB_NAME = r"[A-Za-z0-9][A-Za-z0-9_.\-]{0,95}"


class HubSource(SpecModel):
    """A Hugging Face Hub repository, pinned to a commit."""

    kind: Literal["hub"]
    name: Annotated[str, StringConstraints(pattern=rf"^{_HUB_NAME}(/{_HUB_NAME})?$")]
    """The repository."""
    revision: Annotated[str, StringConstraints(pattern=r"^[0-9a-f]{40}$")]
    """The commit, as 40 hex digits."""

    def __str__(self) -> str:
        return f"hub:{self.name}@{self.revision}"


class PackageSource(SpecModel):
    """A Python package that contains a model, as a transformers folder or a GGUF file."""

    kind: Literal["package"]
    name: Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9][A-Za-z0-9._\-]{0,99}$")]
    """The package."""

    def __str__(self) -> str:
        return f"package:{self.name}"


class FolderSource(SpecModel):
    """A local folder that each party provides itself."""

    kind: Literal["folder"]
    name: Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9][A-Za-z0-9._\-]{0,99}$")]
    """An agreed label, not a path."""

    def __str__(self) -> str:
        return f"folder:{self.name}"


class NoSource(SpecModel):
    """No pretrained model: the task trains from scratch, and its adapter holds all weights."""

    kind: Literal["none"]

    def __str__(self) -> str:
        return "none"


Source = Annotated[HubSource | PackageSource | FolderSource, Field(discriminator="kind")]
"""Where a model comes from. As text: ``hub:NAME@COMMIT``, ``package:NAME`` or ``folder:NAME``."""


def parse_source(text: str) -> HubSource | PackageSource | FolderSource:
    """Parse ``[hub:]NAME@COMMIT``, ``package:NAME`` or ``folder:NAME``.

    Raises:
        ValueError: ``text`` has none of these forms.
    """
    kind, _, name = text.rpartition(":")
    try:
        if kind == "package":
            return PackageSource(kind="package", name=name)
        if kind == "folder":
            return FolderSource(kind="folder", name=name)
        if kind in ("hub", ""):
            name, _, revision = name.partition("@")
            return HubSource(kind="hub", name=name, revision=revision)
    except ValidationError:
        pass
    raise ValueError(
        f"{text[:200]!r} is not a valid base model: use a Hugging Face NAME@COMMIT (40 hex digits), "
        "package:NAME or folder:NAME"
    )


class BaseModelSpec(SpecModel):
    """The base model of a task.

    ``digest`` covers everything that affects the model's output: weights, configuration, tokenizer and chat
    template (see ``tier_local.learning.models.model_files``). A network with different files detects that
    before training. Without a pretrained model, it is all zeros.
    """

    source: Annotated[HubSource | PackageSource | FolderSource | NoSource, Field(discriminator="kind")]
    """Where the model comes from."""
    digest: Digest
    """Covers weights, configuration, tokenizer and chat template. Building a draft computes it."""
    precision: Precision = "float32"
    """The format of the base weights in memory. Adapters are always trained in float32."""

    @model_validator(mode="after")
    def _check_digest(self) -> Self:
        if isinstance(self.source, NoSource) and self.digest != ZERO_DIGEST:
            raise ValueError("without a base model, the digest must be all zeros")
        return self
