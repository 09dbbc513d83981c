"""A site's part in `contracts.task.label_correction`: its mix of labels, and its offsets."""

from collections.abc import Sequence

import numpy as np

from contracts.adapter.manifest import Tensors
from contracts.task.label_correction import LabelMix
from tier_local.learning.training.label_offsets import MASKED, with_offsets
from tier_local.learning.training.task_model import AnyExample, ProgressCallback
from tier_local.site.model import SiteModel
from tier_local.site.permit import TaskPermit
from tier_local.site.records import SiteDataset


def measure_label_mix(
    permit: TaskPermit, model: SiteModel, parent: Tensors, dataset: SiteDataset, progress: ProgressCallback
) -> LabelMix:
    """Return the labels' frequencies in training, and the parent's mean probabilities for a sample."""
    learner, mechanism = model.learner, permit.mechanism
    assert learner is not None
    predicted = mechanism.predict_shares(dataset, lambda sample: learner.classify(parent, sample, progress))
    return LabelMix(observed=tuple(mechanism.count_shares(dataset)), predicted=tuple(predicted))


def add_training_offsets(permit: TaskPermit, dataset: SiteDataset) -> Sequence[AnyExample]:
    """Return the training examples with the job's label offsets, or else with the mechanism's."""
    examples = permit.mechanism.add_offsets(dataset)
    if not (offsets := permit.request.job.label_offsets):
        return examples
    offsets_S = np.array(offsets)
    if not permit.spec.isolates_patients:
        # The learner leaves absent labels out only if examples have no offsets.
        offsets_S[np.bincount([each.stratum for each in examples], minlength=len(offsets_S)) == 0] = MASKED
    return with_offsets(examples, offsets_S)
