"""The frozen model under the adapter: where it comes from, which bytes it has, how it is computed with."""

from typing import Annotated, Literal

from pydantic import Field, StringConstraints, ValidationError

from contracts.digests import Digest
from contracts.part import SpecModel

Precision = Literal["float32", "bfloat16", "nf4"]
"""What the weights are held in; ``nf4`` is the 4-bit NormalFloat of QLoRA (arXiv:2305.14314)."""

# Not \w: that has the letters of every alphabet, which the hub has not, and takes 150 ms to compile.
_HUB_NAME = r"[A-Za-z0-9][A-Za-z0-9_.\-]{0,95}"


class HubSource(SpecModel):
    """A repository of the Hugging Face hub at one commit."""

    kind: Literal["hub"]
    name: Annotated[str, StringConstraints(pattern=rf"^{_HUB_NAME}(/{_HUB_NAME})?$")]
    revision: Annotated[str, StringConstraints(pattern=r"^[0-9a-f]{40}$")]

    def __str__(self) -> str:
        return f"hub:{self.name}@{self.revision}"


class PackageSource(SpecModel):
    """A Python package that carries a model, as a folder of transformers or in one GGUF file."""

    kind: Literal["package"]
    name: Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9][A-Za-z0-9._\-]{0,99}$")]

    def __str__(self) -> str:
        return f"package:{self.name}"


class FolderSource(SpecModel):
    """A folder that every party has of its own; ``name`` is what they call it, and no path."""

    kind: Literal["folder"]
    name: Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9][A-Za-z0-9._\-]{0,99}$")]

    def __str__(self) -> str:
        return f"folder:{self.name}"


Source = Annotated[HubSource | PackageSource | FolderSource, Field(discriminator="kind")]
"""As text, for commands and messages: ``hub:NAME@COMMIT``, ``package:NAME`` or ``folder:NAME``."""


def parse_source(text: str) -> HubSource | PackageSource | FolderSource:
    """The source that a text names.

    Raises:
        ValueError: it names none; the message says what is needed.
    """
    kind, _, name = text.partition(":")
    try:
        if kind == "package":
            return PackageSource(kind="package", name=name)
        if kind == "folder":
            return FolderSource(kind="folder", name=name)
        if kind == "hub":
            name, _, revision = name.partition("@")
            return HubSource(kind="hub", name=name, revision=revision)
    except ValidationError:
        pass
    raise ValueError(
        f"{text[:200]!r} is no base model: hub:NAME, hub:NAME@COMMIT with the commit's 40 hex digits, "
        "package:NAME or folder:NAME is needed"
    )


class BaseModelSpec(SpecModel):
    """The base model.

    ``digest`` covers all that decides what it computes: weights, configuration, tokenizer and chat template
    (``tier_local.training.model_files``). A network with another model finds out before it trains.
    """

    source: Source
    digest: Digest
    precision: Precision = "float32"
