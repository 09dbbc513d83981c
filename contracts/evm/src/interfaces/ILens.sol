// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {RoundView, TaskView} from "../Types.sol";
import {IRounds} from "./IRounds.sol";

/// @title ILens
/// @notice Read-only views for nodes, relayers and verifiers.
interface ILens {
    /// @notice Returns a whole task. Reverts with `TaskUnknown` if it was never created.
    /// @param task The task's number.
    /// @return The task.
    function taskOf(uint64 task) external view returns (TaskView memory);

    /// @notice Returns a whole round.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @return The round. Its phase is None if it was never requested.
    function roundOf(uint64 task, uint32 round) external view returns (RoundView memory);

    /// @notice Returns the nodes that a request would seat now.
    /// @param task The task's number.
    /// @return The nodes, ascending.
    function seatsOf(uint64 task) external view returns (address[] memory);

    /// @notice Returns the contract that the lens reads.
    /// @return The rounds contract.
    function rounds() external view returns (IRounds);

    /// @notice Checks a signature exactly as the other contracts do, so that a relayer can do so before it pays.
    /// @dev The call needs 400,000 gas for signatures of up to 1,024 bytes.
    /// @param account The signing key, or a contract that implements ERC-1271.
    /// @param digest The EIP-712 digest of the message.
    /// @param signature The signature.
    /// @return Whether the signature would be accepted now.
    function isSignedBy(address account, bytes32 digest, bytes calldata signature) external view returns (bool);
}
