// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract OpenTest is Base {
    function setUp() public override {
        super.setUp();
        c.playTo(Phase.Training);
    }

    function testFuzz_AnyoneCanOpenSealedProposal(bytes32 adapter, bytes32 report) public {
        vm.assume(adapter != 0 && adapter != INITIAL_ADAPTER);
        Opening memory message = _sealed(adapter, report);
        vm.expectEmit();
        emit IRounds.Opened(task, 1, node(0), adapter, report);
        rounds.open(message);
        vm.assertEq(c.seat(0).adapterDigest, adapter);
    }

    function test_RevertWhen_OpeningDoesNotMatchSealOrNodeHasNoSeal() public {
        Opening memory message = _sealed("adapter", "report");
        message.reportDigest = "another";
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSeal.selector, c.seat(0).seal));
        rounds.open(message);
        message.node = node(1);
        vm.expectRevert(abi.encodeWithSelector(Errors.NotSealed.selector, node(1)));
        rounds.open(message);
    }

    function test_RevertWhen_AdapterDigestIsZero() public {
        Opening memory message = _sealed(0, "report");
        vm.expectRevert(Errors.ZeroDigest.selector);
        rounds.open(message);
    }

    function test_RevertWhen_AdapterEqualsParent() public {
        Opening memory message = _sealed(INITIAL_ADAPTER, "report");
        vm.expectRevert(Errors.RepeatsParent.selector);
        rounds.open(message);
    }

    function test_RevertWhen_NestedSealIsOpenedAfterOuterSeal() public {
        Opening memory inner = c.opening(0);
        rounds.open(_sealed(c.proposal(inner).seal, 0));
        vm.expectRevert(abi.encodeWithSelector(Errors.AlreadySent.selector, node(0)));
        rounds.open(inner);
    }

    function test_RevertWhen_SealWasMadeForEarlierParent() public {
        Opening memory message = c.opening(0);
        bytes32 seal = c.proposal(message).seal;
        c.play();
        c.playTo(Phase.Training);
        (message.round, message.context) = (2, c.context());
        c.sendProposal(Proposal(node(0), task, 2, message.context, seal));
        c.step(only(2) | only(3));
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSeal.selector, seal));
        rounds.open(message);
    }

    function _sealed(bytes32 adapter, bytes32 report) private returns (Opening memory message) {
        message = Opening(node(0), task, 1, c.context(), adapter, report);
        c.sendProposal(c.proposal(message));
        c.step(only(2) | only(3));
    }
}
