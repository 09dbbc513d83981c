// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract NameHelperTest is Base {
    function test_TheNewOneRequestsAndTheOldOneDoesNot() public {
        vm.expectEmit();
        emit IRegistry.HelperNamed(STRANGER);
        vm.prank(COUNCIL);
        registry.nameHelper(STRANGER);
        vm.expectRevert(abi.encodeWithSelector(Errors.MayNotRequest.selector, HELPER));
        c.request();
        vm.prank(STRANGER);
        rounds.requestRound(task);
    }

    function test_OnlyTheCouncil() public {
        vm.expectRevert(Errors.OnlyCouncil.selector);
        vm.prank(HELPER);
        registry.nameHelper(STRANGER);
    }
}
