"""Follows the nodes: the council admits and dismisses them, and only they change their keys."""

from dataclasses import replace

from contracts.events import NodeAdmitted, NodeDismissed, SignerRotated
from contracts.orders import Admit
from contracts.verify.comparison import Comparison, disagreement
from contracts.verify.event_log import EventLog
from contracts.verify.facts import Call
from contracts.verify.signed import SignatureChecks
from contracts.views import NodeView


class RegistryChecks:
    """The nodes as the events leave them. Everything here raises Disagreement at a wrong fact."""

    def __init__(self, log: EventLog, signatures: SignatureChecks, compare: Comparison) -> None:
        self.owners: dict[int, str] = {}
        """Group → its first node."""
        self.nodes: dict[str, NodeView] = {}
        self._log = log
        self._signatures = signatures
        self._compare = compare

    def node(self, node: str) -> NodeView:
        """A node that was ever admitted."""
        if node not in self.nodes:
            raise disagreement("the admission", expected="in the events", found=None, node=node)
        return self.nodes[node]

    def admit(self, action: Admit) -> None:
        """Admit a node, as the council has ordered."""
        node, signer, group, now = action.node, action.signer, action.group, self._log.now_unix_s
        if known := self.nodes.get(node):
            is_return = (known.admitted, known.signer, known.group) == (False, signer, group)
            self._compare.require("a second admission follows a dismissal and changes nothing", is_return)
        self.nodes[node] = NodeView(node, signer, group, True, now)
        self.owners.setdefault(group, node)
        self._log.expect(NodeAdmitted(node, signer, group, now))

    def dismiss(self, node: str) -> None:
        """Dismiss a node, as the council has ordered."""
        self.nodes[node] = replace(self.node(node), admitted=False)
        self._log.expect(NodeDismissed(node))

    def rotate(self, event: SignerRotated) -> None:
        """Take a rotation, which the node's own account signs."""
        self.nodes[event.node] = replace(self.node(event.node), signer=event.signer)
        self._log.take()
        self._signatures.rotation(event)

    def answers(self) -> dict[Call, object]:
        """What the views have to say now."""
        return {Call("Registry", "nodeOf", (node,)): view for node, view in self.nodes.items()}
