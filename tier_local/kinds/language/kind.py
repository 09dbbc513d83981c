"""The kinds `chat`, `choices` and `text`, which fine-tune a causal language model."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import torch

from contracts.adapter.manifest import Tensors
from contracts.task import TaskSpec
from contracts.task.adapter import Lora
from contracts.task.data import LanguageData
from tier_local.data.records import Record
from tier_local.devices import AttnImplementation
from tier_local.kinds.base import EncodedDataset, ExportOptions, TaskKind
from tier_local.kinds.features import TOKEN_BINS
from tier_local.kinds.language import public_init
from tier_local.kinds.language.encoding import Encoder, Example
from tier_local.kinds.language.export import export_adapter, export_merged
from tier_local.kinds.language.model import CausalLmModel
from tier_local.models.auto_class import load_config, resolve_auto_class
from tier_local.models.language_model import load_model
from tier_local.models.model_size import require_fits_context
from tier_local.models.tokenizer import load_tokenizer
from tier_local.training.adapters import create_initial_adapter
from tier_local.training.task_model import ShardedModel


class CausalLm(TaskKind[Example]):
    """A causal language model. It has its own backward pass, because a batch's logits do not fit in memory.

    Raises:
        InvalidInputError: The base model is no causal language model, or cannot represent the task.
    """

    example_type = Example
    data: LanguageData
    model_folder: Path

    def __init__(self, data: LanguageData, model_folder: Path) -> None:
        resolve_auto_class(load_config(model_folder))
        self.model_folder, self.tokenizer = model_folder, load_tokenizer(model_folder)
        self.data, self.encoder = data, Encoder(self.tokenizer, data)

    def encode(
        self,
        records: Sequence[Record],
        check_cancelled: Callable[[], None] = lambda: None,
        on_unusable: Callable[[str], None] | None = None,
    ) -> EncodedDataset[Example]:
        """Apply the chat template, tokenize, and build the loss masks."""
        return self.encoder.encode(records, check_cancelled, on_unusable)

    def load_model(
        self, spec: TaskSpec, device: torch.device, attn_implementation: AttnImplementation | None
    ) -> CausalLmModel:
        """Load the base model, and attach the task's adapter."""
        return CausalLmModel(self.model_folder, spec, self.encoder, device, attn_implementation)

    def load_sharded_model(
        self, spec: TaskSpec, device: torch.device, attn_implementation: AttnImplementation | None
    ) -> ShardedModel[Example]:
        """Load this rank's shard of each frozen block."""
        # Imported late, because only workers need FSDP.
        from tier_local.kinds.language.sharded_model import ShardedCausalLmModel

        return ShardedCausalLmModel(self.model_folder, spec, self.encoder, device, attn_implementation)

    def create_initial_adapter(self, draft: TaskSpec) -> Tensors:
        """Load the base model on the CPU, and return a new adapter for it."""
        require_fits_context(draft, self.model_folder)
        base = load_model(self.model_folder, draft.base_model.precision, torch.device("cpu"))
        return create_initial_adapter(draft.adapter, base, draft.training.seed)

    def initialize_from_texts(self, draft: TaskSpec, adapter: Tensors, public_texts: Path) -> Tensors:
        """Run the public texts through the base model on the CPU, and fit LoRA's A matrices to them."""
        if not isinstance(draft.adapter, Lora):
            return super().initialize_from_texts(draft, adapter, public_texts)
        examples = self.encode(public_init.read_public_texts(public_texts, draft.data)).examples
        return public_init.initialize_from_texts(
            self.load_model(draft, torch.device("cpu"), None), adapter, examples
        )

    def export(self, spec: TaskSpec, tensors: Tensors, options: ExportOptions, folder: Path) -> None:
        """Write a PEFT adapter or a merged Transformers model, with the chat template used in training."""
        if options.base is None:
            export_merged(spec, tensors, self.model_folder, options.rounds, folder)
        else:
            export_adapter(spec, tensors, self.model_folder, options, folder)

    def list_bins(self) -> Mapping[str, Sequence[str]]:
        """Return the bins of the examples' lengths."""
        return {"tokens": TOKEN_BINS.names}

    def assign_bins(self, example: Example) -> Sequence[int]:
        """Return the bin of an example's length."""
        return [TOKEN_BINS.assign(example.length)]
