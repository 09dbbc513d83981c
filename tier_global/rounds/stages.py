"""The stages of a node's work in a round, and the on-chain phase of each."""

from enum import StrEnum

from contracts.protocol.phase import Phase


class Stage(StrEnum):
    """The kinds of request that a node receives in a round."""

    IDENTIFY = "identify"
    TRAIN = "train"
    OPEN = "open"
    COMMIT = "commit"
    REVEAL = "reveal"
    ATTEST = "attest"


STAGE_PHASES: dict[Stage, Phase] = {
    Stage.TRAIN: Phase.TRAINING,
    Stage.OPEN: Phase.OPENING,
    Stage.COMMIT: Phase.COMMITTING,
    Stage.REVEAL: Phase.REVEALING,
    Stage.ATTEST: Phase.ATTESTING,
}
"""The phase in which a stage's message is accepted on chain."""
