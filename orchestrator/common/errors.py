"""Why the control plane says no: a shallow tree, each error with a stable code, a status and a sentence."""

from http import HTTPStatus


class OrchestratorError(Exception):
    """The control plane cannot do what was asked; the message is one sentence for a person."""

    code = "internal"
    status = HTTPStatus.INTERNAL_SERVER_ERROR


class NotFound(OrchestratorError):
    """What was asked for does not exist, or not yet."""

    code = "not_found"
    status = HTTPStatus.NOT_FOUND


class UnknownNode(NotFound):
    """The node was never admitted."""

    code = "unknown_node"


class NotAllowed(OrchestratorError):
    """Whoever asks may not do this."""

    code = "not_allowed"
    status = HTTPStatus.FORBIDDEN


class NotDrawn(NotAllowed):
    """The node has no role in this round that allows the message."""

    code = "not_drawn"


class NotPublicYet(NotAllowed):
    """The artifact may be read only when the chain names it."""

    code = "not_public_yet"


class Unauthenticated(OrchestratorError):
    """The request carries no valid token."""

    code = "unauthenticated"
    status = HTTPStatus.UNAUTHORIZED


class Conflict(OrchestratorError):
    """The request contradicts what is already recorded."""

    code = "conflict"
    status = HTTPStatus.CONFLICT


class WrongPhase(Conflict):
    """The round does not take this message in its present phase."""

    code = "wrong_phase"


class DeadlinePassed(Conflict):
    """The phase's deadline is over."""

    code = "deadline_passed"


class WrongRound(Conflict):
    """The message is for another task or round than the one it was sent to."""

    code = "wrong_round"


class WrongNode(Conflict):
    """The message is of another node than the one it was sent for."""

    code = "wrong_node"


class WrongContext(Conflict):
    """The message was signed for another state of the round."""

    code = "wrong_context"


class WrongNonce(Conflict):
    """The message does not carry the node's next nonce."""

    code = "wrong_nonce"


class NodeDismissed(Conflict):
    """The council has dismissed the node."""

    code = "node_dismissed"


class NotApproved(Conflict):
    """The node does not approve the task, so there is nothing to take back."""

    code = "not_approved"


class NothingChanges(Conflict):
    """The chain would be after the message as it is now: nobody pays for that."""

    code = "nothing_changes"


class TaskPaused(Conflict):
    """The task is paused already."""

    code = "task_paused"


class TaskNotPaused(Conflict):
    """The task is not paused."""

    code = "task_not_paused"


class TaskOver(Conflict):
    """The task was cancelled, or its last round is closed."""

    code = "task_over"


class Unacceptable(OrchestratorError):
    """The request is well formed, and what it says is wrong."""

    code = "unacceptable"
    status = HTTPStatus.UNPROCESSABLE_ENTITY


class BadSignature(Unacceptable):
    """The signature is not by the key that must sign such a message."""

    code = "bad_signature"


class Expired(Unacceptable):
    """The message may not be relayed any more."""

    code = "expired"


class WrongCommitment(Unacceptable):
    """The revealed scores and salt are not those that the node committed to."""

    code = "wrong_commitment"


class WrongScoreCount(Unacceptable):
    """A reveal has one score for each proposal of the round."""

    code = "wrong_score_count"


class WrongTerms(Unacceptable):
    """A task's terms contradict its spec or the protocol's bounds."""

    code = "wrong_terms"


class RepeatsParent(Unacceptable):
    """A proposal repeats the adapter that its round starts from."""

    code = "repeats_parent"


class WrongSeal(Unacceptable):
    """The digests are not those that the node sealed, for this round's parent."""

    code = "wrong_seal"


class ArtifactMissing(Unacceptable):
    """An artifact that the request names is not stored."""

    code = "artifact_missing"


class ArtifactDigestMismatch(Unacceptable):
    """The bytes do not have the digest they were sent under."""

    code = "digest_mismatch"


class WebhookRefused(Unacceptable):
    """A webhook may not go to that address."""

    code = "webhook_refused"


class TooLarge(OrchestratorError):
    """A body or an artifact is larger than its limit."""

    code = "too_large"
    status = HTTPStatus.REQUEST_ENTITY_TOO_LARGE


class TooManyRequests(OrchestratorError):
    """Whoever asks has asked too often; ``retry_after_s`` says when asking again makes sense."""

    code = "too_many_requests"
    status = HTTPStatus.TOO_MANY_REQUESTS

    def __init__(self, message: str, retry_after_s: int) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class TooSlow(OrchestratorError):
    """The body did not come in time."""

    code = "too_slow"
    status = HTTPStatus.REQUEST_TIMEOUT


class Unavailable(OrchestratorError):
    """Something the control plane depends on does not answer; trying again may help."""

    code = "unavailable"
    status = HTTPStatus.SERVICE_UNAVAILABLE


class RecordsUnavailable(OrchestratorError):
    """The database cannot be used at the moment."""

    code = "unavailable"
    status = HTTPStatus.SERVICE_UNAVAILABLE
