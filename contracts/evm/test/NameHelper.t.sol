// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract NameHelperTest is Base {
    function test_NewHelperCanRequestRoundsAndOldHelperCannot() public {
        vm.expectEmit();
        emit IRegistry.HelperNamed(OUTSIDER);
        vm.prank(COUNCIL);
        registry.nameHelper(OUTSIDER);
        vm.expectRevert(abi.encodeWithSelector(Errors.MayNotRequest.selector, HELPER));
        c.request();
        vm.prank(OUTSIDER);
        rounds.requestRound(task);
    }

    function test_RevertWhen_CallerIsNotCouncil() public {
        vm.expectRevert(Errors.OnlyCouncil.selector);
        vm.prank(HELPER);
        registry.nameHelper(OUTSIDER);
    }
}
