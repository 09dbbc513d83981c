"""Replays the registry: admissions and dismissals, key rotations, and the messages of groups' owners."""

from dataclasses import replace

from collegium.verify.comparison import Comparison, build_mismatch
from collegium.verify.event_log import EventLog
from collegium.verify.facts import ViewCall
from collegium.verify.signed import SignatureChecks
from contracts.protocol.events import (
    ConsentGiven,
    GroupEvent,
    NodeAdmitted,
    NodeDismissed,
    OwnerChanged,
    PayeeChanged,
    PayWeightSet,
    SignerRotated,
)
from contracts.protocol.governance_actions import Admit, SetPayWeight
from contracts.protocol.settlement import DEFAULT_WEIGHT_PERCENT
from contracts.protocol.views import NodeView


class RegistryChecks:
    """The registry's state during the replay. Methods raise ``MismatchError`` at a wrong fact.

    Args:
        log: The cursor over the events.
        signatures: Checks the nodes' signatures.
        compare: Collects the compared facts.
    """

    def __init__(self, log: EventLog, signatures: SignatureChecks, compare: Comparison) -> None:
        self.owners: dict[int, str] = {}
        """The current owner of each group."""
        self.payees: dict[int, str] = {}
        """The account that each group's pay goes to."""
        self.nodes: dict[str, NodeView] = {}
        self._weights_percent: dict[int, int] = {}
        self._consents: dict[tuple[str, str], ConsentGiven] = {}
        """Unused consents, by owner and joining node."""
        self._log = log
        self._signatures = signatures
        self._compare = compare

    def node(self, node: str) -> NodeView:
        """Return a node's registration, such as its signing address, as rebuilt from the events so far.

        Raises:
            MismatchError: The node was never admitted.
        """
        if node not in self.nodes:
            raise build_mismatch("the admission", expected="in the events", found=None, node=node)
        return self.nodes[node]

    def admit(self, call: Admit) -> None:
        """Check the council's admission of a node, and add the node to the verifier's copy of the registry.

        Every node joins a group: the nodes of one organisation, which share their rewards. A group's first
        node becomes its owner and receives its payouts. Later nodes need the owner's consent.

        Raises:
            MismatchError: The group's owner has not consented, a known node was not dismissed or returns with
                another key or group, or the chain's next event is not the matching ``NodeAdmitted``.
        """
        node, signer, group, now = call.node, call.signer, call.group, self._log.now_unix_s
        if known := self.nodes.get(node):
            is_return = (known.admitted, known.signer, known.group) == (False, signer, group)
            self._compare.require("a second admission follows a dismissal and changes nothing", is_return)
        self.nodes[node] = NodeView(node, signer, group, True, now)
        self.payees.setdefault(group, node)
        if (owner := self.owners.setdefault(group, node)) != node:
            consent = self._consents.pop((owner, node), None)
            is_valid = consent is not None and consent.signer == signer and now <= consent.expiry_unix_s
            self._compare.require("the group's owner consents to the admission", is_valid)
        self._log.expect(NodeAdmitted(node, signer, group, now))

    def dismiss(self, node: str) -> None:
        """Replay the council's removal of a node from the consortium: mark it as no longer admitted.

        Raises:
            MismatchError: It was never admitted, or the chain's next event is not its ``NodeDismissed``.
        """
        self.nodes[node] = replace(self.node(node), admitted=False)
        self._log.expect(NodeDismissed(node))

    def set_weight(self, call: SetPayWeight) -> None:
        """Replay the council's choice of a group's pay weight."""
        self._weights_percent[call.group] = call.weight_percent
        self._log.expect(PayWeightSet(call.group, call.weight_percent))

    def get_weight(self, node: str) -> int:
        """Return the pay weight of a node's group, in percent."""
        return self._weights_percent.get(self.node(node).group, DEFAULT_WEIGHT_PERCENT)

    def rotate(self, event: SignerRotated) -> None:
        """Replay the rotation of a node's signing key, and check that the node's own account signed it."""
        self.nodes[event.node] = replace(self.node(event.node), signer=event.signer)
        self._log.take()
        self._signatures.check_rotation(event)

    def apply_group_message(self, event: GroupEvent) -> None:
        """Check a change to a group of nodes, and apply it to the verifier's copy of the registry.

        A group is the nodes of one organisation. The node that owns it can consent to a new member, name the
        account that receives its payouts, or hand over ownership.

        Raises:
            MismatchError: The group's owner did not sign it, its nonce is wrong, it has expired, or the new
                owner is not an admitted node of the group.
        """
        require = self._compare.require
        require("a group's message comes from its owner", self.owners.get(event.group) == event.node)
        self._log.take()
        self._signatures.check_message(event, event.node)
        require("a group's message has not expired", self._log.now_unix_s <= event.expiry_unix_s)
        match event:
            case ConsentGiven():
                self._consents[event.node, event.member] = event
            case PayeeChanged():
                self.payees[event.group] = event.payee
            case OwnerChanged():
                successor = self.node(event.owner)
                is_member = successor.admitted and successor.group == event.group
                require("the new owner is an admitted node of the group", is_member)
                self.owners[event.group] = self.payees[event.group] = event.owner

    def is_pay_held(self, group: int) -> bool:
        """Return whether payouts to a group (one organisation's nodes) are frozen.

        They are if the council has dismissed the node that owns the group, or the one that is paid for it.
        """
        accounts = (self.owners[group], self.payees[group])
        return any(not self.nodes[account].admitted for account in accounts if account in self.nodes)

    def expected_views(self) -> dict[ViewCall, object]:
        """Return what the Registry contract must report, for the caller to compare with the chain.

        That is each node's registration, and each group's owner, pay weight and payout account.

        Each key is a call of a read-only Solidity function (a *view*). Its value is the result that the call
        must have, as recomputed from the chain's events.
        """
        return {
            **{ViewCall("Registry", "nodeOf", (node,)): view for node, view in self.nodes.items()},
            **{ViewCall("Registry", "ownerOf", (group,)): owner for group, owner in self.owners.items()},
            **{
                ViewCall("Registry", "payWeightOf", (each.group,)): self.get_weight(node)
                for node, each in self.nodes.items()
            },
            **{ViewCall("Registry", "payeeOf", (group,)): payee for group, payee in self.payees.items()},
        }
