// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";
import "./helpers/MisbehavingGate.sol";

/// The largest rounds: 256 seats, 16 proposers, 64 voters, a gate. Every step must stay below the limit of a
/// transaction's gas (EIP-7825); `-vv` shows each.
/// forge-config: default.isolate = true
contract GasTest is Base {
    event log_named_uint(string key, uint256 value);

    /// Group IDs descend as node addresses ascend.
    function setUp() public override {
        deploy(COUNCIL);
        for (uint256 i; i < 256; ++i) {
            c.admit(i, uint64(256 - i));
        }
    }

    function test_RequestByLastSignerWithGasBurningGateFitsGasLimit() public {
        Terms memory terms = c.terms();
        terms.gate = vm.deployCode("MisbehavingGate.sol:MisbehavingGate", abi.encode(1, 32, 200, false));
        task = c.create(terms, ALL);
        _request();
    }

    function test_RoundWithAllNodesRespondingFitsGasLimit() public {
        _draw();
        _scoreDescending();
        for (uint256 i; i < 4; ++i) {
            _step(ALL);
        }
        uint256 dissenter;
        while (!c.isAwaited(dissenter)) ++dissenter;
        c.attest(dissenter, "another", 0);
        _step(ALL);
        assertPhase(Phase.Final);
        vm.assertEq(rounds.resultsOf(task, 1).nodes.length, 17);
        _book();
        vm.prank(COUNCIL);
        rounds.voidRound(task, 1);
        _check("void");
        c.lens().roundOf(task, 1);
        _check("lens");
    }

    function test_RoundWithAllAdaptersBrokenFitsGasLimit() public {
        _draw();
        for (uint256 i; i < 256; ++i) {
            if (c.isAwaited(i)) c.score(ALL, i, BROKEN_SCORE);
        }
        for (uint256 i; i < 4; ++i) {
            _step(ALL);
        }
        assertPhase(Phase.Rejected);
        _book();
    }

    function test_RoundWithMaxFinesFitsGasLimit() public {
        _draw();
        _step(_owing(12));
        _step(_owing(9));
        _step(_owing(33));
        _step(_owing(17));
        vm.assertEq(rounds.resultsOf(task, 1).nodes.length, 54);
        _book();
    }

    function _request() private {
        vm.prank(signer(0));
        rounds.requestRound(task);
        _check("request");
        vm.assertEq(rounds.seatsOf(task, 1).length, 256);
    }

    function _draw() private {
        c.useTreasury("TestToken.sol:TestToken", COLLATERAL);
        Terms memory terms = c.terms();
        (terms.proposers, terms.voters, terms.toleranceMicronats) = (16, 64, 250_000);
        task = c.create(terms, ALL);
        _request();
        _step(0);
    }

    /// All proposals are accepted, with scores that have to be sorted.
    function _scoreDescending() private {
        for (uint256 p; p < 256; ++p) {
            if (!c.isAwaited(p)) continue;
            for (uint256 i; i < 8; ++i) {
                c.score(first(32) << (32 * i), p, -int32(uint32(1 + 100 * p + i)));
            }
        }
    }

    /// The first `count` nodes that the phase is waiting for.
    function _owing(uint256 count) private view returns (uint256) {
        uint256 i;
        for (; count != 0; ++i) {
            if (c.isAwaited(i)) --count;
        }
        return first(i);
    }

    function _step(uint256 nodes) private {
        c.sendMessages(nodes);
        c.makePhaseDue();
        rounds.advance(task);
        _check("advance");
    }

    function _book() private {
        c.treasury().book(task);
        _check("book");
    }

    function _check(string memory step) private {
        uint256 spent = vm.lastCallGas().gasTotalUsed;
        emit log_named_uint(step, spent);
        vm.assertLt(spent, 2 ** 24);
    }
}
