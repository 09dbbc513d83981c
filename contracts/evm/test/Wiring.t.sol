// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {ICouncil} from "../src/interfaces/ICouncil.sol";
import "./helpers/Base.sol";

contract WiringTest is Base {
    function testFuzz_RevertWhen_OutsiderCallsAbortOrCountRound(address sender) public {
        vm.assume(sender != address(tasks) && sender != address(rounds));
        vm.startPrank(sender);
        vm.expectRevert(Errors.OnlyTasks.selector);
        rounds.abort(task);
        vm.expectRevert(Errors.OnlyRounds.selector);
        tasks.countRound(task, true, true, false);
        vm.expectRevert(Errors.OnlyRounds.selector);
        tasks.recordVoiding(task);
    }

    function test_RevertWhen_TasksPointsToAnotherRoundsContract() public {
        _refused("Rounds.sol:Rounds", abi.encode(registry, tasks, OUTSIDER), Errors.ContractMismatch.selector);
    }

    function test_RevertWhen_RoundsAndTasksUseDifferentRegistries() public {
        address other = vm.deployCode("Registry.sol:Registry", abi.encode(COUNCIL, HELPER));
        address future = vm.computeCreateAddress(address(this), vm.getNonce(address(this)) + 1);
        address itsTasks = vm.deployCode("Tasks.sol:Tasks", abi.encode(other, future, 1));
        _refused("Rounds.sol:Rounds", abi.encode(registry, itsTasks, OUTSIDER), Errors.ContractMismatch.selector);
    }

    function test_RevertWhen_ConstructorArgumentsAreInvalid() public {
        _refused("Registry.sol:Registry", abi.encode(0, HELPER), Errors.ZeroAddress.selector);
        _refused("Tasks.sol:Tasks", abi.encode(registry, 0, 1), Errors.ZeroAddress.selector);
        _refused("Tasks.sol:Tasks", abi.encode(registry, rounds, 0), Errors.InvalidTerms.selector);
        _refused("Tasks.sol:Tasks", abi.encode(registry, rounds, 7 days + 1), Errors.InvalidTerms.selector);
        _refused("Treasury.sol:Treasury", abi.encode(rounds, OUTSIDER, 0), Errors.ContractMismatch.selector);
        _refused("Council.sol:Council", abi.encode(new address[](1), 1), Errors.ZeroAddress.selector);
    }

    function test_ConstructorsEmitInitialHelperAndCouncilMembers() public {
        address[] memory members = tasks.approvedOf(task);
        vm.expectEmit();
        emit IRegistry.HelperNamed(HELPER);
        this.construct("Registry.sol:Registry", abi.encode(COUNCIL, HELPER));
        vm.expectEmit();
        emit ICouncil.CouncilChanged(members, 3);
        this.construct("Council.sol:Council", abi.encode(members, 3));
    }

    function test_RevertWhen_TaskDoesNotUseThisTreasury() public {
        c.useTreasury("TestToken.sol:TestToken", COLLATERAL);
        ITreasury treasury = c.treasury();
        vm.startPrank(COUNCIL);
        vm.expectRevert(abi.encodeWithSelector(ITreasury.WrongTreasury.selector, task));
        treasury.fund(task, 1);
        vm.expectRevert(abi.encodeWithSelector(ITreasury.WrongTreasury.selector, task));
        treasury.deposit(task, node(0));
        vm.expectRevert(abi.encodeWithSelector(ITreasury.WrongTreasury.selector, task));
        treasury.book(task);
        vm.expectRevert(abi.encodeWithSelector(ITreasury.WrongTreasury.selector, task));
        treasury.waive(task, 1, node(0));
        vm.expectRevert(abi.encodeWithSelector(ITreasury.WrongTreasury.selector, task));
        treasury.withdraw(task, node(0));
        vm.expectRevert(abi.encodeWithSelector(ITreasury.WrongTreasury.selector, task));
        treasury.claim(task, 1);
        vm.expectRevert(abi.encodeWithSelector(ITreasury.WrongTreasury.selector, task));
        treasury.refund(task, FUNDER);
    }

    /// Deploys `artifact` and returns the selector of the constructor's error, or 0 on success.
    function construct(string memory artifact, bytes memory arguments) public returns (bytes4 refusal) {
        bytes memory code = bytes.concat(vm.getCode(artifact), arguments);
        assembly {
            if iszero(create(0, add(code, 32), mload(code))) {
                mstore(0, 0)
                returndatacopy(0, 0, 4)
                refusal := mload(0)
            }
        }
    }

    function _refused(string memory artifact, bytes memory arguments, bytes4 refusal) private {
        vm.assertEq(construct(artifact, arguments), refusal);
    }
}
