"""A Collegium trainer plugin that fine-tunes with TRL's `SFTTrainer`."""

import os

import torch
from datasets import Dataset
from torch.optim.lr_scheduler import LambdaLR
from transformers import TrainerCallback
from trl import SFTConfig, SFTTrainer

from contracts.adapter.manifest import Tensors
from tier_local.training.adapters import attach
from tier_local.training.encoding import load_tokenizer
from tier_local.training.language_model import load_model
from tier_local.training.learner import learning_rate
from tier_local.training.trainers import TrainingContext


def train(context: TrainingContext) -> Tensors:
    """Train from the round's parent adapter for the task's number of steps; return the new adapter."""
    training = context.spec.training
    os.environ["TOKENIZERS_PARALLELISM"] = "false"
    torch.set_num_threads(context.threads)
    device = torch.device("cuda" if torch.cuda.is_available() else "cpu")
    model = load_model(context.model_folder, context.spec.base_model.precision, device)
    adapter = attach(model, context.spec.adapter)
    adapter.load(context.parent)
    optimizer = torch.optim.AdamW(
        list(adapter.parameters.values()), lr=training.learning_rate, weight_decay=training.weight_decay
    )
    first_step = (context.round_number - 1) * training.steps
    schedule = LambdaLR(
        optimizer, lambda step: learning_rate(training, first_step + step) / training.learning_rate
    )
    micro_batch = min(training.micro_batch_size or training.batch_size, training.batch_size)
    trainer = SFTTrainer(
        model=adapter.module,
        processing_class=load_tokenizer(context.model_folder),
        train_dataset=in_memory(context),
        optimizers=(optimizer, schedule),
        callbacks=[Progress(context)],
        args=SFTConfig(
            output_dir=str(context.folder),
            save_strategy="no",
            report_to="none",
            disable_tqdm=True,
            logging_strategy="no",
            # The examples are already tokenized, so TRL has nothing to prepare or cache.
            dataset_kwargs={"skip_prepare_dataset": True},
            max_steps=training.steps,
            per_device_train_batch_size=micro_batch,
            gradient_accumulation_steps=training.batch_size // micro_batch,
            activation_checkpointing=training.gradient_checkpointing,
            max_grad_norm=training.max_grad_norm,
            seed=int(context.seed[:8], 16),
            bf16=False,
        ),
    )
    trainer.train()
    return adapter.extract()


def in_memory(context: TrainingContext) -> Dataset:
    """Build an in-memory dataset of `input_ids` and `labels`, with -100 outside the loss mask."""
    return Dataset.from_dict(
        {
            "input_ids": [example.input_ids.tolist() for example in context.examples],
            "labels": [
                [int(token) if keep else -100 for token, keep in zip(*pair, strict=True)]
                for pair in ((example.input_ids, example.loss_mask) for example in context.examples)
            ],
        }
    )


class Progress(TrainerCallback):
    """Reports each step to Collegium, which stops training if the hospital's policy requires it."""

    def __init__(self, context: TrainingContext) -> None:
        self.context = context

    def on_step_end(self, args, state, control, **_):  # type: ignore[no-untyped-def]
        """Report the finished step."""
        self.context.progress(state.global_step, state.max_steps)
