// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {IERC20} from "@openzeppelin/contracts/token/ERC20/IERC20.sol";
import {SafeERC20} from "@openzeppelin/contracts/token/ERC20/utils/SafeERC20.sol";
import {Math} from "@openzeppelin/contracts/utils/math/Math.sol";
import {ReentrancyGuardTransient} from "@openzeppelin/contracts/utils/ReentrancyGuardTransient.sol";

import "./Errors.sol" as Errors;
import {Governed} from "./Governed.sol";
import {IEligibilityGate} from "./interfaces/IEligibilityGate.sol";
import {IRegistry} from "./interfaces/IRegistry.sol";
import {IRounds} from "./interfaces/IRounds.sol";
import {ITasks} from "./interfaces/ITasks.sol";
import {ITreasury} from "./interfaces/ITreasury.sol";
import {Results} from "./RoundState.sol";
import {Fault, ROUND_POINTS, TaskStatus} from "./Types.sol";

/// @title Treasury
/// @notice Holds the tasks' pools and the nodes' collateral.
/// @dev It reads the other contracts. They depend on it only through `IEligibilityGate`.
contract Treasury is ITreasury, Governed, ReentrancyGuardTransient {
    using SafeERC20 for IERC20;

    /// @dev A fine that has not been waived. `appealUntil` is 0 where there is none.
    struct Fine {
        uint96 amount;
        uint64 appealUntil;
    }

    uint256 private constant BASIS_POINTS = 10_000;
    // Fines, in basis points of the full collateral.
    uint256 private constant SILENT_BPS = 100;
    uint256 private constant UNREVEALED_BPS = 500;
    uint256 private constant BROKEN_BPS = 2000;

    /// @inheritdoc ITreasury
    IRounds public immutable rounds;
    /// @inheritdoc ITreasury
    address public immutable token;
    /// @inheritdoc ITreasury
    uint96 public immutable collateral;
    ITasks private immutable _tasks;

    /// @inheritdoc ITreasury
    uint256 public totalOwed;
    /// @inheritdoc ITreasury
    mapping(uint64 task => uint256) public fundedOf;
    /// @inheritdoc ITreasury
    mapping(uint64 task => mapping(address node => uint256)) public collateralOf;
    /// @inheritdoc ITreasury
    mapping(uint64 task => uint32) public roundsBooked;
    mapping(uint64 task => mapping(address funder => uint256)) private _contributions;
    mapping(uint64 task => mapping(uint64 group => bool)) private _hasClaimed;
    mapping(uint64 task => mapping(uint32 round => mapping(address node => Fine))) private _fines;

    /// @param rounds_ The rounds contract; it also determines the council, the registry and the tasks contract.
    /// @param token_ The ERC-20 token.
    /// @param collateral_ The full collateral per node and task, in the token's base units.
    constructor(IRounds rounds_, address token_, uint96 collateral_) Governed(rounds_.council()) {
        if (token_.code.length == 0) revert Errors.ContractMismatch();
        rounds = rounds_;
        token = token_;
        collateral = collateral_;
        _tasks = rounds_.tasks();
    }

    /// @dev Restricts a function to tasks that name this treasury as their gate.
    modifier onlyOwn(uint64 task) {
        if (_tasks.termsOf(task).gate != address(this)) revert WrongTreasury(task);
        _;
    }

    // ------------------------------------------------------------------------------------------------------------ pool

    /// @inheritdoc ITreasury
    function fund(uint64 task, uint256 amount) external nonReentrant onlyOwn(task) {
        if (amount == 0) revert ZeroAmount();
        if (_isOver(task)) revert Errors.TaskOver(task);
        (uint32 requested,) = rounds.progressOf(task);
        if (requested != 0) revert FundingClosed(task);

        fundedOf[task] += amount;
        _contributions[task][msg.sender] += amount;

        emit Funded(task, msg.sender, amount);

        _pull(amount);
    }

    /// @inheritdoc ITreasury
    function claim(uint64 task, uint64 group) external nonReentrant onlyOwn(task) returns (uint256 amount) {
        amount = claimableOf(task, group);
        if (amount == 0) revert NothingToClaim(group);
        IRegistry registry = rounds.registry();
        if (registry.isPayHeld(group)) revert PayHeld(group);
        address payee = registry.payeeOf(group);

        _hasClaimed[task][group] = true;

        emit Claimed(task, group, payee, amount);

        _pay(payee, amount);
    }

    /// @inheritdoc ITreasury
    function refund(uint64 task, address funder) external nonReentrant onlyOwn(task) returns (uint256 amount) {
        amount = refundableOf(task, funder);
        if (amount == 0) revert NothingToRefund(funder);

        delete _contributions[task][funder];

        emit Refunded(task, funder, amount);

        _pay(funder, amount);
    }

    // ------------------------------------------------------------------------------------------------------ collateral

    /// @inheritdoc ITreasury
    function deposit(uint64 task, address node) external nonReentrant onlyOwn(task) returns (uint256 amount) {
        if (_isOver(task)) revert Errors.TaskOver(task);
        if (!_tasks.isApproved(task, node)) revert Errors.NotApproved(node);
        amount = Math.saturatingSub(collateral, collateralOf[task][node]);
        if (amount == 0) revert NothingToDeposit(node);

        collateralOf[task][node] = collateral;

        emit Deposited(task, node, amount);

        _pull(amount);
    }

    /// @inheritdoc ITreasury
    function book(uint64 task) external nonReentrant onlyOwn(task) {
        (, uint32 closed) = rounds.progressOf(task);
        if (roundsBooked[task] == closed) revert NothingToBook(task);

        uint32 round = ++roundsBooked[task];
        uint64 appealUntil = uint64(block.timestamp) + _tasks.termsOf(task).appealSeconds;
        Results memory results = rounds.resultsOf(task, round);
        for (uint256 i; i < results.nodes.length; ++i) {
            if (results.faults[i] != Fault.None) _fine(task, round, results.nodes[i], results.faults[i], appealUntil);
        }

        emit RoundBooked(task, round);
    }

    /// @inheritdoc ITreasury
    function waive(uint64 task, uint32 round, address node) external onlyCouncil onlyOwn(task) {
        Fine memory fine = _fines[task][round][node];
        if (fine.appealUntil == 0) revert NothingToWaive(node);
        if (block.timestamp >= fine.appealUntil) revert Errors.AppealOver(fine.appealUntil);

        delete _fines[task][round][node];
        collateralOf[task][node] += fine.amount;
        totalOwed += fine.amount;

        emit Waived(task, round, node, fine.amount);
    }

    /// @inheritdoc ITreasury
    function withdraw(uint64 task, address node) external nonReentrant onlyOwn(task) returns (uint256 amount) {
        if (!_isOver(task) && _tasks.isApproved(task, node)) revert StillApproved(node);
        (uint32 requested, uint32 closed) = rounds.progressOf(task);
        if (requested != closed && _isSeated(task, requested, node)) revert StillSeated(node);
        if (roundsBooked[task] != closed) revert RoundsNotBooked(task);
        amount = collateralOf[task][node];
        if (amount == 0) revert NothingToWithdraw(node);

        delete collateralOf[task][node];

        emit Withdrawn(task, node, amount);

        _pay(node, amount);
    }

    // ----------------------------------------------------------------------------------------------------------- views

    /// @inheritdoc IEligibilityGate
    function isEligible(uint64 task, address node) external view returns (bool) {
        return 2 * collateralOf[task][node] >= collateral;
    }

    /// @inheritdoc ITreasury
    function claimableOf(uint64 task, uint64 group) public view returns (uint256) {
        int64 points = rounds.pointsOf(task, group);
        if (points <= 0 || _hasClaimed[task][group] || !_isPayable(task)) return 0;
        return _toTokensDown(task, uint64(points));
    }

    /// @inheritdoc ITreasury
    function refundableOf(uint64 task, address funder) public view returns (uint256) {
        uint256 contribution = _contributions[task][funder];
        if (contribution == 0 || !_isPayable(task)) return 0;
        uint256 unearned = fundedOf[task] - _toTokensDown(task, rounds.earnedOf(task));
        return Math.mulDiv(unearned, contribution, fundedOf[task]);
    }

    // ------------------------------------------------------------------------------------------------ steps and checks

    /// @dev Takes a fine from the node's collateral and records it, so that the council can waive it.
    function _fine(uint64 task, uint32 round, address node, Fault fault, uint64 appealUntil) private {
        uint256 bps = fault == Fault.Silent ? SILENT_BPS : fault == Fault.Unrevealed ? UNREVEALED_BPS : BROKEN_BPS;
        uint256 amount = Math.min(collateralOf[task][node], collateral * bps / BASIS_POINTS);

        collateralOf[task][node] -= amount;
        totalOwed -= amount;
        _fines[task][round][node] = Fine(uint96(amount), appealUntil);

        emit Fined(task, round, node, fault, amount, appealUntil);
    }

    /// @dev Transfers exactly `amount` from the caller; a token that takes a fee is refused.
    function _pull(uint256 amount) private {
        totalOwed += amount;
        uint256 before = IERC20(token).balanceOf(address(this));
        IERC20(token).safeTransferFrom(msg.sender, address(this), amount);
        uint256 moved = IERC20(token).balanceOf(address(this)) - before;
        if (moved != amount) revert InexactTransfer(amount, moved);
    }

    /// @dev The transfer is not measured: a token that starts to take a fee must not lock up anybody's funds.
    function _pay(address to, uint256 amount) private {
        totalOwed -= amount;
        IERC20(token).safeTransfer(to, amount);
    }

    /// @dev Converts points to tokens, rounding down. The whole pool corresponds to `ROUND_POINTS` in every round.
    /// After an early stop only the played rounds count, so that reporting stagnation costs a voter nothing.
    function _toTokensDown(uint64 task, uint256 points) private view returns (uint256) {
        TaskStatus memory status = _tasks.statusOf(task);
        uint256 paidRounds = status.hasStoppedEarly ? status.roundsPlayed : _tasks.termsOf(task).rounds;
        return Math.mulDiv(fundedOf[task], points, paidRounds * ROUND_POINTS);
    }

    function _isOver(uint64 task) private view returns (bool) {
        return _tasks.statusOf(task).endedAt != 0;
    }

    /// @dev Whether the points are final: none can be earned, voided or withheld any more.
    function _isPayable(uint64 task) private view returns (bool) {
        uint64 endedAt = _tasks.statusOf(task).endedAt;
        return endedAt != 0 && block.timestamp >= endedAt + _tasks.termsOf(task).appealSeconds;
    }

    function _isSeated(uint64 task, uint32 round, address node) private view returns (bool) {
        address[] memory seats = rounds.seatsOf(task, round);
        for (uint256 i; i < seats.length; ++i) {
            if (seats[i] == node) return true;
        }
        return false;
    }
}
