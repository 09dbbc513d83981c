// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {GateStarved} from "../Errors.sol";
import {IGate} from "../interfaces/IGate.sol";
import {IRegistry} from "../interfaces/IRegistry.sol";
import {ITasks} from "../interfaces/ITasks.sol";
import {Round, Series} from "../RoundState.sol";
import {Terms} from "../Types.sol";
import {cappedCall} from "./CappedCall.sol";
import {Sorting} from "./Sorting.sol";

/// Who sits in a round. A node is one word here, so that it can be sorted: an eligible one is group ‖ node ‖ index in the
/// registry (64, 160 and 32 bits), a seated one is node ‖ index ‖ group.
library Seating {
    uint256 private constant GATE_GAS = 10_000;
    /// Covers the call itself, and the 64th part that the EVM keeps back.
    uint256 private constant GATE_MARGIN_GAS = 5000;

    /// Those who approve, are admitted, have waited out their notice, and pass the gate; ascending by group and node.
    function eligible(ITasks tasks, uint64 task, Terms memory terms) internal view returns (uint256[] memory words) {
        IRegistry registry = tasks.registry();
        uint64 createdAt = tasks.statusOf(task).createdAt;
        address[] memory approved = tasks.approvedOf(task);
        words = new uint256[](approved.length);
        uint256 count;
        for (uint256 i; i < approved.length; ++i) {
            (uint32 index, uint64 group, bool admitted, uint64 admittedAt) = registry.admissionOf(approved[i]);
            if (!admitted) continue;
            if (admittedAt > createdAt && block.timestamp < admittedAt + terms.noticeSeconds) continue;
            if (terms.gate != address(0) && !_passes(terms.gate, task, approved[i])) continue;
            words[count++] = uint256(group) << 192 | uint256(uint160(approved[i])) << 32 | index;
        }
        return Sorting.ascending(words, count);
    }

    /// Whether `sender` is the helper, or the account or signing key of one of the eligible.
    function mayRequest(IRegistry registry, uint256[] memory words, address sender) internal view returns (bool) {
        if (sender == registry.helper()) return true;
        for (uint256 i; i < words.length; ++i) {
            address node = address(uint160(words[i] >> 32));
            if (sender == node || sender == registry.signerOf(node)) return true;
        }
        return false;
    }

    /// The seats, ascending by node. The eligible nodes of a group take its seat in turn.
    function onePerGroup(uint256[] memory words, uint256 roundNumber) internal pure returns (uint256[] memory seats) {
        seats = new uint256[](words.length);
        uint256 count;
        uint256 first;
        for (uint256 end = 1; end <= words.length; ++end) {
            if (end < words.length && words[end] >> 192 == words[first] >> 192) continue;
            uint256 word = words[first + roundNumber % (end - first)];
            seats[count++] = word << 64 | word >> 192;
            first = end;
        }
        return Sorting.ascending(seats, count);
    }

    function nodesOf(uint256[] memory seats) internal pure returns (address[] memory nodes) {
        nodes = new address[](seats.length);
        for (uint256 i; i < seats.length; ++i) {
            nodes[i] = address(uint160(seats[i] >> 96));
        }
    }

    /// Stores the latest round's seats, and who is in debt: a round that is voided once the seed is known must not change
    /// the draw.
    function freeze(Series storage series, uint256[] memory seats) internal {
        Round storage round = series.latest();
        round.header.seatCount = uint16(seats.length);
        for (uint256 i; i < seats.length; ++i) {
            round.seated[i] = uint32(seats[i] >> 64);
            if (series.balanceOf(uint64(seats[i])) < 0) round.inDebt |= 1 << i;
        }
    }

    /// The gate gets all of its gas, or a requester could choose seats by its gas limit.
    function _passes(address gate, uint64 task, address node) private view returns (bool) {
        if (gasleft() < GATE_GAS + GATE_MARGIN_GAS) revert GateStarved();
        return uint256(cappedCall(gate, abi.encodeCall(IGate.maySit, (task, node)), GATE_GAS)) == 1;
    }
}
