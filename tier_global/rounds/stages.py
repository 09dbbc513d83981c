"""The stages of the work that nodes do in a round, and their phases."""

from enum import StrEnum

from contracts.protocol.phase import Phase


class Stage(StrEnum):
    """What a node can be asked for in a round."""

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
