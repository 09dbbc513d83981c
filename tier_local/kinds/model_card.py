"""The model card of an export: a README.md with Hugging Face Hub metadata."""

import json
import re
from dataclasses import dataclass

from contracts.sanitize import sanitize_line
from contracts.task import TaskSpec
from contracts.task.base_model import HubSource
from contracts.task.data import ChoicesData, ModuleData, TextData, require_language_data
from tier_local.models.auto_class import AutoClassName

CARD_FILE = "README.md"


def escape_markdown(text: str) -> str:
    """Keep a name that the task's author chose from adding lines, links, HTML or code to a model card."""
    return re.sub(r"[\\`\[\]<>|]", r"\\\g<0>", sanitize_line(text))


def render_module_card(spec: TaskSpec, rounds: int | None, library: str, usage: str) -> str:
    """Render the model card of a task without a causal language model.

    Args:
        spec: The task.
        rounds: Number of training rounds, if known.
        library: The library that loads the export.
        usage: Markdown that shows how to load and call the model.
    """
    data = spec.data
    assert isinstance(data, ModuleData)
    rows = {"kind": data.kind, "inputs": ", ".join(data.inputs) or data.target, "target": data.target}
    if data.labels:
        rows["labels, in the order of the outputs"] = ", ".join(data.labels)
        if data.stratum_weights == "equal":
            rows["probabilities"] = "assume equally frequent labels; recalibrate them before use as risks"
    rows = {name: escape_markdown(text) for name, text in rows.items()}
    if spec.base_model.source.kind != "none":
        rows["base model"] = f"`{spec.base_model.source}`, digest `{spec.base_model.digest}`"
    front_matter = _render_front_matter(spec, library, [])
    return f"{front_matter}\n{_render_summary(spec, rounds, rows)}\n## Use\n\n{usage}\n\n{_LIMITATIONS}"


def _render_front_matter(spec: TaskSpec, library: str, extra: list[str]) -> str:
    lines = [f"library_name: {library}", *extra]
    if isinstance(source := spec.base_model.source, HubSource):
        relation = "adapter" if library == "peft" else "finetune"
        lines = [f"base_model: {json.dumps(source.name)}", f"base_model_relation: {relation}", *lines]
    tags = ["federated-learning", "collegium", spec.adapter.method]
    return "\n".join(["---", *lines, "tags:", *(f"- {tag}" for tag in tags), "---"])


def _render_summary(spec: TaskSpec, rounds: int | None, rows: dict[str, str]) -> str:
    rows = rows | {"task": f"`{spec.name}`, digest `{spec.digest}`"}
    if (privacy := spec.privacy) is not None:
        rows["differential privacy"] = (
            f"at most ε = {privacy.epsilon:g}, δ = {privacy.delta:g} per {privacy.unit}"
        )
    if spec.training.gradient_averaging:
        rows["gradient averaging"] = "each network's server saw the gradient of every batch"
    table = "\n".join(f"| {name} | {sanitize_line(value)} |" for name, value in rows.items())
    duration = "" if rounds is None else f" in {rounds} round{'' if rounds == 1 else 's'}"
    return f"# {spec.name}\n\nTrained with Collegium{duration}.\n\n| | |\n|---|---|\n{table}\n"


@dataclass(frozen=True)
class ModelCard:
    """The contents of a causal language model's card.

    Attributes:
        spec: The task.
        base: Name of the base model on other machines.
        rounds: Number of training rounds, if known.
        is_merged: Whether the adapter is merged into the model.
        loader: The Transformers auto class that loads the base model.
    """

    spec: TaskSpec
    base: str
    rounds: int | None
    is_merged: bool
    loader: AutoClassName

    def text(self, supports_system_role: bool) -> str:
        """Render an exported model's Hugging Face model card as Markdown.

        If `supports_system_role` is false, its usage example puts the system prompt into the user's message.
        """
        return (
            f"{self._front_matter()}\n{self._summary()}\n{self._usage(supports_system_role)}\n{_LIMITATIONS}"
        )

    def _front_matter(self) -> str:
        library = "transformers" if self.is_merged else "peft"
        return _render_front_matter(self.spec, library, ["pipeline_tag: text-generation"])

    def _summary(self) -> str:
        spec, source = self.spec, str(self.spec.base_model.source)
        rows = {
            "base model": f"`{self.base}`" + ("" if self.base == source else f" ({source})"),
            "base model digest": f"`{spec.base_model.digest}`",
            "training precision": spec.base_model.precision,
            "adapter": f"{spec.adapter.method}{', merged into the model' if self.is_merged else ''}",
        }
        return _render_summary(spec, self.rounds, rows)

    def _loading_code(self) -> tuple[str, str]:
        """Return the example's import lines and the lines that load the model."""
        imports = f"from transformers import {self.loader}, AutoTokenizer, GenerationConfig"
        if self.is_merged:
            return imports, f"model = {self.loader}.from_pretrained(folder)"
        if self.loader == "AutoModelForCausalLM":
            return (
                "from peft import AutoPeftModelForCausalLM\n"
                "from transformers import AutoTokenizer, GenerationConfig",
                "model = AutoPeftModelForCausalLM.from_pretrained(folder)",
            )
        return (
            f"from peft import PeftConfig, PeftModel\n{imports}",
            "peft = PeftConfig.from_pretrained(folder)\n"
            f"base = {self.loader}.from_pretrained(peft.base_model_name_or_path, revision=peft.revision)\n"
            "model = PeftModel.from_pretrained(base, folder)",
        )

    def _usage(self, supports_system_role: bool) -> str:
        imports, loads = self._loading_code()
        note, messages = self._prompt_example(supports_system_role)
        return f"""## Use

```python
{imports}

folder = "."  # where this file is
{loads}
tokenizer = AutoTokenizer.from_pretrained(folder)

text = "Your prompt"
messages = {messages}
inputs = tokenizer.apply_chat_template(
    messages, add_generation_prompt=True, return_dict=True, return_tensors="pt"
)
config = GenerationConfig.from_pretrained(folder)
output = model.generate(**inputs, generation_config=config)
print(tokenizer.decode(output[0, inputs["input_ids"].shape[1] :], skip_special_tokens=True))
```

{note}Always pass the generation config to your inference tool: it defines the stop tokens.
"""

    def _prompt_example(self, supports_system_role: bool) -> tuple[str, str]:
        """Return a note on the labels, if any, and Python source for the example's `messages`."""
        data, sentence, content = require_language_data(self.spec.data), "", "text"
        if isinstance(data, TextData):
            sentence = "The model continues a text. Its chat template passes the message through unchanged. "
        if isinstance(data, ChoicesData):
            # The task's author chose the labels: keep them from injecting lines.
            sentence = f"The model's possible responses are: {escape_markdown(', '.join(data.completions))}. "
            if data.prompt != "{text}":
                content = f"{data.prompt!r}.replace('{{text}}', text)"
        if data.system is None:
            return sentence, f'[{{"role": "user", "content": {content}}}]'
        if supports_system_role:
            system = f'{{"role": "system", "content": {data.system!r}}}'
            return sentence, f'[{system}, {{"role": "user", "content": {content}}}]'
        return sentence, f'[{{"role": "user", "content": {data.system + chr(10) * 2!r} + {content}}}]'


_LIMITATIONS = """## Limitations

This is a research model, not a medical device. Its output can look right and be wrong, so a professional
must check it. It reflects any base model and the participating hospitals' records, and may perform worse for
other patients, languages or periods. A base model's licence also applies to this model.
"""
