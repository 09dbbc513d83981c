// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Approval, Revocation} from "../Messages.sol";
import {TaskStatus, Terms} from "../Types.sol";
import {IGoverned} from "./IGoverned.sol";
import {IRegistry} from "./IRegistry.sol";

/// What is fine-tuned, on which terms, and who agrees. Whatever names an unknown task reverts `TaskUnknown`.
///
/// Approvals and revocations are signed by the node's signing key and may be relayed by anyone.
/// EIP-712: domain `Collegium`, version `2`, this contract.
interface ITasks is IGoverned {
    /// The terms never change.
    event TaskCreated(uint64 indexed task, bytes32 indexed specDigest, Terms terms, uint64 createdAt);
    /// A node approves the task. A second approval changes nothing but the policy that is stated.
    event Approved(
        uint64 indexed task, address indexed node, bytes32 policyDigest, uint256 nonce, uint64 expiry, bytes signature
    );
    /// The node gets no seat from the next request on.
    event Revoked(uint64 indexed task, address indexed node, uint256 nonce, uint64 expiry, bytes signature);
    /// By the council, or by the fourth aborted round in a row.
    event TaskPauseChanged(uint64 indexed task, bool isPaused);
    /// The task ends with its open round, or at once.
    event TaskCancelled(uint64 indexed task);
    /// No round is open, and none will be.
    event TaskEnded(uint64 indexed task, uint64 endedAt);

    /// Creates a task, numbered from 1; council only.
    function createTask(Terms calldata terms) external returns (uint64 task);
    /// Aborts the open round without faults, and lets no other be requested; council only.
    function pause(uint64 task) external;
    /// Lets rounds be requested again; council only.
    function unpause(uint64 task) external;
    /// Ends the task, after its open round if there is one; council only.
    function cancel(uint64 task) external;
    /// Ends a task, paused or not, that played no round for 30 days and the length of a round; anyone. An open round is
    /// aborted without faults.
    function expire(uint64 task) external;
    /// Counts a round that has closed by itself, which may end or pause the task; the rounds contract only.
    function countRound(uint64 task, bool isPlayed) external;

    /// An admitted node agrees to all terms. `expiry` ends the life of the signature, not of the approval.
    function approve(Approval calldata approval, bytes calldata signature) external;
    /// Takes an approval back. A dismissed node may do so too.
    function revoke(Revocation calldata revocation, bytes calldata signature) external;

    function termsOf(uint64 task) external view returns (Terms memory);
    function statusOf(uint64 task) external view returns (TaskStatus memory);
    /// Ascending.
    function approvedOf(uint64 task) external view returns (address[] memory);
    function isApproved(uint64 task, address node) external view returns (bool);
    function taskCount() external view returns (uint64);
    /// The shortest phase, and the shortest appeal window, that terms may name.
    function leastPhaseSeconds() external view returns (uint32);
    function registry() external view returns (IRegistry);
    function rounds() external view returns (address);
}
