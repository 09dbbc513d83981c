// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract RevealTest is Base {
    function setUp() public override {
        super.setUp();
        c.playTo(Phase.Committing);
    }

    function testFuzz_ScoreIsAcceptedOnlyWithinEightNatsOrAsSentinel(int32 score, uint8 place) public {
        _check(place % 4, score, score <= UNAVAILABLE_SCORE || (score >= -8e6 && score <= 8e6));
    }

    function test_ScoreRangeBoundariesAreEnforced() public {
        _check(0, 8e6, true);
        _check(0, -8e6, true);
        _check(0, 8e6 + 1, false);
        _check(3, -8e6 - 1, false);
        _check(0, UNAVAILABLE_SCORE + 1, false);
    }

    function testFuzz_RevertWhen_ScoreCountDiffersFromProposalCount(uint8 count) public {
        vm.assume(count % 20 != 4);
        Reveal memory message = _committed(new int32[](count % 20));
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongScoreCount.selector, 4));
        rounds.reveal(message);
    }

    /// The scores overwrite the commitment's storage slot, so all-zero scores leave that slot zero.
    function test_AllZeroScoresCountAsRevealedVote() public {
        Reveal memory message = _committed(new int32[](4));
        rounds.reveal(message);
        vm.expectRevert(abi.encodeWithSelector(Errors.AlreadySent.selector, node(0)));
        rounds.reveal(message);
        c.play();
        assertFaults(0, 0, 0);
    }

    function test_RevertWhen_NodeHasNotCommittedOrIsNotDrawn() public {
        c.step(first(3));
        Reveal memory message = c.reveal(3);
        vm.expectRevert(abi.encodeWithSelector(Errors.NotCommitted.selector, node(3)));
        rounds.reveal(message);
        message.node = OUTSIDER;
        vm.expectRevert(abi.encodeWithSelector(Errors.NotDrawn.selector, OUTSIDER));
        rounds.reveal(message);
    }

    function test_RevertWhen_CommitmentWasCopiedFromAnotherVoter() public {
        Reveal memory message = c.reveal(0);
        Commit memory copy = c.commit(message);
        (copy.node, message.node) = (node(1), node(1));
        c.sendCommit(copy);
        c.step(ALL);
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongCommitment.selector, copy.commitment));
        rounds.reveal(message);
    }

    function _check(uint256 place, int32 score, bool isTaken) private {
        uint256 before = vm.snapshotState();
        int32[] memory scores = new int32[](4);
        scores[place] = score;
        Reveal memory message = _committed(scores);
        if (isTaken) {
            vm.expectEmit();
            emit IRounds.Revealed(task, 1, node(0), scores, "salt");
        } else {
            vm.expectRevert(abi.encodeWithSelector(Errors.ScoreOutOfRange.selector, score));
        }
        rounds.reveal(message);
        vm.revertToState(before);
    }

    function _committed(int32[] memory scores) private returns (Reveal memory message) {
        message = Reveal(node(0), task, 1, c.context(), scores, "salt");
        c.sendCommit(c.commit(message));
        c.step(ALL);
    }
}
