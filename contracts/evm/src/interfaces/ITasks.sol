// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Approval, Revocation} from "../Messages.sol";
import {TaskStatus, Terms} from "../Types.sol";
import {IGoverned} from "./IGoverned.sol";
import {IRegistry} from "./IRegistry.sol";

/// @title ITasks
/// @notice The fine-tuning tasks: their terms, their lifecycle, and the nodes that approve them.
/// @dev Every function reverts with `TaskUnknown` for an unknown task. Approvals and revocations are signed by the
/// node's signing key, and anyone may relay them. EIP-712 domain: name `Collegium`, version `5`, this contract.
interface ITasks is IGoverned {
    /// @notice Emitted when the council creates a task.
    /// @param task The task's number.
    /// @param specDigest The SHA-256 of its spec.
    /// @param terms Its terms, which never change.
    /// @param createdAt The time of creation, in unix seconds.
    event TaskCreated(uint64 indexed task, bytes32 indexed specDigest, Terms terms, uint64 createdAt);

    /// @notice Emitted when a node approves a task. A repeated approval only updates the declared policy.
    /// @param task The task.
    /// @param node The node's account.
    /// @param policyDigest The digest of the policy that the node declares.
    /// @param nonce The message's nonce.
    /// @param expiry The message's expiry, in unix seconds.
    /// @param signature The signing key's signature of the `Approval`.
    event Approved(
        uint64 indexed task, address indexed node, bytes32 policyDigest, uint256 nonce, uint64 expiry, bytes signature
    );

    /// @notice Emitted when a node revokes its approval. It gets no seat in rounds requested from now on.
    /// @param task The task.
    /// @param node The node's account.
    /// @param nonce The message's nonce.
    /// @param expiry The message's expiry, in unix seconds.
    /// @param signature The signing key's signature of the `Revocation`.
    event Revoked(uint64 indexed task, address indexed node, uint256 nonce, uint64 expiry, bytes signature);

    /// @notice Emitted when the council pauses or unpauses a task. The fourth consecutive abort pauses it too, and so
    /// does a round that is aborted for lack of a seed.
    /// @param task The task.
    /// @param isPaused Whether it is paused now.
    event TaskPauseChanged(uint64 indexed task, bool isPaused);

    /// @notice Emitted when the council cancels a task. It ends as soon as no round is open.
    /// @param task The task.
    event TaskCancelled(uint64 indexed task);

    /// @notice Emitted before `TaskEnded` if `earlyStoppingRounds` stagnant rounds end a task that would have gone on.
    /// @param task The task.
    event TaskStoppedEarly(uint64 indexed task);

    /// @notice Emitted when a task ends. No round is open, and none can be requested.
    /// @param task The task.
    /// @param endedAt The time of the end, in unix seconds.
    event TaskEnded(uint64 indexed task, uint64 endedAt);

    /// @notice Creates a task. Council only.
    /// @param terms The terms. `InvalidTerms` names the first field that is out of bounds.
    /// @return task The task's number, counted from 1.
    function createTask(Terms calldata terms) external returns (uint64 task);

    /// @notice Aborts the open round without faults and blocks further requests. Council only.
    /// @param task A running task that is not paused.
    function pause(uint64 task) external;

    /// @notice Allows requests again and resets the count of consecutive aborts. Council only.
    /// @param task A paused task.
    function unpause(uint64 task) external;

    /// @notice Ends a task, after its open round if there is one. Council only.
    /// @param task A running task.
    function cancel(uint64 task) external;

    /// @notice Ends a task that has played no round for 30 days plus the length of a round. Anyone may call this.
    /// @dev An open round is aborted without faults. This keeps an absent council from locking up funds.
    /// @param task A running task, paused or not.
    function expire(uint64 task) external;

    /// @notice Counts a round that closed through `advance`, which may end or pause the task. Rounds contract only.
    /// @param task The task.
    /// @param isPlayed True for a Final or Rejected round, false for an Aborted one.
    /// @param isStagnant Whether a majority of the voters attested less than the minimum improvement.
    /// @param mustPause Whether to pause the task without waiting for the fourth consecutive abort.
    function countRound(uint64 task, bool isPlayed, bool isStagnant, bool mustPause) external;

    /// @notice Resets the count of stagnant rounds after a round was voided. Rounds contract only.
    /// @dev Voiding aborts the open round, so a cancelled task that was waiting for it ends.
    /// @param task The task.
    function recordVoiding(uint64 task) external;

    /// @notice Records an admitted node's approval of a task's terms.
    /// @param approval The message. Its `expiry` limits the signature's validity, not the approval's.
    /// @param signature The signature of the node's signing key.
    function approve(Approval calldata approval, bytes calldata signature) external;

    /// @notice Removes a node's approval. A dismissed node may also revoke.
    /// @param revocation The message.
    /// @param signature The signature of the node's signing key.
    function revoke(Revocation calldata revocation, bytes calldata signature) external;

    /// @param task The task.
    /// @return Its terms.
    function termsOf(uint64 task) external view returns (Terms memory);

    /// @param task The task.
    /// @return Its progress and lifecycle flags.
    function statusOf(uint64 task) external view returns (TaskStatus memory);

    /// @param task The task.
    /// @return The nodes that approve it, in ascending order. Dismissed nodes are included.
    function approvedOf(uint64 task) external view returns (address[] memory);

    /// @param task The task.
    /// @param node The node's account.
    /// @return Whether the node approves the task.
    function isApproved(uint64 task, address node) external view returns (bool);

    /// @return The number of tasks, which is also the latest task's number.
    function taskCount() external view returns (uint64);

    /// @return The minimum length of a phase and of the appeal window, in seconds.
    function minPhaseSeconds() external view returns (uint32);

    /// @return The registry of nodes.
    function registry() external view returns (IRegistry);

    /// @return The rounds contract.
    function rounds() external view returns (address);
}
