// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

/// @title IEligibilityGate
/// @notice An additional condition for a seat in a task's rounds. It is the rounds contract's only link to money.
interface IEligibilityGate {
    /// @notice Tells whether a node may take a seat.
    /// @dev Called with 10,000 gas. A revert, or any result other than `true`, counts as false.
    /// @param task The task.
    /// @param node The node's account.
    /// @return Whether the node meets the condition.
    function isEligible(uint64 task, address node) external view returns (bool);
}
