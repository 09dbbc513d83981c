"""The `data` section of a causal language model's draft that continues an earlier task."""

from collections.abc import Callable

from contracts.task.data import ChatData, ChoicesData, LanguageData, TextData
from tier_local.learning.data.cells import match_label

_LATER_KEYS = (
    *("max_tokens", "expected_tokens", "too_long", "stratum_weights", "min_stratum_records"),
    *("max_vote_examples", "trainer_roles", "trainer_types"),
)
"""Later steps of the draft choose these, or take them from the earlier task."""


def continue_data(
    earlier: LanguageData, drafted: LanguageData, accepts: Callable[[LanguageData], bool]
) -> LanguageData:
    """Return the earlier section, with any labels, strata or schema that the new sample adds.

    A sample of another task, such as chats after raw notes, keeps only the instruction and the template.

    Args:
        earlier: The section with which the model was trained.
        drafted: The one that suits the new sample, with any instruction that the user or the records give.
        accepts: Returns whether a section can read nearly all of the sample.
    """
    if isinstance(earlier, TextData) or isinstance(drafted, TextData):
        return drafted
    own = {"system": drafted.system or earlier.system, "image": drafted.image}
    if isinstance(earlier, ChoicesData):
        kept = _add_labels(earlier, drafted)
    elif isinstance(drafted, ChatData):
        kept = _add_to_chat(earlier, drafted)
    else:
        kept = drafted.model_copy(update={"template": earlier.template})
    kept = kept.model_copy(update=own | {key: getattr(drafted, key) for key in _LATER_KEYS})
    if accepts(kept):
        return kept
    # A classifier's template belongs to its prompt.
    template = earlier.template if isinstance(earlier, ChatData) else drafted.template
    return drafted.model_copy(update=own | {"template": template})


def _add_labels(earlier: ChoicesData, drafted: ChatData | ChoicesData) -> LanguageData:
    if not isinstance(drafted, ChoicesData):
        # A small sample may not show that its completions are labels.
        return earlier
    names = {label: str(match_label(label, earlier.labels)) for label in drafted.labels}
    if set(earlier.labels).isdisjoint(names.values()):
        return drafted.model_copy(update={"template": earlier.template})
    labels = (*earlier.labels, *(name for name in names.values() if name not in earlier.labels))
    shares = {names[label]: share for label, share in (drafted.expected_shares or {}).items()}
    changes = {
        "labels": labels,
        "prompt": earlier.prompt.replace(", ".join(earlier.labels), ", ".join(labels)),
        "expected_shares": shares if shares.keys() == set(labels) else earlier.expected_shares,
    }
    return earlier.model_copy(update=changes)


def _add_to_chat(earlier: ChatData, drafted: ChatData) -> LanguageData:
    strata = tuple(dict.fromkeys((*(earlier.strata or ()), *(drafted.strata or ()))))
    changes = {
        "strata": strata or None,
        "reasoning": earlier.reasoning or drafted.reasoning,
        "multi_label": drafted.multi_label or (earlier.multi_label and not drafted.json_schema),
        "json_schema": None if drafted.multi_label else earlier.json_schema or drafted.json_schema,
    }
    return earlier.model_copy(update=changes)
