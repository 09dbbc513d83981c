// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Fault} from "../Types.sol";
import {IEligibilityGate} from "./IEligibilityGate.sol";
import {IGoverned} from "./IGoverned.sol";
import {IRounds} from "./IRounds.sol";

/// @title ITreasury
/// @notice Holds the money of the tasks that name it as their gate: a pool that pays for points, and the same collateral
/// for every node. A node may take a seat while at least half of its collateral is left.
/// @dev Anyone may call any function except `waive`; the caller never chooses the recipient. Incoming transfers must be
/// exact. Outgoing transfers are not measured, and no payment depends on another. Amounts are in the token's base units.
interface ITreasury is IEligibilityGate, IGoverned {
    /// @notice Emitted when tokens are added to a task's pool.
    /// @param task The task.
    /// @param funder The account that paid, and that is entitled to a refund.
    /// @param amount The amount added.
    event Funded(uint64 indexed task, address indexed funder, uint256 amount);

    /// @notice Emitted when a node's collateral is topped up.
    /// @param task The task.
    /// @param node The node's account.
    /// @param amount The amount added.
    event Deposited(uint64 indexed task, address indexed node, uint256 amount);

    /// @notice Emitted when collateral is returned.
    /// @param task The task.
    /// @param node The node's account, which receives it.
    /// @param amount The amount returned.
    event Withdrawn(uint64 indexed task, address indexed node, uint256 amount);

    /// @notice Emitted for every fault of a booked round, even if the fine is 0.
    /// @param task The task.
    /// @param round The round.
    /// @param node The node at fault.
    /// @param fault The kind of fault.
    /// @param amount The amount taken from its collateral.
    /// @param appealUntil The time from which the fine cannot be waived. It then stays in this contract permanently.
    event Fined(
        uint64 indexed task, uint32 indexed round, address indexed node, Fault fault, uint256 amount, uint64 appealUntil
    );

    /// @notice Emitted after the `Fined` events of a round.
    /// @param task The task.
    /// @param round The round.
    event RoundBooked(uint64 indexed task, uint32 indexed round);

    /// @notice Emitted when the council waives a fine.
    /// @param task The task.
    /// @param round The round of the fault.
    /// @param node The node that was fined.
    /// @param amount The amount restored to its collateral.
    event Waived(uint64 indexed task, uint32 indexed round, address indexed node, uint256 amount);

    /// @notice Emitted when a group is paid for its points.
    /// @param task The task.
    /// @param group The group.
    /// @param payee The recipient.
    /// @param amount The amount paid.
    event Claimed(uint64 indexed task, uint64 indexed group, address payee, uint256 amount);

    /// @notice Emitted when a funder gets back its share of the unearned pool.
    /// @param task The task.
    /// @param funder The recipient.
    /// @param amount The amount paid.
    event Refunded(uint64 indexed task, address indexed funder, uint256 amount);

    /// @notice The task's terms name another gate.
    error WrongTreasury(uint64 task);
    /// @notice The amount is 0.
    error ZeroAmount();
    /// @notice The token transferred a different amount than requested.
    error InexactTransfer(uint256 asked, uint256 moved);
    /// @notice A round has been requested, so the price of a point is fixed.
    error FundingClosed(uint64 task);
    /// @notice The node's collateral is already full.
    error NothingToDeposit(address node);
    /// @notice Every closed round is already booked.
    error NothingToBook(uint64 task);
    /// @notice The node has no fine in that round, or it was already waived.
    error NothingToWaive(address node);
    /// @notice The node still approves a running task.
    error StillApproved(address node);
    /// @notice The node has a seat in the open round.
    error StillSeated(address node);
    /// @notice A closed round has not been booked yet; call `book` first.
    error RoundsNotBooked(uint64 task);
    /// @notice The node has no collateral in this task.
    error NothingToWithdraw(address node);
    /// @notice The group earned nothing, was already paid, or its pay is not due yet.
    error NothingToClaim(uint64 group);
    /// @notice The group's owner or payee is a dismissed node; see `IRegistry.isPayHeld`.
    error PayHeld(uint64 group);
    /// @notice The funder has no unearned share, was already refunded, or its refund is not due yet.
    error NothingToRefund(address funder);

    /// @notice Adds the caller's tokens to a task's pool.
    /// @dev Possible only until the first round is requested, so that every point has the same price.
    /// @param task The task.
    /// @param amount The amount to transfer from the caller.
    function fund(uint64 task, uint256 amount) external;

    /// @notice Tops up a node's collateral to the full amount, with the caller's tokens.
    /// @param task A running task.
    /// @param node A node that approves it.
    /// @return amount The amount transferred from the caller.
    function deposit(uint64 task, address node) external returns (uint256 amount);

    /// @notice Fines the faults of the oldest closed round that is not yet booked.
    /// @dev A fine is 1, 5 or 20 % of the full collateral, and at most what the node has left.
    /// @param task The task.
    function book(uint64 task) external;

    /// @notice Restores a fine, within the appeal window that began when it was booked. Council only.
    /// @param task The task.
    /// @param round The round of the fault.
    /// @param node The node that was fined.
    function waive(uint64 task, uint32 round, address node) external;

    /// @notice Returns a node's collateral to its account.
    /// @dev Requires that the task is over or the node does not approve it, that the node has no seat in the open round,
    /// and that all closed rounds are booked. Dismissal does not block it: the council must not be able to lock it up.
    /// @param task The task.
    /// @param node The node's account.
    /// @return amount The amount returned.
    function withdraw(uint64 task, address node) external returns (uint256 amount);

    /// @notice Pays a group's points to its payee, once, when the appeal window after the task's end has passed.
    /// @dev Reverts with `PayHeld` while the registry holds the group's pay. Held pay never lapses and is not refunded.
    /// @param task The task.
    /// @param group The group.
    /// @return amount The amount paid.
    function claim(uint64 task, uint64 group) external returns (uint256 amount);

    /// @notice Pays a funder its share of the unearned pool, once, from the same time as `claim`.
    /// @param task The task.
    /// @param funder The account that called `fund`.
    /// @return amount The amount paid.
    function refund(uint64 task, address funder) external returns (uint256 amount);

    /// @return The ERC-20 token of all pools and collateral.
    function token() external view returns (address);

    /// @return The rounds contract, which supplies points and faults.
    function rounds() external view returns (IRounds);

    /// @return The full collateral per node and task. It may be 0.
    function collateral() external view returns (uint96);

    /// @param task The task.
    /// @return The total that was ever added to its pool.
    function fundedOf(uint64 task) external view returns (uint256);

    /// @param task The task.
    /// @param node The node's account.
    /// @return The collateral that the node has left.
    function collateralOf(uint64 task, address node) external view returns (uint256);

    /// @param task The task.
    /// @return The number of its rounds that are booked.
    function roundsBooked(uint64 task) external view returns (uint32);

    /// @param task The task.
    /// @param group The group.
    /// @return The pay that is due and not yet claimed, rounded down. Held pay is included.
    function claimableOf(uint64 task, uint64 group) external view returns (uint256);

    /// @param task The task.
    /// @param funder The account that called `fund`.
    /// @return The amount that `refund` would pay now, rounded down.
    function refundableOf(uint64 task, address funder) external view returns (uint256);

    /// @return All collateral plus the unpaid part of all pools. Fines are excluded unless they are waived.
    function totalOwed() external view returns (uint256);
}
