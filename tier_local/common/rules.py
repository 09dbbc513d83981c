"""The rules of a hospital's policy, and the fixed message with which each one refuses a job.

The messages leave the hospital, so they contain no numbers or paths and reveal only which rule applied.
"""

from enum import Enum

REDUCE_MEMORY_HINT = (
    "enable training.gradient_checkpointing, reduce data.max_tokens, or lower base_model.precision"
)
"""Advice for out-of-memory errors."""


class Rule(Enum):
    """A policy rule under which a hospital can refuse a job."""

    POLICY_FILE = "policy_file"
    SITE = "site"
    POLICY_CHANGED = "policy_changed"
    PAUSED = "paused"
    CLOCK = "clock"
    HOURS = "hours"
    TASKS = "tasks"
    EXPIRED = "expired"
    ROUNDS = "rounds"
    BASE_MODELS = "base_models"
    WEIGHTS = "weights"
    PRECISIONS = "precisions"
    TRAINERS = "trainers"
    PLUGINS = "plugins"
    WORKFLOWS = "workflows"
    PEERS = "peers"
    DESTINATIONS = "destinations"
    DATASETS = "datasets"
    STEPS_PER_ROUND = "steps_per_round"
    EPOCHS_PER_ROUND = "epochs_per_round"
    EPOCHS_PER_TASK = "epochs_per_task"
    STEPS_PER_DAY = "steps_per_day"
    STEPS_PER_TASK = "steps_per_task"
    MIN_RECORDS = "min_records"
    REPLIES_PER_DAY = "replies_per_day"
    MEMORY = "memory"
    GPU = "gpu"
    DEVICE = "device"
    WORKERS = "workers"
    GRADIENTS = "gradients"
    PRIVACY = "privacy"
    PRIVACY_BUDGET = "privacy_budget"
    SECURE_AGGREGATION = "secure_aggregation"
    EGRESS_LOG = "egress_log"
    CONSENT = "consent"

    @property
    def public_message(self) -> str:
        """The fixed text, free of local details, that a site sends when this policy rule refuses a job."""
        return _PUBLIC_MESSAGES[self]


_PUBLIC_MESSAGES = {
    Rule.POLICY_FILE: "the hospital's policy is missing, unsafe or invalid, so nothing is permitted",
    Rule.SITE: "the policy belongs to another hospital",
    Rule.POLICY_CHANGED: "the policy has changed since the network approved the task",
    Rule.PAUSED: "the hospital has paused all work",
    Rule.CLOCK: "the hospital's clock was set back, so its budgets cannot be counted",
    Rule.HOURS: "the policy permits no work at this time",
    Rule.TASKS: "the hospital has not approved this task; its staff can run `collegium hospital approve`",
    Rule.EXPIRED: "the hospital's approval of this task has expired; its staff can approve it again",
    Rule.ROUNDS: "the task exceeds the rounds that the hospital approved; its staff can approve more",
    Rule.BASE_MODELS: "the policy does not permit this base model",
    Rule.WEIGHTS: "the hospital has not accepted the task's base model, or weights to start from that its "
    "site cannot recompute; its staff can run `collegium hospital approve --accept-weights`",
    Rule.PRECISIONS: "the policy does not permit a base model in this precision",
    Rule.TRAINERS: "the policy does not permit this trainer",
    Rule.PLUGINS: "the hospital has not approved the task's plugin; its staff can run "
    "`collegium hospital plugin --approve`",
    Rule.WORKFLOWS: "the policy does not permit this workflow, in which another hospital sees the update",
    Rule.PEERS: "the swarm's hospitals or their keys are not those in the policy",
    Rule.DESTINATIONS: "the policy does not permit this destination of the results",
    Rule.DATASETS: "the policy does not permit this use of the dataset",
    Rule.STEPS_PER_ROUND: "the task needs more steps per round than the policy permits",
    Rule.EPOCHS_PER_ROUND: "the task needs more epochs per round than the policy permits",
    Rule.EPOCHS_PER_TASK: "the policy's limit of epochs for this task is reached",
    Rule.STEPS_PER_DAY: "the policy's limit of training steps per 24 hours is reached",
    Rule.STEPS_PER_TASK: "the policy's limit of training steps for this task is reached",
    Rule.MIN_RECORDS: "the hospital has fewer records than its policy requires",
    Rule.REPLIES_PER_DAY: "the policy's limit of replies per 24 hours is reached",
    Rule.MEMORY: f"the job needs more memory than the hospital provides; {REDUCE_MEMORY_HINT}",
    Rule.GPU: f"the job needs more GPU memory than the hospital provides; {REDUCE_MEMORY_HINT}",
    Rule.DEVICE: "the site cannot use its GPU; the hospital's staff can run `collegium hospital doctor`",
    Rule.WORKERS: "the site's workers did not start, or do not support this task; the hospital's staff can "
    "run `collegium hospital doctor`",
    Rule.GRADIENTS: "the policy does not permit gradient averaging, or not with batches this small",
    Rule.PRIVACY: "the task lacks the differential privacy that it states or that the data set requires, or "
    "the records name no patients",
    Rule.PRIVACY_BUDGET: "the privacy budget of the task or hospital is spent, or unknown after a restore",
    Rule.SECURE_AGGREGATION: "the task, the hospitals or their keys do not meet the policy's conditions for "
    "secure aggregation",
    Rule.EGRESS_LOG: "the hospital cannot read or write its egress log",
    Rule.CONSENT: "records used by this job were withdrawn, or the hospital cannot check for withdrawals",
}
