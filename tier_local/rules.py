"""The rules of a hospital's policy, and the fixed message with which each one refuses a job.

The messages leave the hospital, so they contain no numbers or paths and reveal only which rule applied.
"""

from enum import Enum

REDUCE_MEMORY_HINT = "smaller data.max_tokens or training.micro_batch_size need less, and so does training.gradient_checkpointing"
"""Advice for out-of-memory errors."""


class Rule(Enum):
    """A policy rule under which a hospital can refuse a job."""

    POLICY_FILE = "policy_file"
    SITE = "site"
    POLICY_CHANGED = "policy_changed"
    KILL_SWITCH = "kill_switch"
    CLOCK = "clock"
    HOURS = "hours"
    TASKS = "tasks"
    BASE_MODELS = "base_models"
    PRECISIONS = "precisions"
    TRAINERS = "trainers"
    DATASETS = "datasets"
    STEPS_PER_ROUND = "steps_per_round"
    EPOCHS_PER_ROUND = "epochs_per_round"
    STEPS_PER_DAY = "steps_per_day"
    STEPS_PER_TASK = "steps_per_task"
    MIN_RECORDS = "min_records"
    REPLIES_PER_DAY = "replies_per_day"
    MEMORY = "memory"
    GPU = "gpu"
    METRICS = "metrics"
    PRIVACY_BUDGET = "privacy_budget"
    EGRESS_LOG = "egress_log"
    CONSENT = "consent"

    @property
    def public_message(self) -> str:
        """The fixed refusal message that may leave the hospital."""
        return _PUBLIC_MESSAGES[self]


_PUBLIC_MESSAGES = {
    Rule.POLICY_FILE: "the hospital's policy is missing, unsafe or not valid, so nothing is permitted",
    Rule.SITE: "the policy is another hospital's",
    Rule.POLICY_CHANGED: "the policy is no longer the one that the network approved the task with",
    Rule.KILL_SWITCH: "the hospital has stopped all work",
    Rule.CLOCK: "the hospital's clock went back, so its budgets cannot be counted",
    Rule.HOURS: "the policy permits no work at this time",
    Rule.TASKS: "the hospital has not approved this task; its staff can run `collegium hospital approve`",
    Rule.BASE_MODELS: "the policy does not permit this base model",
    Rule.PRECISIONS: "the policy does not permit a base model in this precision",
    Rule.TRAINERS: "the policy does not permit this training code",
    Rule.DATASETS: "the policy does not permit this use of these records",
    Rule.STEPS_PER_ROUND: "the task asks for more steps in a round than the policy permits",
    Rule.EPOCHS_PER_ROUND: "the task would go through the records more often than the policy permits",
    Rule.STEPS_PER_DAY: "the steps that the policy permits in 24 hours are used up",
    Rule.STEPS_PER_TASK: "the steps that the policy permits to this task are used up",
    Rule.MIN_RECORDS: "there are fewer records than the policy demands",
    Rule.REPLIES_PER_DAY: "the replies about records that the policy permits in 24 hours are used up",
    Rule.MEMORY: f"the work needs more memory than the hospital has for it; {REDUCE_MEMORY_HINT}",
    Rule.GPU: f"the work needs more GPU memory than the hospital has for it; {REDUCE_MEMORY_HINT}",
    Rule.METRICS: "the policy lets no figures about records out, and this work is nothing else",
    Rule.PRIVACY_BUDGET: "the privacy budget of the year is used up",
    Rule.EGRESS_LOG: "the hospital cannot keep its egress log",
    Rule.CONSENT: "records of this work were withdrawn, or the hospital cannot tell which ones were",
}
