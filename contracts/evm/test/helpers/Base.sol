// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "../../src/Errors.sol" as Errors;
import "./Consortium.sol";

/// Four nodes that approve a task without a treasury. A default round credits each 250 thousand points.
abstract contract Base {
    Consortium internal c;
    IRegistry internal registry;
    ITasks internal tasks;
    IRounds internal rounds;
    uint64 internal task;

    /// Runs the test on a new task with the default terms, once for each size of consortium.
    modifier atEverySize() {
        uint8[6] memory sizes = [2, 3, 4, 8, 16, 32];
        for (uint256 i; i < sizes.length; ++i) {
            uint256 empty = vm.snapshotState();
            task = c.startWithDefaults(sizes[i]);
            _;
            vm.revertToState(empty);
        }
    }

    function setUp() public virtual {
        deploy(COUNCIL);
        task = c.start(4, 4, 4);
    }

    function deploy(address council) internal {
        c = Consortium(vm.deployCode("Consortium.sol:Consortium", abi.encode(council)));
        (registry, tasks, rounds) = (c.registry(), c.tasks(), c.rounds());
    }

    /// The most nodes that are fewer than half, in their luckiest draw: all of them are proposers.
    function largestMinority() internal view returns (uint256) {
        uint256 proposers = c.proposers();
        return proposers & first(nth(proposers, (c.size() - 1) / 2));
    }

    function assertPhase(Phase expected) internal view {
        vm.assertEq(uint256(c.phase()), uint256(expected));
    }

    function assertFaults(uint256 silent, uint256 unrevealed, uint256 broken) internal view {
        vm.assertEq(c.nodesWithFault(Fault.Silent), silent);
        vm.assertEq(c.nodesWithFault(Fault.Unrevealed), unrevealed);
        vm.assertEq(c.nodesWithFault(Fault.Broken), broken);
    }

    function assertStanding(uint256 i, Standing standing, int256 effectMicronats) internal view {
        Participant memory seat = c.seat(i);
        vm.assertEq(uint256(seat.standing), uint256(standing));
        vm.assertEq(seat.effectMicronats, effectMicronats);
    }
}

/// `Base` with a treasury: 100 tokens of collateral each, and a pool of 3,000, so that a thousand points are one token.
abstract contract Funded is Base {
    ITreasury internal treasury;
    IERC20 internal token;

    function setUp() public virtual override {
        deploy(COUNCIL);
        useTreasury("TestToken.sol:TestToken", COLLATERAL);
    }

    function useTreasury(string memory tokenArtifact, uint96 collateral) internal {
        c.useTreasury(tokenArtifact, collateral);
        (treasury, token) = (c.treasury(), c.token());
        task = c.start(4, 4, 4);
        c.fund(FUNDER, 3000 * TOKEN);
    }

    function held(uint256 i) internal view returns (uint256) {
        return treasury.collateralOf(task, node(i));
    }
}
