// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Fault} from "../Types.sol";
import {IGate} from "./IGate.sol";
import {IGoverned} from "./IGoverned.sol";
import {IRounds} from "./IRounds.sol";

/// The money of the tasks whose gate it is: a pool that pays for points, and one equal collateral for each node. A node
/// may sit while half of its collateral is left. Anyone may make any call but `waive`; who is paid is never the caller's
/// choice. Money comes in exactly or not at all. What goes out is not measured, and no payment waits for another.
interface ITreasury is IGate, IGoverned {
    event Funded(uint64 indexed task, address indexed funder, uint256 amount);
    event Deposited(uint64 indexed task, address indexed node, uint256 amount);
    event Withdrawn(uint64 indexed task, address indexed node, uint256 amount);
    /// For every fault, if it costs nothing too. From `appealUntil` on the amount is nobody's, and stays here.
    event Fined(
        uint64 indexed task, uint32 indexed round, address indexed node, Fault fault, uint256 amount, uint64 appealUntil
    );
    /// Follows the round's fines.
    event RoundBooked(uint64 indexed task, uint32 indexed round);
    event Waived(uint64 indexed task, uint32 indexed round, address indexed node, uint256 amount);
    event Claimed(uint64 indexed task, uint64 indexed group, address owner, uint256 amount);
    event Refunded(uint64 indexed task, address indexed funder, uint256 amount);

    /// The task's terms name another gate.
    error NotItsTask(uint64 task);
    error ZeroAmount();
    /// The token moved another amount than it was asked to.
    error InexactTransfer(uint256 asked, uint256 moved);
    /// A round was requested, so the price of a point is fixed.
    error FundingClosed(uint64 task);
    error NothingToDeposit(address node);
    error NothingToBook(uint64 task);
    error NothingToWaive(address node);
    /// The node approves a task that is not over.
    error StillApproved(address node);
    /// The node has a seat in the open round.
    error StillSeated(address node);
    error RoundsNotBooked(uint64 task);
    error NothingToWithdraw(address node);
    error NothingToClaim(uint64 group);
    error NothingToRefund(address funder);

    /// Adds the caller's tokens to the pool, until the first round is requested: so a point has one price.
    function fund(uint64 task, uint256 amount) external;
    /// Fills up, with the caller's tokens, the collateral of a node that approves a running task.
    function deposit(uint64 task, address node) external returns (uint256 amount);
    /// Fines the faults of the next closed round: 1, 5 or 20 % of a full collateral, and at most what is left.
    function book(uint64 task) external;
    /// Gives a fine back, within the appeal window that began at its booking; council only.
    function waive(uint64 task, uint32 round, address node) external;
    /// Pays a collateral to the node's account. The task is over or the node does not approve it, the node has no seat in
    /// the open round, and all closed rounds are booked.
    function withdraw(uint64 task, address node) external returns (uint256 amount);
    /// Pays a group's points to its owner, once, from the appeal window after the task's end on.
    function claim(uint64 task, uint64 group) external returns (uint256 amount);
    /// Pays a funder its part of what nobody earned, once, from the same time on.
    function refund(uint64 task, address funder) external returns (uint256 amount);

    function token() external view returns (address);
    function rounds() external view returns (IRounds);
    /// A full collateral; it may be 0.
    function collateral() external view returns (uint96);
    /// All that was put into the pool.
    function fundedOf(uint64 task) external view returns (uint256);
    /// What is left of the node's collateral.
    function collateralOf(uint64 task, address node) external view returns (uint256);
    function roundsBooked(uint64 task) external view returns (uint32);
    /// What `claim` would pay now, rounded down.
    function claimableOf(uint64 task, uint64 group) external view returns (uint256);
    /// What `refund` would pay now, rounded down.
    function refundableOf(uint64 task, address funder) external view returns (uint256);
    /// All collateral, and what was not paid of the pools. A fine is not in it unless it is waived.
    function totalOwed() external view returns (uint256);
}
