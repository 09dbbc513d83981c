// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {InsufficientGateGas} from "../Errors.sol";
import {IEligibilityGate} from "../interfaces/IEligibilityGate.sol";
import {IRegistry} from "../interfaces/IRegistry.sol";
import {ITasks} from "../interfaces/ITasks.sol";
import {NodeView, Terms} from "../Types.sol";
import {cappedCall} from "./CappedCall.sol";
import {Sorting} from "./Sorting.sol";

/// @title Seating
/// @notice Decides which nodes are eligible for a round, and which of them get a seat.
library Seating {
    /// @dev The gas that a task's gate may use for one node.
    uint256 private constant GATE_GAS = 10_000;
    /// @dev Covers the call itself, and the 1/64 of the gas that the EVM withholds from it (EIP-150).
    uint256 private constant GATE_MARGIN_GAS = 5000;

    /// @notice Returns the nodes that approve the task, are admitted, have served their notice period and pass the
    /// task's gate, ascending by address.
    function eligibleNodes(IRegistry registry, ITasks tasks, uint64 task, Terms memory terms)
        internal
        view
        returns (NodeView[] memory)
    {
        uint64 createdAt = tasks.statusOf(task).createdAt;
        address[] memory approved = tasks.approvedOf(task);
        NodeView[] memory nodes = new NodeView[](approved.length);
        bool[] memory isEligible = new bool[](approved.length);
        for (uint256 i; i < approved.length; ++i) {
            NodeView memory node = registry.nodeOf(approved[i]);
            bool hasServedNotice =
                node.admittedAt <= createdAt || block.timestamp >= node.admittedAt + terms.noticeSeconds;
            nodes[i] = node;
            isEligible[i] = node.admitted && hasServedNotice && _passesGate(terms.gate, task, node.node);
        }
        return _filter(nodes, isEligible);
    }

    /// @notice Returns whether `sender` is the helper, or the account or signing key of an eligible node.
    function mayRequest(IRegistry registry, NodeView[] memory eligible, address sender) internal view returns (bool) {
        if (sender == registry.helper()) return true;
        for (uint256 i; i < eligible.length; ++i) {
            if (sender == eligible[i].node || sender == eligible[i].signer) return true;
        }
        return false;
    }

    /// @notice Returns one node of each group, in the order of `eligible`.
    /// @dev A group's nodes take turns: of its m eligible nodes, number `roundNumber % m` gets the seat.
    function onePerGroup(NodeView[] memory eligible, uint256 roundNumber) internal pure returns (NodeView[] memory) {
        uint256[] memory groupIndex = _indexGroups(eligible);
        uint256[] memory groupSize = new uint256[](eligible.length);
        uint256[] memory positionInGroup = new uint256[](eligible.length);
        for (uint256 i; i < eligible.length; ++i) {
            positionInGroup[i] = groupSize[groupIndex[i]]++;
        }

        bool[] memory isSeated = new bool[](eligible.length);
        for (uint256 i; i < eligible.length; ++i) {
            isSeated[i] = positionInGroup[i] == roundNumber % groupSize[groupIndex[i]];
        }
        return _filter(eligible, isSeated);
    }

    /// @notice Returns the accounts of `nodes`.
    function accounts(NodeView[] memory nodes) internal pure returns (address[] memory result) {
        result = new address[](nodes.length);
        for (uint256 i; i < nodes.length; ++i) {
            result[i] = nodes[i].node;
        }
    }

    /// @dev Reverts unless the gate can be given all of its gas. Otherwise a requester could choose the seats through
    /// the gas limit of its transaction.
    function _passesGate(address gate, uint64 task, address node) private view returns (bool) {
        if (gate == address(0)) return true;
        bytes memory query = abi.encodeCall(IEligibilityGate.isEligible, (task, node));
        if (gasleft() < GATE_GAS + GATE_MARGIN_GAS) revert InsufficientGateGas();
        return uint256(cappedCall(gate, query, GATE_GAS)) == 1;
    }

    /// @dev Returns an index below `nodes.length` for each node. Two nodes have the same index exactly if they are in
    /// the same group. It stands in for a mapping by group, which Solidity does not have in memory.
    function _indexGroups(NodeView[] memory nodes) private pure returns (uint256[] memory indices) {
        int256[] memory groups = new int256[](nodes.length);
        for (uint256 i; i < nodes.length; ++i) {
            groups[i] = int256(uint256(nodes[i].group));
        }

        groups = Sorting.ascending(groups);
        indices = new uint256[](nodes.length);
        for (uint256 i; i < nodes.length; ++i) {
            indices[i] = Sorting.lowerBound(groups, int256(uint256(nodes[i].group)));
        }
    }

    /// @dev Returns the nodes whose entry in `keep` is true.
    function _filter(NodeView[] memory nodes, bool[] memory keep) private pure returns (NodeView[] memory kept) {
        uint256 count;
        for (uint256 i; i < nodes.length; ++i) {
            if (keep[i]) ++count;
        }

        kept = new NodeView[](count);
        uint256 next;
        for (uint256 i; i < nodes.length; ++i) {
            if (keep[i]) kept[next++] = nodes[i];
        }
    }
}
