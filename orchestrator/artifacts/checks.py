"""Validation of stored task specs and adapters."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

from collegium.common.web.errors import NotFoundError, UnprocessableError
from contracts.protocol.terms import Terms
from contracts.task import MAX_SPEC_BYTES, TaskSpec
from contracts.task.plugin import MAX_PLUGIN_BYTES, PluginWheel
from contracts.task.proposal import TensorFormat
from orchestrator.artifacts.ports import ArtifactStore


def check_stored_task(artifacts: ArtifactStore, terms: Terms) -> None:
    """Check that a new task's spec and initial adapter are stored, valid, and fit its on-chain parameters.

    Raises:
        UnprocessableError: An artifact is missing, or the terms contradict the spec.
        ProtocolError: The spec or the initial adapter is invalid, or the task lacks a name or a purpose.
    """
    spec = load_spec(artifacts, terms.spec_digest)
    spec.require_name_and_purpose()
    if spec.initial_adapter_digest != terms.initial_adapter_digest:
        raise UnprocessableError(
            f"the spec's initial adapter is {spec.initial_adapter_digest}, "
            f"not {terms.initial_adapter_digest}",
            code="wrong_terms",
        )
    if (fewest := min(terms.proposers, terms.min_seats)) < (needed := spec.aggregation.min_contributions):
        raise UnprocessableError(
            f"the spec's rule {spec.aggregation.rule} needs {needed} contributions, "
            f"a round may have {fewest} proposers; raise proposers and min_seats",
            code="wrong_terms",
        )
    if spec.max_rounds is not None and terms.rounds > spec.max_rounds:
        raise UnprocessableError(
            f"the spec's privacy budget covers {spec.max_rounds} rounds, not {terms.rounds}",
            code="wrong_terms",
        )
    check_stored_adapter(artifacts, spec.manifest, terms.initial_adapter_digest)
    check_named_files(artifacts, spec)


def check_named_files(artifacts: ArtifactStore, spec: TaskSpec) -> None:
    """Check that a task's probe records and its plugin, if it has them, are stored and fit the task.

    Raises:
        UnprocessableError: One is missing, or the probe records have another size.
        InvalidPluginError: The plugin is invalid, or lacks the task's kind or trainer.
    """
    if probes := spec.probes:
        with expect_stored(f"the file of probe records {probes.digest}"):
            if artifacts.size_bytes(probes.digest) != probes.size_bytes:
                raise UnprocessableError("the probe records do not have the spec's size", code="wrong_size")
    if spec.plugin is None:
        return
    with expect_stored(
        f"the task's plugin {spec.plugin}", "upload its wheel, as with `collegium plugin publish`,"
    ):
        data = artifacts.read(spec.plugin, MAX_PLUGIN_BYTES)
    PluginWheel.parse(data).require(spec.data.kind, spec.training.trainer)


def load_spec(artifacts: ArtifactStore, spec_digest: str) -> TaskSpec:
    """Read and parse a task spec from the store.

    Raises:
        UnprocessableError: The spec is missing, or is not canonical JSON.
        InvalidTaskSpecError: It is not a valid spec.
    """
    with expect_stored(f"the task's spec {spec_digest}"):
        data = artifacts.read(spec_digest, MAX_SPEC_BYTES)
    spec = TaskSpec.parse(data)
    if spec.digest != spec_digest:
        raise UnprocessableError(
            "the stored spec is not in canonical form (RFC 8785), so its digest is not a spec's",
            code="wrong_terms",
        )
    return spec


def check_stored_adapter(artifacts: ArtifactStore, file_format: TensorFormat, digest: str) -> None:
    """Check that a stored adapter or proposal is well-formed, without decoding it.

    Args:
        artifacts: The store.
        file_format: A task's manifest, or the format of its proposals.
        digest: The adapter's digest.

    Raises:
        UnprocessableError: The adapter is not stored.
        InvalidAdapterError: It does not match the format.
    """
    with expect_stored(f"the adapter {digest}"), closing(artifacts.chunks(digest)) as chunks:
        file_format.check_file(artifacts.size_bytes(digest), chunks, digest=digest)


@contextmanager
def expect_stored(name: str, remedy: str = "upload it") -> Iterator[None]:
    """Raise `UnprocessableError` if the block finds that the artifact which `name` describes is missing."""
    try:
        yield
    except NotFoundError as error:
        raise UnprocessableError(f"{name} is not stored; {remedy} first", code="artifact_missing") from error
