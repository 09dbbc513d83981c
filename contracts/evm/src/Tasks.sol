// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Math} from "@openzeppelin/contracts/utils/math/Math.sol";
import {EnumerableSet} from "@openzeppelin/contracts/utils/structs/EnumerableSet.sol";

import "./Errors.sol" as Errors;
import {Governed} from "./Governed.sol";
import {IRegistry} from "./interfaces/IRegistry.sol";
import {IRounds} from "./interfaces/IRounds.sol";
import {ITasks} from "./interfaces/ITasks.sol";
import {Sorting} from "./libraries/Sorting.sol";
import {APPROVAL_TYPEHASH, Approval, REVOCATION_TYPEHASH, Revocation} from "./Messages.sol";
import {SignedOnce} from "./SignedOnce.sol";
import {MAX_PROPOSERS, MAX_ROUNDS, MAX_SEATS, MAX_VOTERS, TaskStatus, Terms} from "./Types.sol";

/// @title Tasks
/// @notice Stores each task's terms, approvals and lifecycle.
contract Tasks is ITasks, Governed, SignedOnce {
    using EnumerableSet for EnumerableSet.AddressSet;

    /// @dev `terms.rounds` is 0 for an unknown task.
    struct Task {
        Terms terms;
        TaskStatus status;
        EnumerableSet.AddressSet approved;
    }

    uint256 private constant MAX_TOLERANCE_MICRONATS = 2_000_000;
    uint256 private constant MAX_IMPROVEMENT_MICRONATS = 2_000_000;
    uint256 private constant MAX_PHASE_SECONDS = 7 days;
    uint256 private constant MAX_WINDOW_SECONDS = 30 days;
    uint256 private constant MAX_LEAD_SECONDS = 90 days;
    uint256 private constant MAX_IDLE_SECONDS = 30 days;
    uint256 private constant ABORTS_TO_PAUSE = 4;

    /// @inheritdoc ITasks
    IRegistry public immutable registry;
    /// @inheritdoc ITasks
    address public immutable rounds;
    /// @inheritdoc ITasks
    uint32 public immutable minPhaseSeconds;
    /// @inheritdoc ITasks
    uint64 public taskCount;

    mapping(uint64 task => Task) private _tasks;

    /// @param registry_ The registry of nodes; it also determines the council.
    /// @param futureRounds The address at which the rounds contract will be deployed. Its constructor checks this.
    /// @param minPhaseSeconds_ The minimum length of a phase and of the appeal window.
    constructor(IRegistry registry_, address futureRounds, uint32 minPhaseSeconds_) Governed(registry_.council()) {
        if (futureRounds == address(0)) revert Errors.ZeroAddress();
        _requireWithin(minPhaseSeconds_, 1, MAX_PHASE_SECONDS, "minPhaseSeconds");
        registry = registry_;
        rounds = futureRounds;
        minPhaseSeconds = minPhaseSeconds_;
    }

    // -------------------------------------------------------------------------------------------------- task lifecycle

    /// @inheritdoc ITasks
    function createTask(Terms calldata terms) external onlyCouncil returns (uint64 task) {
        _requireValid(terms);

        task = ++taskCount;
        _tasks[task].terms = terms;
        _tasks[task].status.createdAt = uint64(block.timestamp);

        emit TaskCreated(task, terms.specDigest, terms, uint64(block.timestamp));
    }

    /// @inheritdoc ITasks
    function pause(uint64 task) external onlyCouncil {
        TaskStatus storage status = _running(task);
        if (status.isPaused) revert Errors.TaskPaused(task);

        _setPaused(task, true);

        IRounds(rounds).abort(task);
        if (status.isCancelled) _end(task);
    }

    /// @inheritdoc ITasks
    function unpause(uint64 task) external onlyCouncil {
        TaskStatus storage status = _running(task);
        if (!status.isPaused) revert Errors.TaskNotPaused(task);

        status.abortsInARow = 0;
        _setPaused(task, false);
    }

    /// @inheritdoc ITasks
    function cancel(uint64 task) external onlyCouncil {
        TaskStatus storage status = _running(task);
        if (status.isCancelled) revert Errors.TaskOver(task);

        status.isCancelled = true;

        emit TaskCancelled(task);

        (uint32 requested, uint32 closed) = IRounds(rounds).progressOf(task);
        if (requested == closed) _end(task);
    }

    /// @inheritdoc ITasks
    function expire(uint64 task) external {
        TaskStatus storage status = _running(task);
        Terms storage terms = _tasks[task].terms;
        uint256 idleSince = Math.max(Math.max(status.createdAt, terms.notBefore), status.lastPlayedAt);
        uint256 livesUntil = idleSince + MAX_IDLE_SECONDS + 2 * terms.trainingSeconds + terms.committingSeconds + 2
            * terms.revealingSeconds + terms.attestingSeconds;
        if (block.timestamp <= livesUntil) revert Errors.TooEarly(uint64(livesUntil + 1));

        IRounds(rounds).abort(task);
        _end(task);
    }

    /// @inheritdoc ITasks
    function countRound(uint64 task, bool isPlayed, bool isStagnant, bool mustPause) external {
        if (msg.sender != rounds) revert Errors.OnlyRounds();
        TaskStatus storage status = _tasks[task].status;

        if (isPlayed) {
            ++status.roundsPlayed;
            status.stagnantRounds = isStagnant ? status.stagnantRounds + 1 : 0;
            status.lastPlayedAt = uint64(block.timestamp);
            status.abortsInARow = 0;
        } else {
            ++status.abortsInARow;
        }

        Terms storage terms = _tasks[task].terms;
        if (status.isCancelled || status.roundsPlayed == terms.rounds) {
            _end(task);
        } else if (terms.earlyStoppingRounds != 0 && status.stagnantRounds == terms.earlyStoppingRounds) {
            status.hasStoppedEarly = true;
            emit TaskStoppedEarly(task);
            _end(task);
        } else if (mustPause || status.abortsInARow == ABORTS_TO_PAUSE) {
            _setPaused(task, true);
        }
    }

    /// @inheritdoc ITasks
    function recordVoiding(uint64 task) external {
        if (msg.sender != rounds) revert Errors.OnlyRounds();
        TaskStatus storage status = _tasks[task].status;

        status.stagnantRounds = 0;
        if (status.isCancelled && status.endedAt == 0) _end(task);
    }

    // ------------------------------------------------------------------------------------------------------- approvals

    /// @inheritdoc ITasks
    function approve(Approval calldata approval, bytes calldata signature) external {
        Task storage state = _known(approval.task);
        bytes32 termsDigest = keccak256(abi.encode(termsOf(approval.task)));
        if (approval.termsDigest != termsDigest) revert Errors.WrongTermsDigest(termsDigest);
        address signer = _signerOf(approval.node);
        if (!registry.nodeOf(approval.node).admitted) revert Errors.NotAdmitted(approval.node);
        bytes32 hash = keccak256(abi.encode(APPROVAL_TYPEHASH, approval));
        _use(approval.node, signer, hash, approval.nonce, approval.expiry, signature);

        state.approved.add(approval.node);
        if (state.approved.length() > MAX_SEATS) revert Errors.TooManyApproved();

        emit Approved(approval.task, approval.node, approval.policyDigest, approval.nonce, approval.expiry, signature);
    }

    /// @inheritdoc ITasks
    function revoke(Revocation calldata revocation, bytes calldata signature) external {
        Task storage state = _known(revocation.task);
        bytes32 hash = keccak256(abi.encode(REVOCATION_TYPEHASH, revocation));
        _use(revocation.node, _signerOf(revocation.node), hash, revocation.nonce, revocation.expiry, signature);

        if (!state.approved.remove(revocation.node)) revert Errors.NotApproved(revocation.node);

        emit Revoked(revocation.task, revocation.node, revocation.nonce, revocation.expiry, signature);
    }

    // ----------------------------------------------------------------------------------------------------------- views

    /// @inheritdoc ITasks
    function termsOf(uint64 task) public view returns (Terms memory) {
        return _known(task).terms;
    }

    /// @inheritdoc ITasks
    function statusOf(uint64 task) external view returns (TaskStatus memory) {
        return _known(task).status;
    }

    /// @inheritdoc ITasks
    function approvedOf(uint64 task) external view returns (address[] memory) {
        return Sorting.ascending(_known(task).approved.values());
    }

    /// @inheritdoc ITasks
    function isApproved(uint64 task, address node) external view returns (bool) {
        return _known(task).approved.contains(node);
    }

    // ------------------------------------------------------------------------------------------------ steps and checks

    function _setPaused(uint64 task, bool isPaused) private {
        _tasks[task].status.isPaused = isPaused;

        emit TaskPauseChanged(task, isPaused);
    }

    function _end(uint64 task) private {
        _tasks[task].status.endedAt = uint64(block.timestamp);

        emit TaskEnded(task, uint64(block.timestamp));
    }

    /// @dev Returns the task, or reverts if it does not exist.
    function _known(uint64 task) private view returns (Task storage state) {
        state = _tasks[task];
        if (state.terms.rounds == 0) revert Errors.TaskUnknown(task);
    }

    /// @dev Returns the task's status, or reverts if the task does not exist or has ended.
    function _running(uint64 task) private view returns (TaskStatus storage status) {
        status = _known(task).status;
        if (status.endedAt != 0) revert Errors.TaskOver(task);
    }

    function _signerOf(address node) private view returns (address signer) {
        signer = registry.signerOf(node);
        if (signer == address(0)) revert Errors.NodeUnknown(node);
    }

    /// @dev Reverts with the name of the first field that is out of bounds.
    function _requireValid(Terms calldata terms) private view {
        if (terms.specDigest == 0) revert Errors.InvalidTerms("specDigest");
        if (terms.initialAdapterDigest == 0) revert Errors.InvalidTerms("initialAdapterDigest");
        _requireWithin(terms.rounds, 1, MAX_ROUNDS, "rounds");
        _requireWithin(terms.proposers, 2, MAX_PROPOSERS, "proposers");
        _requireWithin(terms.voters, 3, MAX_VOTERS, "voters");
        _requireWithin(terms.minSeats, 2, MAX_SEATS, "minSeats");
        _requireWithin(terms.toleranceMicronats, 0, MAX_TOLERANCE_MICRONATS, "toleranceMicronats");
        _requireWithin(terms.earlyStoppingRounds, 0, MAX_ROUNDS, "earlyStoppingRounds");
        _requireWithin(terms.minImprovementMicronats, 0, MAX_IMPROVEMENT_MICRONATS, "minImprovementMicronats");
        _requireWithin(terms.trainingSeconds, minPhaseSeconds, MAX_PHASE_SECONDS, "trainingSeconds");
        _requireWithin(terms.committingSeconds, minPhaseSeconds, MAX_PHASE_SECONDS, "committingSeconds");
        _requireWithin(terms.revealingSeconds, minPhaseSeconds, MAX_PHASE_SECONDS, "revealingSeconds");
        _requireWithin(terms.attestingSeconds, minPhaseSeconds, MAX_PHASE_SECONDS, "attestingSeconds");
        _requireWithin(terms.appealSeconds, minPhaseSeconds, MAX_WINDOW_SECONDS, "appealSeconds");
        // Where collateral can be lost, members must have time to leave before newcomers judge them.
        bool hasGate = terms.gate != address(0);
        _requireWithin(terms.noticeSeconds, hasGate ? terms.appealSeconds : 0, MAX_WINDOW_SECONDS, "noticeSeconds");
        _requireWithin(terms.enrolmentSeconds, 0, MAX_WINDOW_SECONDS, "enrolmentSeconds");
        _requireWithin(terms.notBefore, 0, block.timestamp + MAX_LEAD_SECONDS, "notBefore");
        if (hasGate && terms.gate.code.length == 0) revert Errors.InvalidTerms("gate");
    }

    function _requireWithin(uint256 value, uint256 min, uint256 max, string memory field) private pure {
        if (value < min || value > max) revert Errors.InvalidTerms(field);
    }
}
