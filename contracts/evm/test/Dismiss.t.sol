// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract DismissTest is Base {
    function test_DismissedNodeKeepsSeatInOpenRoundButNotInNext() public {
        c.request();
        vm.expectEmit();
        emit IRegistry.NodeDismissed(node(3));
        vm.prank(COUNCIL);
        registry.dismiss(node(3));
        c.play();
        vm.assertEq(c.points(3), 250_000);
        vm.assertEq(c.nextSeats(), first(3));
    }

    function test_RevertWhen_CallerIsNotCouncil() public {
        vm.expectRevert(Errors.OnlyCouncil.selector);
        vm.prank(HELPER);
        registry.dismiss(node(0));
    }

    function test_RevertWhen_NodeIsUnknownOrAlreadyDismissed() public {
        vm.startPrank(COUNCIL);
        vm.expectRevert(abi.encodeWithSelector(Errors.NodeUnknown.selector, OUTSIDER));
        registry.dismiss(OUTSIDER);
        registry.dismiss(node(0));
        vm.expectRevert(abi.encodeWithSelector(Errors.NotAdmitted.selector, node(0)));
        registry.dismiss(node(0));
    }
}
