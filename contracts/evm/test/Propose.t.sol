// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract ProposeTest is Base {
    function setUp() public override {
        super.setUp();
        c.playTo(Phase.Training);
    }

    function testFuzz_SealIsStoredAndCannotBeReplaced(bytes32 seal) public {
        vm.assume(seal != 0);
        Proposal memory message = Proposal(node(0), task, 1, c.context(), seal);
        bytes memory signature = sign(1, c.digest(message));
        vm.expectEmit();
        emit IRounds.Proposed(task, 1, node(0), seal, signature);
        c.sendProposal(message);
        vm.assertEq(c.seat(0).seal, seal);
        message.seal = "another";
        vm.expectRevert(abi.encodeWithSelector(Errors.AlreadySent.selector, node(0)));
        c.sendProposal(message);
    }

    function test_RevertWhen_SealIsZero() public {
        Proposal memory message = Proposal(node(0), task, 1, c.context(), 0);
        vm.expectRevert(Errors.ZeroDigest.selector);
        c.sendProposal(message);
    }

    function test_RevertWhen_NodeIsNotDrawnAsProposer() public {
        c.start(4, 2, 4);
        c.playTo(Phase.Training);
        Proposal memory message = c.proposal(c.opening(c.idle()));
        vm.expectRevert(abi.encodeWithSelector(Errors.NotDrawn.selector, message.node));
        c.sendProposal(message);
    }
}
