"""A Collegium trainer plugin that fine-tunes a language model on free text with TRL's `SFTTrainer`.

Collegium calls `train` at each hospital in every inner round. `pyproject.toml` registers it as `trl`.
"""

from collections.abc import Iterable, Sequence

import numpy as np
import torch
from datasets import Dataset
from torch.optim import AdamW
from torch.optim.lr_scheduler import LambdaLR
from trl import SFTConfig, SFTTrainer

from collegium.plugin import (
    Example,
    Tensors,
    TrainerError,
    TrainingContext,
    attach,
    load_model,
    load_tokenizer,
)

IGNORE_INDEX = -100
"""The label of tokens that Transformers excludes from the loss."""

MICRO_BATCH_TOKENS = 1024


def train(context: TrainingContext) -> Tensors:
    """Train the parent adapter for one inner round.

    Returns:
        The trained adapter: float32 arrays with the same names and shapes as `context.parent`.

    Raises:
        TrainerError: The task does not learn free text, or weights its strata.
    """
    spec = context.spec
    if not spec.data.tags.learns_free_text:
        raise TrainerError(f"the trl trainer supports only tasks on free text, not {spec.data.kind}")
    if spec.data.loss_weights == "equal":
        raise TrainerError('the trl trainer cannot weight strata: set data.stratum_weights to "examples"')

    model = load_model(
        context.model_folder, spec.base_model.precision, context.device, context.attn_implementation
    )
    adapter = attach(model, spec.adapter)
    adapter.load(context.parent)

    trainer = SFTTrainer(
        model=adapter.module,
        args=build_config(context),
        train_dataset=build_dataset(context.examples),
        processing_class=load_tokenizer(context.model_folder),
        optimizers=build_optimizer(context, adapter.parameters.values()),
    )
    trainer.train()
    return adapter.extract()


def build_config(context: TrainingContext) -> SFTConfig:
    """Translate the task's training options into TRL's."""
    training = context.spec.training
    max_size = training.micro_batch_size or max(1, MICRO_BATCH_TOKENS // context.spec.data.planned_tokens)
    micro_batch_size = max(size for size in range(1, max_size + 1) if training.batch_size % size == 0)
    return SFTConfig(
        max_steps=len(context.learning_rates),
        per_device_train_batch_size=micro_batch_size,
        gradient_accumulation_steps=training.batch_size // micro_batch_size,
        activation_checkpointing=training.gradient_checkpointing,
        max_grad_norm=training.max_grad_norm,
        seed=context.seed,
        bf16=False,  # TRL would otherwise enable mixed precision.
        fp16=context.spec.base_model.precision == "float16",  # Enables loss scaling on a GPU.
        use_cpu=context.device.type == "cpu",
        # The examples are already tokenized, so TRL has nothing to prepare or cache.
        dataset_kwargs={"skip_prepare_dataset": True},
        # Checkpoints and logs could reveal records, so save and report nothing.
        output_dir=str(context.folder),
        save_strategy="no",
        logging_strategy="no",
        report_to="none",
        disable_tqdm=True,
    )


def build_dataset(examples: Sequence[Example]) -> Dataset:
    """Convert the examples' loss masks to the labels that Transformers expects."""
    return Dataset.from_dict(
        {
            "input_ids": [example.input_ids.tolist() for example in examples],
            "labels": [
                np.where(example.loss_mask, example.input_ids, IGNORE_INDEX).tolist() for example in examples
            ],
        }
    )


def build_optimizer(
    context: TrainingContext, parameters: Iterable[torch.nn.Parameter]
) -> tuple[AdamW, LambdaLR]:
    """Create AdamW, and a scheduler that follows the inner round's learning rates."""
    training = context.spec.training
    optimizer = AdamW(
        parameters, lr=training.learning_rate, eps=training.adam_epsilon, weight_decay=training.weight_decay
    )
    # The scheduler also advances after the last step.
    rates = [*context.learning_rates, 0.0]
    scheduler = LambdaLR(optimizer, lambda step: rates[step] / training.learning_rate)
    return optimizer, scheduler
