// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract ExpireTest is Base {
    function test_IdleTimeoutCountsFromTaskCreation() public {
        _expiresAfter(block.timestamp);
    }

    function testFuzz_IdleTimeoutCountsFromNotBefore(uint256 leadSeconds) public {
        Terms memory terms = c.terms();
        terms.notBefore = uint64(block.timestamp + bound(leadSeconds, 0, 90 days));
        task = c.create(terms, 0);
        _expiresAfter(terms.notBefore);
    }

    function test_IdleTimeoutCountsFromLastPlayedRoundIgnoringAborts() public {
        vm.warp(block.timestamp + 9 days);
        c.play();
        uint256 playedAt = block.timestamp;
        c.playWith(Phase.Training, 0);
        _expiresAfter(playedAt);
    }

    function test_ExpireAbortsOpenRoundWithoutFaults() public {
        c.playTo(Phase.Training);
        c.sendMessages(first(3));
        _expiresAfter(block.timestamp);
        assertPhase(Phase.Aborted);
        assertFaults(0, 0, 0);
    }

    function _expiresAfter(uint256 idleSince) private {
        vm.warp(idleSince + 30 days + 1500);
        vm.expectRevert(abi.encodeWithSelector(Errors.TooEarly.selector, block.timestamp + 1));
        tasks.expire(task);
        vm.warp(block.timestamp + 1);
        vm.expectEmit();
        emit ITasks.TaskEnded(task, uint64(block.timestamp));
        tasks.expire(task);
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskOver.selector, task));
        tasks.expire(task);
    }
}
