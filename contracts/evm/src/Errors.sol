// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Phase} from "./Types.sol";

// Every way in which the contracts refuse a call. Those about money are in `ITreasury`.

// Wiring
/// The contracts given to a constructor do not belong together.
error WrongWiring();
error OnlyCouncil();
error OnlyRounds();
error OnlyTasks();
error ZeroAddress();

// Signatures
error Expired(uint64 expiry);
error WrongSignature(address signer);

// Council
/// The call is no kind of order, or has not the length of its kind.
error UnknownOrder(bytes4 selector);
error OrderUsed(bytes32 digest);
error ExpiryTooFar(uint64 expiry);
/// Fewer signers than the threshold, or not one signature for each.
error NotEnoughSignatures(uint256 needed);
error SignersNotAscending();
error NotMember(address signer);
error TooManyMembers();
/// @notice The founding members name an account twice.
error DuplicateMember(address member);
/// @notice The threshold is 0, or above the number of members.
error InvalidThreshold(uint256 members);

// Registry
error ZeroGroup();
/// The node is admitted, or has another signing key or group.
error NodeKnown(address node);
error NodeUnknown(address node);
/// The node was dismissed.
error NotAdmitted(address node);
/// @notice The group's owner has not consented to this node with this signing key, or the consent is used or expired.
error NoConsent(address owner);
/// @notice The node does not own the group.
error NotOwner(address node);
/// @notice The new owner is not an admitted node of the group.
error NotInGroup(address node);

// Anchors
/// An epoch has rows, and begins with the row behind the last epoch's.
error RowsOutOfOrder(uint64 expectedFirst);

// Tasks
error TaskUnknown(uint64 task);
/// `field` is the first that is out of bounds.
error InvalidTerms(string field);
error TaskPaused(uint64 task);
error TaskNotPaused(uint64 task);
error TaskOver(uint64 task);
error WrongTermsDigest(bytes32 expected);
error TooManyApproved();
error NotApproved(address node);
/// The call is taken from `notBefore` on.
error TooEarly(uint64 notBefore);

// Rounds
error RoundOpen(uint32 round);
error MayNotRequest(address sender);
error NotEnoughSeats(uint256 seats, uint256 needed);
/// Too little gas is left to give the gate all that it may use.
error GateStarved();
error NoOpenRound();
error NotDue();
error AlreadyVoided();
error AppealOver(uint64 since);

// Messages
error WrongPhase(Phase actual);
error DeadlinePassed(uint64 deadline);
error WrongContext(bytes16 expected);
/// The node is not a proposer, or not a voter, of the round.
error NotDrawn(address node);
/// The node has sent this kind of message in this round before.
error AlreadySent(address node);
error ZeroDigest();
error NotSealed(address node);
error WrongSeal(bytes32 expected);
error RepeatsParent();
error NotCommitted(address node);
error WrongCommitment(bytes32 expected);
error WrongScoreCount(uint256 expected);
error ScoreOutOfRange(int32 score);
/// A batch takes messages of rounds only.
error NotRelayable(bytes4 selector);
