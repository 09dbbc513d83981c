"""Inner backends that work honestly, except for jobs that never end."""

import signal

from deploy.node.inner_backend import LocalTierBackend


class LateProposer(LocalTierBackend):
    def train(self, *_: object) -> None:
        signal.pause()


class LateProposerAndVoter(LateProposer):
    def evaluate(self, *_: object) -> None:
        signal.pause()
