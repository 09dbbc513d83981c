// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Ordered.sol";
import "./helpers/OwnedWallet.sol";

contract ExecuteTest is Ordered {
    function testFuzz_AnyoneRelaysAnOrderOnce(address sender, bool byAll) public {
        Order memory o = draftPause(byAll ? 3 : 2);
        vm.expectEmit();
        emit ICouncil.OrderExecuted(o.digest, o.target, o.call, o.salt, o.expiry, o.signers, o.signatures);
        vm.expectEmit();
        emit ITasks.TaskPauseChanged(task, true);
        vm.prank(sender);
        execute(o);
        vm.assertTrue(council.isExecuted(o.digest));
        vm.expectRevert(abi.encodeWithSelector(Errors.OrderUsed.selector, o.digest));
        execute(o);
    }

    function test_EveryKindHasItsOwnType() public {
        c.useMoney("TestToken.sol:TestToken", COLLATERAL);
        task = c.start(4, 4, 4);
        c.playWith(Phase.Training, first(3));
        c.treasury().book(task);
        bytes memory call = abi.encodeCall(ITreasury.waive, (task, 1, node(3)));
        execute(draft(address(c.treasury()), "Waive(uint64 task,uint32 round,address node", call, 2));
        call = abi.encodeCall(IRounds.voidRound, (task, 1));
        execute(draft(address(rounds), "VoidRound(uint64 task,uint32 round", call, 2));
        call = abi.encodeCall(IRegistry.admit, (node(4), STRANGER, 5));
        execute(draft(address(registry), "Admit(address node,address signer,uint64 group", call, 2));
        execute(draft(address(registry), "Dismiss(address node", abi.encodeCall(IRegistry.dismiss, (node(4))), 2));
        call = abi.encodeCall(IRegistry.nameHelper, (STRANGER));
        execute(draft(address(registry), "NameHelper(address helper", call, 2));
        execute(draftPause(2));
        execute(draft(address(tasks), "Unpause(uint64 task", abi.encodeCall(ITasks.unpause, (task)), 2));
        execute(draft(address(tasks), "Cancel(uint64 task", abi.encodeCall(ITasks.cancel, (task)), 2));
        string memory head = "CreateTask(bytes32 specDigest,bytes32 genesisDigest,uint32 rounds,uint8 proposers,"
            "uint8 voters,uint16 minSeats,uint32 toleranceMicronats,uint32 trainingSeconds,uint32 committingSeconds,"
            "uint32 revealingSeconds,uint32 attestingSeconds,uint32 appealSeconds,uint32 noticeSeconds,"
            "uint64 notBefore,address gate";
        execute(draft(address(tasks), head, abi.encodeCall(ITasks.createTask, (c.terms())), 2));
        vm.assertEq(tasks.taskCount(), uint256(3));
    }

    function test_NoOtherCallAndNoOtherLength() public {
        Order memory order = draftPause(2);
        order.call = bytes.concat(order.call, hex"00");
        vm.expectRevert(abi.encodeWithSelector(Errors.UnknownOrder.selector, ITasks.pause.selector));
        execute(order);
        order.call = bytes.concat(IERC20.transfer.selector, new bytes(15 * 32));
        vm.expectRevert(abi.encodeWithSelector(Errors.UnknownOrder.selector, IERC20.transfer.selector));
        execute(order);
    }

    function test_OneMemberIsTooFewAndDoesNotCountTwice() public {
        Order memory order = draftPause(1);
        vm.expectRevert(abi.encodeWithSelector(Errors.NotEnoughSignatures.selector, 2));
        execute(order);
        order.signers = council.members();
        vm.expectRevert(abi.encodeWithSelector(Errors.NotEnoughSignatures.selector, 2));
        execute(order);
        order = draftPause(2);
        (order.signers[1], order.signatures[1]) = (order.signers[0], order.signatures[0]);
        vm.expectRevert(Errors.SignersNotAscending.selector);
        execute(order);
    }

    function test_SendingIsNotSigning() public {
        Order memory order = draftPause(2);
        order.signatures[1] = "";
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, order.signers[1]));
        vm.prank(order.signers[1]);
        execute(order);
    }

    function testFuzz_AStrangersSignatureDoesNotCount(uint128 key) public {
        Order memory order = draftPause(2);
        uint256 other = uint256(key) + 104;
        (order.signers[0], order.signatures[0]) = (vm.addr(other), sign(other, order.digest));
        vm.expectRevert(abi.encodeWithSelector(Errors.NotMember.selector, order.signers[0]));
        execute(order);
    }

    function test_NothingOfItCanBeAltered() public {
        for (uint256 i; i < 6; ++i) {
            Order memory order = draftPause(2);
            if (i == 0) order.target = address(rounds);
            if (i == 1) order.call = abi.encodeCall(ITasks.cancel, (task));
            if (i == 2) order.call = abi.encodeCall(ITasks.pause, (task + 1));
            if (i == 3) order.salt = 0;
            if (i == 4) --order.expiry;
            if (i == 5) vm.chainId(5);
            vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, order.signers[0]));
            execute(order);
        }
    }

    function test_ItLivesThirtyDaysAtMost() public {
        Order memory order = draftPause(2);
        vm.warp(block.timestamp - 1);
        vm.expectRevert(abi.encodeWithSelector(Errors.ExpiryTooFar.selector, order.expiry));
        execute(order);
        vm.warp(order.expiry + 1);
        vm.expectRevert(abi.encodeWithSelector(Errors.Expired.selector, order.expiry));
        execute(order);
        vm.warp(order.expiry);
        execute(order);
    }

    function test_ARefusalIsPassedOn() public {
        execute(draftPause(2));
        Order memory order = draftPause(2);
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskPaused.selector, task));
        execute(order);
        order = draft(STRANGER, "Pause(uint64 task", order.call, 2);
        vm.expectRevert(abi.encodeWithSelector(Address.AddressEmptyCode.selector, STRANGER));
        execute(order);
    }

    function test_AWalletSignsAndCannotBurnTheRelayersGas() public {
        address wallet = vm.deployCode("OwnedWallet.sol:OwnedWallet", abi.encode(vm.addr(104), 0));
        keyOf[wallet] = 104;
        execute(draftMember(wallet, true, 4, 2));
        execute(draftPause(4));
        vm.etch(wallet, hex"fe");
        Order memory order = draftPause(4);
        uint256 gas = gasleft();
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, wallet));
        execute(order);
        vm.assertLe(gas - gasleft(), 200_000);
    }
}
