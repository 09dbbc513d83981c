#!/usr/bin/env bash
# Fine-tune a LoRA adapter on a CSV file and export it for PEFT, all on this machine.
#
# Usage: run.sh MODEL OUT
#   MODEL  the name of a model on Hugging Face, or a folder written by save_pretrained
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
cache=(--model-cache "$out/models")

# The records are synthetic, and too few to learn from under noise.
collegium draft "$data" --one-row-per-person --no-private --model "$model" --rounds 2 "${cache[@]}" --out "$out/task.toml"
# A real hospital votes only on groups of five records, which so small a file cannot always fill.
collegium simulate "$out/task.toml" "$data" --networks 2 --policy min_group_records=1 "${cache[@]}" --out "$out/run"

# A task records the name and commit of a Hugging Face model, but not the path of a local one.
base=()
if [[ -d $model ]]; then
  base=(--base "$model")
fi
collegium export "$out/run" "$out/adapter" "${cache[@]}" "${base[@]}"
