"""A public medical exam as a classification task, for any causal language model.

Shapes: N questions.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
from numpy.typing import NDArray

from contracts.adapter.manifest import Tensors
from contracts.task.data import ChoicesData
from tier_local.extras.exams.medical_sets import (
    LEADERBOARD_BATCH_SIZE,
    format_leaderboard_prompt,
    parse_leaderboard_completion,
)
from tier_local.learning.data.records import Record
from tier_local.learning.kinds.base import EncodedDataset, Inference
from tier_local.learning.kinds.language.encoding import Example
from tier_local.learning.kinds.language.kind import CausalLm
from tier_local.learning.kinds.language.model import CausalLmModel
from tier_local.learning.models.model_size import get_context_length
from tier_local.learning.training.task_model import ProgressCallback

_MAX_CONTEXT_TOKENS = 1 << 16
_COMPLETION_TOKENS = 16


class MedicalExam(CausalLm):
    """Scores questions by the most likely option, and by generation as the FlowerTune LLM Leaderboard does.

    Args:
        trained: The kind of the task, whose base model and template the exam uses.
        labels: The possible answers.
    """

    data: ChoicesData
    proportions = ("accuracy", "leaderboard_accuracy")

    def __init__(self, trained: CausalLm, labels: tuple[str, ...]) -> None:
        context = get_context_length(trained.model_folder) or _MAX_CONTEXT_TOKENS
        data = ChoicesData(
            kind="choices",
            template=trained.data.template,
            labels=labels,
            max_tokens=min(context, _MAX_CONTEXT_TOKENS),
            stratum_weights="examples",
        )
        super().__init__(data, trained.model_folder)

    def encode_record(self, record: Record) -> tuple[Example, int] | None:
        """Tokenize a question, if it leaves room for a completion in both kinds of prompt."""
        example = self.encoder.encode_untruncated(record)
        longest = max(example.length, self._encode_for_leaderboard(record).length)
        return (example, 0) if longest + _COMPLETION_TOKENS <= self.data.max_tokens else None

    def infer(
        self,
        model: CausalLmModel,
        adapter: Tensors | None,
        test: EncodedDataset[Example],
        num_generated: int,
        progress: ProgressCallback,
    ) -> Inference:
        """Answer every question both ways. The outputs, `(N, 2)`, are indices of options; -1 is none."""
        scored, labels = super().infer(model, adapter, test, num_generated, progress), self.data.labels
        lengths = [len(self.tokenizer.tokenize(text.reference)) for text in scored.texts]
        limits = [lengths[index - index % LEADERBOARD_BATCH_SIZE] for index in range(len(lengths))]
        prompts = list(map(self._encode_for_leaderboard, test.records))
        completions = self._complete(model, adapter, prompts, progress, limits)
        answers = [parse_leaderboard_completion(each, labels) for each in completions]
        generated_N = [-1 if answer is None else labels.index(answer) for answer in answers]
        return replace(
            scored,
            outputs=np.column_stack([scored.outputs.argmax(axis=1), generated_N]),
            texts=[
                replace(text, completion=new) for text, new in zip(scored.texts, completions, strict=True)
            ],
        )

    def metrics(self, outputs: NDArray[Any], targets: NDArray[Any]) -> Mapping[str, float]:
        """Return the accuracy of each way."""
        return dict(zip(self.proportions, (outputs == targets[:, None]).mean(axis=0), strict=True))

    def list_trivial_outputs(self, test: EncodedDataset[Example], inference: Inference) -> Sequence[Any]:
        """Return the most frequent option."""
        return [np.full_like(inference.outputs, np.bincount(inference.targets).argmax())]

    def _encode_for_leaderboard(self, record: Record) -> Example:
        prompt = format_leaderboard_prompt(record)
        return Example.from_prompt(np.array(self.tokenizer(prompt).input_ids, dtype=np.int32))
