// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract CommitTest is Base {
    function setUp() public override {
        super.setUp();
        c.playTo(Phase.Committing);
    }

    function testFuzz_CommitmentIsStoredAndCannotBeReplaced(bytes32 commitment) public {
        vm.assume(commitment != 0);
        Commit memory message = Commit(node(0), task, 1, c.context(), commitment);
        bytes memory signature = sign(1, c.commitDigest(message));
        vm.expectEmit();
        emit IRounds.Committed(task, 1, node(0), commitment, signature);
        c.sendCommit(message);
        vm.assertEq(c.seat(0).commitment, commitment);
        message.commitment = "another";
        vm.expectRevert(abi.encodeWithSelector(Errors.AlreadySent.selector, node(0)));
        c.sendCommit(message);
    }

    function test_RevertWhen_CommitmentIsZero() public {
        Commit memory message = Commit(node(0), task, 1, c.context(), 0);
        vm.expectRevert(Errors.ZeroDigest.selector);
        c.sendCommit(message);
    }

    function test_RevertWhen_NodeIsNotDrawnAsVoter() public {
        task = c.start(5, 2, 3);
        c.playTo(Phase.Committing);
        Commit memory message = Commit(node(c.idle()), task, 1, c.context(), "scores");
        vm.expectRevert(abi.encodeWithSelector(Errors.NotDrawn.selector, message.node));
        c.sendCommit(message);
    }
}
