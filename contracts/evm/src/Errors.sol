// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Phase} from "./Types.sol";

// The custom errors of all contracts, except the treasury's, which are in `ITreasury`.

// Wiring
/// @notice The contracts given to a constructor do not belong together.
error ContractMismatch();
/// @notice Only the council may make this call.
error OnlyCouncil();
/// @notice Only the rounds contract may make this call.
error OnlyRounds();
/// @notice Only the tasks contract may make this call.
error OnlyTasks();
/// @notice An address that must be set is zero.
error ZeroAddress();

// Signatures
/// @notice The signed message has expired.
/// @param expiry Its expiry.
error Expired(uint64 expiry);
/// @notice The signature is not valid for the expected signer.
/// @param signer The expected signer.
error WrongSignature(address signer);

// Council
/// @notice The council cannot make this call, or its calldata has the wrong length.
/// @param selector The call's selector.
error UnknownAction(bytes4 selector);
/// @notice The action has already been executed.
/// @param digest Its EIP-712 digest.
error ActionAlreadyExecuted(bytes32 digest);
/// @notice The action expires more than 30 days from now.
/// @param expiry Its expiry.
error ExpiryTooFar(uint64 expiry);
/// @notice There are fewer signers than the threshold, or not one signature for each.
/// @param needed The threshold.
error NotEnoughSignatures(uint256 needed);
/// @notice The signers are not in strictly ascending order.
error SignersNotAscending();
/// @notice An account is not a member of the council.
/// @param signer The account.
error NotMember(address signer);
/// @notice The council would have more than 16 members.
error TooManyMembers();
/// @notice The founding members name an account twice.
/// @param member The account.
error DuplicateMember(address member);
/// @notice The threshold is 0, or above the number of members.
/// @param members The number of members.
error InvalidThreshold(uint256 members);

// Registry
/// @notice Groups are numbered from 1.
error ZeroGroup();
/// @notice The node is already admitted, or has another signing key or group.
/// @param node The node.
error NodeKnown(address node);
/// @notice The node was never admitted.
/// @param node The node.
error NodeUnknown(address node);
/// @notice No node was ever admitted to the group.
/// @param group The group.
error GroupUnknown(uint64 group);
/// @notice A pay weight must be from 1 to 10,000 percent.
/// @param weightPercent The refused weight.
error InvalidWeight(uint16 weightPercent);
/// @notice The node was dismissed.
/// @param node The node.
error NotAdmitted(address node);
/// @notice The group's owner has not consented to this node with this signing key, or the consent is used or expired.
/// @param owner The group's owner.
error NoConsent(address owner);
/// @notice The node does not own the group.
/// @param node The node.
error NotOwner(address node);
/// @notice The new owner is not an admitted node of the group.
/// @param node The proposed owner.
error NotInGroup(address node);

// Anchors
/// @notice The epoch is empty, or does not begin with the row after the previous epoch's last.
/// @param expectedFirst The row that it must begin with.
error RowsOutOfOrder(uint64 expectedFirst);

// Tasks
/// @notice The task was never created.
/// @param task The task's number.
error TaskUnknown(uint64 task);
/// @notice A term is out of bounds.
/// @param field The name of the first such term.
error InvalidTerms(string field);
/// @notice The task is paused.
/// @param task The task's number.
error TaskPaused(uint64 task);
/// @notice The task is not paused.
/// @param task The task's number.
error TaskNotPaused(uint64 task);
/// @notice The task has ended, or is already cancelled.
/// @param task The task's number.
error TaskOver(uint64 task);
/// @notice The approval was signed for other terms.
/// @param expected The digest of the task's terms.
error WrongTermsDigest(bytes32 expected);
/// @notice More than 256 nodes would approve the task.
error TooManyApproved();
/// @notice The node does not approve the task.
/// @param node The node.
error NotApproved(address node);
/// @notice The call is not accepted yet.
/// @param notBefore The earliest time at which it is.
error TooEarly(uint64 notBefore);

// Rounds
/// @notice The task already has an open round.
/// @param round The number of that round.
error RoundOpen(uint32 round);
/// @notice The sender is neither the helper nor the account or signing key of an eligible node.
/// @param sender The sender.
error MayNotRequest(address sender);
/// @notice The sender is not the registry's helper.
error OnlyHelper();
/// @notice Too few groups have an eligible node, or would remain if the phase ended early.
/// @param seats The number of seats that the round would have.
/// @param needed The task's `minSeats`.
error NotEnoughSeats(uint256 seats, uint256 needed);
/// @notice Too little gas is left to give the task's gate all that it may use. Raise the gas limit.
error InsufficientGateGas();
/// @notice The task has no open round.
error NoOpenRound();
/// @notice The phase is neither complete nor past its deadline.
error NotDue();
/// @notice Ending the phase early would abort the round.
error WouldAbort();
/// @notice The early end of this phase was announced before.
error AlreadyAnnounced();
/// @notice No early end of this phase is announced.
error NotAnnounced();
/// @notice The sender is neither the node's account nor its signing key.
/// @param node The node.
error OnlyNode(address node);
/// @notice The phase does not wait for a message from this node.
/// @param node The node.
error NotAwaited(address node);
/// @notice A reason must have from 1 to 1,024 bytes.
error InvalidReason();
/// @notice The round was voided before.
error AlreadyVoided();
/// @notice The time for appeals is over.
/// @param since The time at which it ended.
error AppealOver(uint64 since);

// Messages
/// @notice The round is not in the phase that the call requires.
/// @param actual The round's phase.
error WrongPhase(Phase actual);
/// @notice The phase accepts no more messages.
/// @param deadline The last second in which it did.
error DeadlinePassed(uint64 deadline);
/// @notice The message was made for another context.
/// @param expected The round's context.
error WrongContext(bytes16 expected);
/// @notice The node was not drawn for the role that sends this message.
/// @param node The node.
error NotDrawn(address node);
/// @notice The node has already sent this kind of message in this round.
/// @param node The node.
error AlreadySent(address node);
/// @notice A seal, commitment or digest is zero.
error ZeroDigest();
/// @notice The node has no sealed proposal to open.
/// @param node The node.
error NotSealed(address node);
/// @notice The opening does not match the node's seal.
/// @param expected The stored seal.
error WrongSeal(bytes32 expected);
/// @notice The proposed adapter is the round's parent.
error RepeatsParent();
/// @notice The node has no commitment to reveal.
/// @param node The node.
error NotCommitted(address node);
/// @notice The reveal does not match the node's commitment.
/// @param expected The stored commitment.
error WrongCommitment(bytes32 expected);
/// @notice The reveal does not have one score for each opened proposal.
/// @param expected The number of opened proposals.
error WrongScoreCount(uint256 expected);
/// @notice A score lies outside ±8,000,000 micronats.
/// @param score The score.
error ScoreOutOfRange(int32 score);
/// @notice A batch contains a call other than `propose`, `open`, `commit`, `reveal` or `attest`.
/// @param selector The selector of that call.
error NotRelayable(bytes4 selector);
