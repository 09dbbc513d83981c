#!/usr/bin/env bash
# Fine-tune a LoRA adapter on a CSV file and export it for PEFT, all on this machine.
#
# Usage: run.sh MODEL OUT
#   MODEL  hub:NAME for a model on Hugging Face, or a folder written by save_pretrained
#   OUT    a new folder for the results
set -euo pipefail

if [[ $# -ne 2 ]]; then
  echo "usage: $0 MODEL OUT" >&2
  exit 2
fi
model=$1
out=$2
data=$(dirname "$0")/synthetic-referrals.csv
mkdir "$out"

echo "== 1. Draft a task that suits the model and the data"
collegium task draft "$data" --model "$model" --model-cache "$out/models" --out "$out/task.toml"

echo "== 2. Validate the records and split them into train.jsonl and heldout.jsonl"
collegium local data check "$data" --task "$out/task.toml" --model-cache "$out/models" --out "$out/hospital"

echo "== 3. Create the task spec and the initial adapter"
collegium task init-adapter --draft "$out/task.toml" --model-cache "$out/models" --out "$out/task"

echo "== 4. Train one round in a simulated network with one hospital"
# Paths in this file are relative to its folder.
cat > "$out/network.json" <<'END'
{
  "name": "example",
  "sites": [{"name": "hospital-1", "data_folder": "hospital"}],
  "model_cache": "models"
}
END
collegium local train --spec "$out/task/task.json" --network "$out/network.json" \
  --parent "$out/task/adapter.safetensors" --out "$out/round-1"

echo "== 5. Export the adapter"
# A task records the name and commit of a Hugging Face model, but not the path of a local one.
base=()
if [[ -d $model ]]; then
  base=(--base "$model")
fi
collegium local export --task "$out/task/task.json" --adapter "$out/round-1/adapter.safetensors" \
  --model-cache "$out/models" "${base[@]}" --out "$out/adapter"
