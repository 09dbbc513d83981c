"""The model card of an export: a README.md with Hugging Face Hub metadata."""

import json
import re
from collections.abc import Mapping
from pathlib import Path

from collegium.common.system.files import atomic_write
from contracts.sanitize import sanitize_line
from contracts.task import TaskSpec
from contracts.task.base_model import HubSource
from tier_local.learning.kinds.base import ExportOptions

CALIBRATION_FILE = "calibration.json"
_LIMITATIONS = """## Limitations

This is a research model, not a medical device. Its output can look right and be wrong, so a professional
must check it. It reflects any base model and the participating hospitals' records, and may perform worse for
other patients, languages or periods. A base model's licence also applies to this model.
"""


def escape_markdown(text: str) -> str:
    """Keep a name that the task's author chose from adding lines, links, HTML, code or emphasis to a card."""
    return re.sub(r"[\\`\[\]<>|*&~$]|(?<![^\W_])_|_(?![^\W_])", r"\\\g<0>", sanitize_line(text))


def format_transformers_usage(
    auto_class: str, options: ExportOptions, call: str, **base_arguments: object
) -> tuple[str, str]:
    """Return the library that loads a Transformers model or a PEFT adapter, and an example in Markdown.

    Args:
        auto_class: The Transformers class that loads the model.
        options: With `base`, the export is an adapter.
        call: Python source that uses `model`.
        **base_arguments: Further arguments with which an adapter's base model is loaded.
    """
    load = f"transformers.{auto_class}.from_pretrained"
    if options.base is None:
        return "transformers", f'```python\nimport transformers\n\nmodel = {load}(".")\n{call}\n```'
    arguments = "".join(f", {name}={value!r}" for name, value in base_arguments.items())
    usage = f"""```python
import peft
import transformers

base = {load}({options.base!r}, revision={options.revision!r}{arguments})
model = peft.PeftModel.from_pretrained(base, ".")
{call}
```"""
    return "peft", usage


def write_model_card(
    spec: TaskSpec,
    options: ExportOptions,
    facts: Mapping[str, str],
    library: str,
    usage: str,
    folder: Path,
    *,
    is_calibration_merged: bool = False,
) -> None:
    """Write the `README.md` of an export, and any calibration that its user must apply.

    Args:
        spec: The task.
        options: The settings of the export.
        facts: The kind's own rows of the summary, as plain text.
        library: The library that loads the export.
        usage: Markdown that shows how to load and call the model.
        folder: The export's folder.
        is_calibration_merged: Whether the weights include the options' `logit_scale` and `label_offsets`.
    """
    if options.label_offsets is not None and not is_calibration_merged:
        calibration = {"scale": options.logit_scale, "offsets": options.label_offsets.tolist()}
        atomic_write(folder / CALIBRATION_FILE, json.dumps(calibration).encode())
        usage += (
            f"\n\n**Before the softmax, multiply the labels' logits or log-probabilities by the `scale` in "
            f"`{CALIBRATION_FILE}`, and add its `offsets`**, which are in the order of the task's labels."
        )
    front_matter, summary = _render_front_matter(spec, library), _render_summary(spec, options, facts)
    card = f"{front_matter}\n{summary}\n## Use\n\n{usage}\n\n{_LIMITATIONS}"
    atomic_write(folder / "README.md", card.encode())


def _render_front_matter(spec: TaskSpec, library: str) -> str:
    lines = [f"library_name: {library}"]
    if spec.data.tags.generates_text:
        lines.append("pipeline_tag: text-generation")
    if isinstance(source := spec.base_model.source, HubSource):
        relation = "adapter" if library == "peft" else "finetune"
        lines = [f"base_model: {json.dumps(source.name)}", f"base_model_relation: {relation}", *lines]
    tags = ["federated-learning", "collegium", spec.adapter.method]
    return "\n".join(["---", *lines, "tags:", *(f"- {tag}" for tag in tags), "---"])


def _render_summary(spec: TaskSpec, options: ExportOptions, facts: Mapping[str, str]) -> str:
    rows, rounds = {name: escape_markdown(text) for name, text in facts.items()}, options.rounds
    if options.recalibration is not None:
        rows["probabilities"] = escape_markdown(options.recalibration)
    elif options.label_offsets is not None:
        rows["probabilities"] = "assume the frequencies of the labels at one hospital, and reveal them"
    elif isinstance(shares := spec.data.stratum_weights, dict):
        mix = ", ".join(f"{escape_markdown(label)} {share:g}" for label, share in shares.items())
        rows["probabilities"] = f"assume these frequencies of the labels: {mix}"
    elif spec.data.labels and spec.data.stratum_weights == "equal":
        rows["probabilities"] = "assume equally frequent labels; recalibrate them before use as risks"
    elif spec.data.labels:
        rows["probabilities"] = "assume the labels' frequencies at the training hospitals, by their weights"
    if spec.base_model.source.kind != "none":
        rows["base model"] = f"`{spec.base_model.source}`, digest `{spec.base_model.digest}`"
    if options.base is not None:
        rows["loads the base model from"] = f"`{options.base}`"
    rows["task"] = f"`{spec.name}`, digest `{spec.digest}`"
    if options.hospital is not None:
        rows["hospital"] = f"{escape_markdown(options.hospital)}'s own model; protect it like its records"
    elif options.omits_noise:
        rows["differential privacy"] = "none: trained without the task's noise"
    elif (privacy := spec.privacy) is not None:
        rows["differential privacy"] = (
            f"at most ε = {privacy.epsilon:g}, δ = {privacy.delta:g} per {privacy.unit}"
        )
    if spec.shares_noise and not options.omits_noise:
        rows["noise"] = (
            "hospitals that relied on each other shared it, and their ε assumes that all were honest"
        )
    elif spec.training.gradient_averaging:
        rows["gradient averaging"] = "each network's server saw the gradient of every batch"
    table = "\n".join(f"| {name} | {sanitize_line(value)} |" for name, value in rows.items())
    duration = "" if rounds is None else f" in {rounds} round{'' if rounds == 1 else 's'}"
    warnings = "".join(f"**Warning:** {sanitize_line(each)}.\n\n" for each in options.warnings)
    return f"# {spec.name}\n\n{warnings}Trained with Collegium{duration}.\n\n| | |\n|---|---|\n{table}\n"
