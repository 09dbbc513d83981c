"""The pieces of messages that the SuperLink holds, each under the digest of its content.

A digest says nothing before the content is there. So a node could announce a piece that the hub or another
node is about to send, with others below it, and whoever gets that would wait for these for ever.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from flwr.proto.message_pb2 import ObjectTree
from flwr.supercore.inflatable.inflatable_object import iterate_object_tree
from flwr.supercore.object_store.in_memory_object_store import InMemoryObjectStore

from tier_global.flower.wire import MAX_MESSAGE_BYTES


@dataclass
class _Answer:
    """What a node may still send for one of its answers."""

    left_bytes: int = MAX_MESSAGE_BYTES


class Pieces(InMemoryObjectStore):
    """Flower's store, in which only the hub says what is below a piece, and a node's answer has a bound.

    All pieces of an answer are right below it, whatever its node says: so that says nothing of another answer
    with the same piece.
    """

    def __init__(self, verify: bool = True) -> None:
        super().__init__(verify)
        self._by_a_node = False
        self._answers: dict[str, dict[str, _Answer]] = {}
        """By piece and their own name, those that it was announced for. Others are the hub's."""

    @contextmanager
    def announced_by_a_node(self) -> Iterator[None]:
        """What is announced inside is an answer; nothing else may be announced meanwhile."""
        self._by_a_node = True
        try:
            yield
        finally:
            self._by_a_node = False

    def preregister(self, run_id: int, object_tree: ObjectTree) -> list[str]:
        """Note what a message is made of; the digests of the pieces whose content is missing."""
        with self.lock_store:
            whole = object_tree.object_id
            pieces = list(iterate_object_tree(object_tree))
            of_the_hub = {piece.object_id for piece in pieces if self.is_of_the_hub(piece.object_id)}
            if self._by_a_node:
                object_tree = _flat(whole, [piece.object_id for piece in pieces])
            for piece in [object_tree] if self._by_a_node else pieces:
                if piece.object_id in self.store:
                    self._put_below(run_id, piece)
            missing = super().preregister(run_id, object_tree)
            if self._by_a_node:
                # Announced once more, it has no more room than before.
                answer = self._answers.get(whole, {}).get(whole) or _Answer()
                for name in {whole, *missing} - of_the_hub:
                    self._answers.setdefault(name, {})[whole] = answer
            else:
                for piece in pieces:
                    self._answers.pop(piece.object_id, None)
            return missing

    def get_object_tree(self, object_id: str) -> ObjectTree:
        """What a message is made of."""
        with self.lock_store:
            if object_id in self._answers:
                return _flat(object_id, self.store[object_id].child_object_ids)
            return super().get_object_tree(object_id)

    def put(self, object_id: str, object_content: bytes) -> None:
        """Keep a piece's content.

        Raises:
            ValueError: it is none of this digest, or the answers that it is for are too large.
        """
        with self.lock_store:
            size_bytes = 0 if self._is_available(object_id) else len(object_content)
            # One that is full does not keep out the same piece of another node's.
            announced = self._answers.get(object_id, {}).values()
            answers = [answer for answer in announced if answer.left_bytes >= size_bytes]
            if announced and not answers:
                raise ValueError(f"an answer has at most {MAX_MESSAGE_BYTES} bytes")
            super().put(object_id, object_content)
            if answers:
                answers[0].left_bytes -= size_bytes

    def delete(self, object_id: str) -> None:
        """Remove a piece that is below no other, and what only it has below it."""
        with self.lock_store:
            if object_id in self._answers:
                # Its name may be that of a piece of another answer, which would keep all this.
                self._put_below(0, ObjectTree(object_id=object_id))
            super().delete(object_id)
            if object_id not in self.store:
                self._answers.pop(object_id, None)

    def is_of_the_hub(self, name: str) -> bool:
        """Whether the hub has announced a piece."""
        with self.lock_store:
            return name in self.store and name not in self._answers

    def is_sent(self, name: str) -> bool:
        """Whether a message is the hub's and was sent whole; or is not known (any more)."""
        with self.lock_store:
            if name in self._answers:
                return False
            waiting = [name] if name in self.store else []
            while waiting:
                piece = waiting.pop()
                if not self._is_available(piece):
                    return False
                waiting += self.store[piece].child_object_ids
            return True

    def _is_available(self, name: str) -> bool:
        return name in self.store and self.store[name].is_available

    def _put_below(self, run_id: int, piece: ObjectTree) -> None:
        below = [child.object_id for child in piece.children]
        before = self.store[piece.object_id].child_object_ids
        if below == before:
            return
        for child in piece.children:
            super().preregister(run_id, child)
            self.store[child.object_id].ref_count += 1
        self.store[piece.object_id].child_object_ids = below
        for name in before:
            self.store[name].ref_count -= 1
            self.delete(name)


def _flat(whole: str, pieces: Iterable[str]) -> ObjectTree:
    """A message with all its pieces right below it, each once."""
    below = [ObjectTree(object_id=name) for name in dict.fromkeys(pieces) if name != whole]
    return ObjectTree(object_id=whole, children=below)
