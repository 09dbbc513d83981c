// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

/// Checks the round of tests/bench/gas.py against gas.json (rewritten by `python -m tests.bench.gas`) and the gas targets.
/// Each call is an isolated transaction: storage is cold, and the base cost and the calldata are counted.
/// forge-config: default.isolate = true
contract GasSnapshotTest is Base {
    mapping(Phase => uint256) private maxGas;
    uint256 private total;

    function test_GasMatchesSnapshotWithoutTreasury() public {
        task = c.start(8, 4, 8);
        _play();
        _check(".proposal", maxGas[Phase.Training], 130_000);
        _check(".commit", maxGas[Phase.Committing], 70_000);
        _check(".reveal4", maxGas[Phase.Revealing], 110_000);
        _check(".attestation", maxGas[Phase.Attesting], 90_000);
        _check(".round8", total, 4_000_000);
    }

    function test_GasMatchesSnapshotWithTreasury() public {
        c.useTreasury("TestToken.sol:TestToken", COLLATERAL);
        task = c.start(8, 4, 8);
        c.fund(FUNDER, 3000 * TOKEN);
        _play();
        c.treasury().book(task);
        _count();
        c.finishTask();
        for (uint64 group = 1; group <= 8; ++group) {
            if (c.points(group - 1) == 0) continue;
            c.treasury().claim(task, group);
            _count();
        }
        _check(".round8_money", total, 5_500_000);
    }

    function _play() private {
        vm.prank(HELPER);
        rounds.requestRound(task);
        _count();
        while (c.isOpen()) {
            Phase phase = c.phase();
            for (uint256 i; i < 8; ++i) {
                if (!c.isAwaited(i)) continue;
                Address.functionCall(address(rounds), c.callOf(i));
                uint256 spent = _count();
                if (spent > maxGas[phase]) maxGas[phase] = spent;
            }
            c.makePhaseDue();
            rounds.advance(task);
            _count();
        }
        assertPhase(Phase.Final);
    }

    function _count() private returns (uint256 spent) {
        spent = vm.lastCallGas().gasTotalUsed;
        total += spent;
    }

    function _check(string memory key, uint256 measured, uint256 target) private view {
        uint256 noted = vm.parseJsonUint(vm.readFile("gas.json"), key);
        vm.assertLe(measured, target);
        vm.assertLe(measured, noted + noted / 100);
        vm.assertLe(noted, measured + measured / 100);
    }
}
