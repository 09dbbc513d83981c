"""The tasks on which `learning` and `rivals` compare ways of training: their data, settings and model."""

import copy
import json
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cache, lru_cache
from pathlib import Path
from typing import Any, Self

import collegium
from collegium.task_folder import BuiltTask
from contracts.digests import sha256_digest
from contracts.protocol.terms import DEFAULT_TERMS, Terms
from contracts.task import TaskSpec
from contracts.task.defaults import DraftSettings
from contracts.task.parent import Parent, read_parent
from deploy.consortium.consortium import Consortium
from deploy.consortium.layout import RunLayout
from deploy.consortium.partition import DataFolders, find_hospitals
from deploy.demo import icd10, profile, random_llama, toy_data
from tests.bench._size import TINY
from tests.support.task_specs import changed
from tier_local.common.compute import ComputeOptions
from tier_local.common.report import ADAPTER_FILE
from tier_local.learning.data.records import TRAINING_FILE, read_records
from tier_local.learning.kinds.language.activation_cache import ActivationCache
from tier_local.learning.kinds.language.encoding import Encoder, Example
from tier_local.learning.kinds.language.kind import CausalLm
from tier_local.learning.kinds.language.model import CausalLmModel
from tier_local.learning.models import model_cache
from tier_local.learning.models.tokenizer import load_tokenizer
from tier_local.learning.training.learner import Learner

PROFILE = (
    replace(profile.TINY, networks=profile.NETWORK_NAMES[:3], hospitals_per_network=1).with_terms(min_seats=3)
    if TINY
    else profile.DEMO
)
TEST_FILE = "test.jsonl"
_DEMO_BLOCKS = 6
_CACHE_BYTES = 2 << 30
"""Holds the activations of all hospitals' data for three seeds."""


@dataclass(frozen=True)
class Task:
    """Everything that determines a run.

    Attributes:
        spec: The task spec.
        folder: Holds the initial adapter, and in `data` the test set and the `NETWORK/HOSPITAL` folders.
        model_cache: Holds the base model.
        term_overrides: The terms that differ from the defaults.
        poisoner: The network that poisons its updates and votes, if any.
        absent: The network that does not take part, if any.
        policy: The changes to the hospitals' default policy.
    """

    spec: TaskSpec
    folder: Path
    model_cache: Path
    term_overrides: Mapping[str, int]
    poisoner: str | None = None
    absent: str | None = None
    policy: Mapping[str, object] | None = None

    @property
    def terms(self) -> Terms:
        """The task's complete terms."""
        digests = {
            "spec_digest": self.spec.digest,
            "initial_adapter_digest": self.spec.initial_adapter_digest,
        }
        return Terms.parse({**DEFAULT_TERMS, **digests, **self.term_overrides})

    @property
    def data(self) -> Path:
        """The folder with all records."""
        return self.folder / "data"

    @property
    def model(self) -> Path:
        """The base model's folder."""
        return model_cache.model_path(self.spec.base_model.digest, self.model_cache)

    @property
    def networks(self) -> DataFolders:
        """The hospitals' data folders, by network name and then by hospital name."""
        return {name: sites for name, sites in find_hospitals(self.data).items() if name != self.absent}

    def create_consortium(self) -> Consortium:
        """Set up new hospitals, with empty logs and budgets."""
        task, layout = BuiltTask(self.spec, self.terms, self.folder), RunLayout(make_scratch_folder())
        return Consortium.create(task, self.networks, layout, self.model_cache, policy=self.policy)

    def describe(self) -> dict[str, object]:
        """Return the settings and the digest of the records as JSON values, without any path."""
        records = b"\0".join(file.read_bytes() for file in sorted(self.data.rglob("*.jsonl")))
        return {
            "spec": self.spec.digest,
            "training": self.spec.training.model_dump(mode="json", exclude_unset=True),
            "records": sha256_digest(records),
            "terms": dict(self.term_overrides),
            "poisoner": self.poisoner,
            "absent": self.absent,
            "policy": self.policy,
        }

    def with_spec(self, **sections: Any) -> Self:
        """Return a copy with whole sections of the spec replaced."""
        return replace(self, spec=changed(self.spec, **sections))

    def with_training(self, **settings: Any) -> Self:
        """Return a copy with some training settings replaced."""
        return self.with_spec(
            training=self.spec.training.model_dump(mode="json", exclude_unset=True) | settings
        )

    def read_initial_adapter(self) -> Parent:
        """Read the adapter from which every run starts."""
        return read_parent(
            self.spec, self.spec.initial_adapter_digest, (self.folder / ADAPTER_FILE).read_bytes()
        )

    def read_examples(self, *files: Path) -> list[Example]:
        """Read and tokenize the records of some files."""
        records = [record for file in files for record in read_records(file, self.spec.data)]
        return Encoder(_load_tokenizer(self.model), self.spec.data).encode(records).examples

    def load_learner(self) -> Learner:
        """Return a learner for this task, which shares its model and cached activations with other runs."""
        # Of the spec, a learner's constructor needs only the model, the adapter's shape and the data format.
        shared = changed(
            self.spec,
            training={"steps": 1, "batch_size": 1, "learning_rate": 1.0, "seed": 0},
            compression={"method": "none"},
            privacy=None,
            initial_adapter_digest=self.spec.base_model.digest,
        )
        return _load_learner(self.model, shared.canonical_bytes()).with_spec(self.spec)


class _SharedLearner(Learner):
    """A learner that serves all hospitals and runs of a process."""

    def with_spec(self, spec: TaskSpec) -> Self:
        learner = copy.copy(self)
        learner.model = copy.copy(self.model)
        learner._spec = learner.model._spec = spec
        learner._counted = None
        return learner


class _SharedKind(CausalLm):
    def load_model(self, spec: TaskSpec, compute: ComputeOptions) -> CausalLmModel:
        return _SharedModel(self.model_folder, spec, self.encoder, compute)


class _SharedModel(CausalLmModel):
    def _create_cache(self, frozen_blocks: int) -> ActivationCache:
        return ActivationCache(self._model, frozen_blocks, _CACHE_BYTES)


_load_tokenizer = cache(load_tokenizer)


@lru_cache(maxsize=1)
def _load_learner(model: Path, spec_json: bytes) -> _SharedLearner:
    spec = TaskSpec.parse(spec_json)
    return _SharedLearner(_SharedKind(spec.data, model), spec, ComputeOptions(threads=1))


@cache
def build_demo_task(seed: int) -> Task:
    """Build the demo's task. The seed selects the records, the initial adapter, the batches and the draws."""
    task = initialize_task(json.loads(PROFILE.draft.read_bytes()), seed, PROFILE.terms)
    (toy_data if TINY else icd10).build(seed, task.data, PROFILE.networks, PROFILE.hospitals_per_network)
    return task


def build_default_task(seed: int) -> Task:
    """Draft a task for the demo's records and blocks, with its rounds, and the model's chat template."""
    folder = make_scratch_folder()
    (toy_data if TINY else icd10).build(
        seed, folder / "data", PROFILE.networks, PROFILE.hospitals_per_network
    )
    # The drafted prompt lists all labels, which makes a record five times as long.
    data = {} if TINY else {"data": {"system": "ICD-10", "prompt": None}}
    return draft_task(folder, 1 if TINY else _DEMO_BLOCKS, seed, {"rounds": PROFILE.terms["rounds"], **data})


def draft_task(folder: Path, blocks: int, seed: int, changes: DraftSettings) -> Task:
    """Build `collegium draft --no-private --blocks` for the records in `folder/data`, with these changes."""
    rows = [
        json.loads(line) | {"site": str(file)}
        for file in sorted(folder.rglob(TRAINING_FILE))
        for line in file.read_text().splitlines()
    ]
    draft = collegium.draft(
        rows,
        str(collegium.Task.load(PROFILE.draft).spec.base_model.source),
        private=False,
        blocks=blocks,
        site_column="site",
        one_row_per_person=True,
        model_cache=add_model(),
        warn=lambda _: None,
    )
    if TINY:
        draft = draft.update(training={"steps": 2, "inner_rounds": 1})
    built = draft.update(training={"seed": seed}).update(**changes).build(folder)
    terms = built.terms.model_dump(exclude={"spec_digest", "initial_adapter_digest"})
    return Task(built.spec, folder, add_model(), terms)


def make_scratch_folder() -> Path:
    """Create an empty folder that is removed when this process exits."""
    return Path(tempfile.mkdtemp(dir=_scratch().name))


@cache
def _scratch() -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory()


@cache
def add_model() -> Path:
    """Put the base model into a model cache, and return the cache."""
    source = collegium.Task.load(PROFILE.draft).spec.base_model.source
    if TINY:
        folder, made = make_scratch_folder(), make_scratch_folder() / "model"
        random_llama.write(made)
        model_cache.add(source, folder, made)
    else:
        folder = Path("var/models").resolve()
        model_cache.add(source, folder)
    return folder


def initialize_task(
    draft: dict[str, Any], seed: int, terms: Mapping[str, int], public_texts: Path | None = None
) -> Task:
    """Complete a draft with this seed, in a new folder without data."""
    folder = make_scratch_folder()
    changes = {"training": {"seed": seed}, "public_texts": public_texts and str(public_texts)}
    built = collegium.Task(draft, add_model()).update(**changes).build(folder)
    return Task(built.spec, folder, add_model(), terms)
