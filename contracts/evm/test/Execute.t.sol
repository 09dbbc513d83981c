// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/ActionSigning.sol";
import "./helpers/OwnedWallet.sol";

contract ExecuteTest is ActionSigning {
    function testFuzz_AnyoneCanRelayActionOnlyOnce(address sender, bool byAll) public {
        Action memory o = draftPause(byAll ? 3 : 2);
        vm.expectEmit();
        emit ICouncil.ActionExecuted(o.digest, o.target, o.call, o.salt, o.expiry, o.signers, o.signatures);
        vm.expectEmit();
        emit ITasks.TaskPauseChanged(task, true);
        vm.prank(sender);
        execute(o);
        vm.assertTrue(council.isExecuted(o.digest));
        vm.expectRevert(abi.encodeWithSelector(Errors.ActionAlreadyExecuted.selector, o.digest));
        execute(o);
    }

    function test_EachActionKindExecutesWithItsOwnEip712Type() public {
        c.useTreasury("TestToken.sol:TestToken", COLLATERAL);
        task = c.start(4, 4, 4);
        c.playWith(Phase.Training, first(3));
        c.treasury().book(task);
        bytes memory call = abi.encodeCall(ITreasury.waive, (task, 1, node(3)));
        execute(draft(address(c.treasury()), "Waive(uint64 task,uint32 round,address node", call, 2));
        call = abi.encodeCall(IRounds.voidRound, (task, 1));
        execute(draft(address(rounds), "VoidRound(uint64 task,uint32 round", call, 2));
        call = abi.encodeCall(IRegistry.admit, (node(4), OUTSIDER, 5));
        execute(draft(address(registry), "Admit(address node,address signer,uint64 group", call, 2));
        execute(draft(address(registry), "Dismiss(address node", abi.encodeCall(IRegistry.dismiss, (node(4))), 2));
        call = abi.encodeCall(IRegistry.nameHelper, (OUTSIDER));
        execute(draft(address(registry), "NameHelper(address helper", call, 2));
        call = abi.encodeCall(IRegistry.setPayWeight, (1, 200));
        execute(draft(address(registry), "SetPayWeight(uint64 group,uint16 weightPercent", call, 2));
        execute(draftPause(2));
        execute(draft(address(tasks), "Unpause(uint64 task", abi.encodeCall(ITasks.unpause, (task)), 2));
        execute(draft(address(tasks), "Cancel(uint64 task", abi.encodeCall(ITasks.cancel, (task)), 2));
        string memory head = "CreateTask(bytes32 specDigest,bytes32 initialAdapterDigest,uint32 rounds,uint8 proposers,"
            "uint8 voters,uint16 minSeats,uint32 toleranceMicronats,uint32 earlyStoppingRounds,"
            "uint32 minImprovementMicronats,uint32 trainingSeconds,uint32 committingSeconds,"
            "uint32 revealingSeconds,uint32 attestingSeconds,uint32 appealSeconds,uint32 noticeSeconds,"
            "uint32 enrolmentSeconds,uint64 notBefore,address gate";
        execute(draft(address(tasks), head, abi.encodeCall(ITasks.createTask, (c.terms())), 2));
        vm.assertEq(tasks.taskCount(), uint256(3));
    }

    function test_AReasonIsSignedByItsHashAndTakesNoExtraBytes() public {
        bytes4 selector = IRounds.withholdPoints.selector;
        bytes memory signed = abi.encodeWithSelector(selector, task, 1, true, keccak256("idle"));
        string memory head = "WithholdPoints(uint64 task,uint64 group,bool isWithheld,string reason";
        Action memory action = draft(address(rounds), head, signed, 2);

        action.call = abi.encodeCall(IRounds.withholdPoints, (task, 1, true, "other"));
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, action.signers[0]));
        execute(action);
        bytes memory call = abi.encodeCall(IRounds.withholdPoints, (task, 1, true, "idle"));
        action.call = bytes.concat(call, hex"00");
        vm.expectRevert(abi.encodeWithSelector(Errors.UnknownAction.selector, selector));
        execute(action);
        action.call = call;
        execute(action);
    }

    function test_RevertWhen_CallHasUnknownSelectorOrWrongLength() public {
        Action memory action = draftPause(2);
        action.call = bytes.concat(action.call, hex"00");
        vm.expectRevert(abi.encodeWithSelector(Errors.UnknownAction.selector, ITasks.pause.selector));
        execute(action);
        action.call = bytes.concat(IERC20.transfer.selector, new bytes(17 * 32));
        vm.expectRevert(abi.encodeWithSelector(Errors.UnknownAction.selector, IERC20.transfer.selector));
        execute(action);
    }

    function test_RevertWhen_SignaturesAreTooFewOrDuplicated() public {
        Action memory action = draftPause(1);
        vm.expectRevert(abi.encodeWithSelector(Errors.NotEnoughSignatures.selector, 2));
        execute(action);
        action.signers = council.members();
        vm.expectRevert(abi.encodeWithSelector(Errors.NotEnoughSignatures.selector, 2));
        execute(action);
        action = draftPause(2);
        (action.signers[1], action.signatures[1]) = (action.signers[0], action.signatures[0]);
        vm.expectRevert(Errors.SignersNotAscending.selector);
        execute(action);
    }

    function test_RevertWhen_SenderIsMemberButOmitsItsSignature() public {
        Action memory action = draftPause(2);
        action.signatures[1] = "";
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, action.signers[1]));
        vm.prank(action.signers[1]);
        execute(action);
    }

    function testFuzz_RevertWhen_SignerIsNotMember(uint128 key) public {
        Action memory action = draftPause(2);
        uint256 other = uint256(key) + 104;
        (action.signers[0], action.signatures[0]) = (vm.addr(other), sign(other, action.digest));
        vm.expectRevert(abi.encodeWithSelector(Errors.NotMember.selector, action.signers[0]));
        execute(action);
    }

    function test_RevertWhen_ActionFieldOrChainIdIsAltered() public {
        for (uint256 i; i < 6; ++i) {
            Action memory action = draftPause(2);
            if (i == 0) action.target = address(rounds);
            if (i == 1) action.call = abi.encodeCall(ITasks.cancel, (task));
            if (i == 2) action.call = abi.encodeCall(ITasks.pause, (task + 1));
            if (i == 3) action.salt = 0;
            if (i == 4) --action.expiry;
            if (i == 5) vm.chainId(5);
            vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, action.signers[0]));
            execute(action);
        }
    }

    function test_ActionExecutesOnlyWithinThirtyDaysBeforeExpiry() public {
        Action memory action = draftPause(2);
        vm.warp(block.timestamp - 1);
        vm.expectRevert(abi.encodeWithSelector(Errors.ExpiryTooFar.selector, action.expiry));
        execute(action);
        vm.warp(action.expiry + 1);
        vm.expectRevert(abi.encodeWithSelector(Errors.Expired.selector, action.expiry));
        execute(action);
        vm.warp(action.expiry);
        execute(action);
    }

    function test_RevertWhen_TargetRevertsOrHasNoCode() public {
        execute(draftPause(2));
        Action memory action = draftPause(2);
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskPaused.selector, task));
        execute(action);
        action = draft(OUTSIDER, "Pause(uint64 task", action.call, 2);
        vm.expectRevert(abi.encodeWithSelector(Address.AddressEmptyCode.selector, OUTSIDER));
        execute(action);
    }

    function test_ContractMemberCanSignButCannotExhaustRelayerGas() public {
        address wallet = vm.deployCode("OwnedWallet.sol:OwnedWallet", abi.encode(vm.addr(104), 0));
        keyOf[wallet] = 104;
        execute(draftMember(wallet, true, 4, 2));
        execute(draftPause(4));
        vm.etch(wallet, hex"fe");
        Action memory action = draftPause(4);
        uint256 gas = gasleft();
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, wallet));
        execute(action);
        vm.assertLe(gas - gasleft(), 200_000);
    }
}
