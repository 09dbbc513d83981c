"""Fine-tunes with Unsloth under NVFlare's Client API."""

# Unsloth must be imported before the libraries that it patches.
from unsloth import FastLanguageModel  # isort: skip

import argparse
import json

import nvflare.client as flare
from datasets import Dataset
from peft import get_peft_model_state_dict, set_peft_model_state_dict
from trl import SFTConfig, SFTTrainer

parser = argparse.ArgumentParser()
parser.add_argument("--model", required=True, help="the base model's folder")
parser.add_argument("--examples", required=True, help="JSON Lines with input_ids and labels")
parser.add_argument("--steps", type=int, required=True)
options = parser.parse_args()

model, tokenizer = FastLanguageModel.from_pretrained(options.model, max_seq_length=512, load_in_4bit=False)
modules = ["q_proj", "k_proj", "v_proj", "o_proj", "gate_proj", "up_proj", "down_proj"]
model = FastLanguageModel.get_peft_model(model, r=16, lora_alpha=16, target_modules=modules)
config = SFTConfig(
    output_dir="out",
    max_steps=options.steps,
    per_device_train_batch_size=4,
    learning_rate=2e-3,
    report_to="none",
    save_strategy="no",
)

flare.init()
while flare.is_running():
    if params := flare.receive().params:
        set_peft_model_state_dict(model, params)
    with open(options.examples) as lines:
        data = Dataset.from_list(list(map(json.loads, lines)))
    SFTTrainer(model=model, processing_class=tokenizer, train_dataset=data, args=config).train()
    trained = {name: each.detach().float().cpu() for name, each in get_peft_model_state_dict(model).items()}
    flare.send(flare.FLModel(params=trained))
