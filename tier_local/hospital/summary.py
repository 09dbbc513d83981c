"""The five answers with which the review of a task opens, in the console, by REST and in a terminal."""

import math
from collections.abc import Collection
from dataclasses import dataclass

from contracts.api.lifecycle import MAX_NAMED, TaskOrigin
from contracts.job import GrantedUse
from contracts.sanitize import quote
from contracts.task import TaskSpec
from contracts.task.base_model import NoSource
from tier_local.site.policy.schema import ROUND_USES, Dataset, Grant, Policy, find_privacy_gap
from tier_local.site.policy.task_review import Facts

_WEAK_PERCENT = 95
"""Above this, the worst case leaves an attacker practically certain."""


@dataclass(frozen=True)
class TaskSummary:
    """A task as it would run at a hospital.

    Attributes:
        spec: The task.
        network: The name of the hospital's network.
        policy: The hospital's policy.
        uses: The uses that are granted, or else asked for.
        grant: The planned or the current approval, if any.
        number: The task's number in the consortium, if the network has told it.
        origin: Likewise, the consortium.
    """

    spec: TaskSpec
    network: str
    policy: Policy
    uses: Collection[GrantedUse]
    grant: Grant | None
    number: int | None = None
    origin: TaskOrigin | None = None

    def to_facts(self) -> Facts:
        """Return a short answer to each of the five questions."""
        return {
            "Who asks": self._describe_origin(),
            "For what": self._describe_purpose(),
            "Which data": self._describe_data(),
            "What leaves, and to whom": self._describe_egress(),
            "How well patients are protected": self._describe_protection(),
        }

    def _describe_origin(self) -> str:
        request = (
            f"the request {self.spec.name}"
            if self.number is None
            else f"its task {self.number}, {self.spec.name}"
        )
        consortium = "Your network's consortium"
        if origin := self.origin:
            consortium = f"The consortium with the hub {quote(origin.hub)}"
        author = "It names no author, so ask your network who wrote it."
        if self.spec.author is not None:
            author = f"Its author is given as {quote(self.spec.author, 200)}."
        return (
            f"{consortium} asks {self.policy.site} to take part in {request}. {author} This site has "
            "verified only the task's digest, which covers the author's name and the purpose. It cannot "
            f"verify that these are true, or what your network, {self.network}, states about the consortium. "
            "So compare the digest with the one that the council signed."
        )

    def _describe_purpose(self) -> str:
        spec, source = self.spec, self.spec.base_model.source
        kind = "language model" if spec.data.tags.generates_text else "model"
        model = "a new model" if isinstance(source, NoSource) else f"the {kind} {quote(source.name)}"
        goal = spec.data.describe_goal()
        if "train" in self.uses:
            work = f"trains {model} to {goal}"
        elif "evaluate" in self.uses or "validate" in self.uses:
            work = f"tests how well {model}, trained elsewhere, can {goal}"
        else:
            work = f"only counts records, for a study of whether {model} can {goal}"
        if spec.purpose is None:
            return f"The task {work}, and its author states no purpose."
        return f"The task {work}, and its author states this purpose: {quote(spec.purpose)}"

    def _describe_data(self) -> str:
        data = self.spec.data
        reader = "It reads" if self.spec.plugin is None else "With code from its author (a plugin), it reads"
        dataset = f"the data set {self.grant.dataset}" if self.grant else "the one data set that you give it"
        return f"{reader} {data.describe_content()} in {dataset}."

    def _describe_egress(self) -> str:
        spec, privacy = self.spec, self.spec.privacy
        votes = "evaluate" in self.uses and spec.votes_on_patients
        candidates = {
            "changes to the model": "train" in self.uses,
            "training statistics": "train" in self.uses and privacy is None,
            "scores for proposed models (also put on a blockchain)": votes,
            "counts of each label and of each feature's values": "statistics" in self.uses
            and (privacy is None or privacy.max_statistics > 0),
            "the model's accuracy": ("validate" in self.uses and spec.can_validate)
            or (votes and (spec.heldout_metric or spec.has_noisy_votes)),
        }
        if not (results := [name for name, is_sent in candidates.items() if is_sent]):
            return "Nothing that is computed from your records leaves the hospital."
        network = "your network's server"
        if "train" in self.uses and spec.training.workflow != "fedavg":
            network = "your network's other hospitals and its server"
        later = "the consortium's hub, its other networks and auditors"
        if self.policy.destinations:
            later += f" (or to {' or '.join(self.policy.destinations)}, which your policy permits)"
        noise = "with added noise" if privacy else "without noise"
        listed = ", and ".join(filter(None, (", ".join(results[:-1]), results[-1])))
        names = self.origin.networks if self.origin else ()
        asked = ""
        if names:
            more = ", and possibly more" * (len(names) == MAX_NAMED)
            asked = f" The networks asked to take part are {', '.join(map(quote, names))}{more}."
        return (
            f"Your records stay here. Your site sends, {noise}, {listed}. These go to {network} "
            f"({self.network}), and are combined with any other hospitals' results. The combined results "
            f"go to {later}. If yours is the only hospital, they see your own.{asked}"
        )

    def _describe_protection(self) -> str:
        spec, grant = self.spec, self.grant
        is_waived = grant is not None and self.policy.get_dataset(grant.dataset).privacy_waived
        waiver = "you have waived" if is_waived else "it runs only if you waive"
        if (privacy := spec.privacy) is None:
            harm = "learn about single patients"
            if not set(self.uses).isdisjoint(ROUND_USES):
                harm = "tell who took part or even recover whole records"
            if "train" in self.uses and spec.data.tags.learns_free_text:
                harm += ", and the model may repeat their text"
            return (
                f"There is no guarantee: without noise, the recipients may be able to {harm}; "
                f"{waiver} differential privacy for this data."
            )
        # The best test between two neighbouring data sets, at even odds (arXiv:1311.0776). Rounded up.
        odds = math.exp(privacy.epsilon)
        percent = math.ceil(10_000 * (odds + privacy.delta) / (odds + 1)) / 100
        sentences = [
            f"Noise limits what the results reveal about any one {privacy.unit} (differential privacy, with "
            f"ε = {privacy.epsilon:g}; a smaller ε protects better).",
            "The guarantee is for the worst case, an attacker who already knows all other records. Even that "
            f"attacker guesses right at most {percent:g}% of the time whether one {privacy.unit} was "
            "included, where 50% is a coin toss.",
        ]
        if percent > _WEAK_PERCENT:
            sentences.append("At this ε, the guarantee alone does not show that the results are anonymous.")
        if privacy.unit == "record":
            sentences.append("A patient with several records is protected less.")
        if spec.plugin is not None:
            sentences.append("This holds only if the plugin treats each patient alone.")
        if grant is not None and grant.relies_on:
            sentences.append(f"It relies on the noise of {' and '.join(grant.relies_on)}.")
        if find_privacy_gap(self.policy.privacy, Dataset(one_row_per_person=True), spec):
            sentences.append(f"That is weaker than your policy requires, and {waiver} the requirement.")
        elif is_waived:
            sentences.append(
                "Other tasks may reveal more, because you have waived that protection for this data."
            )
        advice = "To see what known attacks achieve on your data, ask your operator for a leakage audit."
        return " ".join([*sentences, advice])
