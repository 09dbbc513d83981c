"""LoRA with the Hugging Face Trainer and NVFlare's `flare.patch`, for a `chat` task."""

import argparse
import json
from pathlib import Path

import nvflare.client.hf as flare
from peft import LoraConfig, get_peft_model
from transformers import (
    AutoModelForCausalLM,
    AutoTokenizer,
    DataCollatorForSeq2Seq,
    Trainer,
    TrainingArguments,
)

if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--model", required=True)
    parser.add_argument("--data", type=Path, required=True, help="JSON Lines with input_ids and labels")
    parser.add_argument("--steps", type=int, default=20)
    parser.add_argument("--lr", type=float, default=2e-4)
    parser.add_argument("--rank", type=int, default=8)
    parser.add_argument("--seed", type=int, default=0)
    args = parser.parse_args()

    tokenizer = AutoTokenizer.from_pretrained(args.model)
    tokenizer.pad_token = tokenizer.eos_token
    lora = LoraConfig(
        task_type="CAUSAL_LM", r=args.rank, lora_alpha=2 * args.rank, target_modules="all-linear"
    )
    trainer = Trainer(
        model=get_peft_model(AutoModelForCausalLM.from_pretrained(args.model), lora),
        args=TrainingArguments("output", learning_rate=args.lr, lr_scheduler_type="constant", seed=args.seed),
        train_dataset=[json.loads(line) for line in args.data.read_text().splitlines()],
        data_collator=DataCollatorForSeq2Seq(tokenizer),
    )
    flare.patch(trainer, local_steps=args.steps)
    while flare.is_running():
        trainer.train()
