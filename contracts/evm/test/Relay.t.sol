// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract RelayTest is Base {
    function setUp() public override {
        super.setUp();
        c.playTo(Phase.Training);
    }

    function test_FullRoundCanBeRelayedInFiveBatches() public {
        for (; c.isOpen(); c.step(0)) {
            rounds.relay(_batch());
        }
        vm.assertEq(rounds.earnedOf(task), ROUND_POINTS);
    }

    function test_AlreadySentMessageIsSkipped() public {
        c.sendMessages(only(1));
        _skipsSecond(c.callOf(1), Errors.AlreadySent.selector);
    }

    function test_DuplicateMessageInBatchIsSkipped() public {
        _skipsSecond(c.callOf(0), Errors.AlreadySent.selector);
    }

    function testFuzz_MalformedMessageIsSkipped(bytes32 rest) public {
        _skipsSecond(abi.encodePacked(IRounds.propose.selector, rest), 0);
    }

    function test_UnsignedMessageIsSkippedEvenIfRelayedByItsSigner() public {
        _skipsSecond(c.callOf(1, Phase.Training, ""), Errors.WrongSignature.selector);
    }

    function test_ContractSignerCannotExhaustBatchGas() public {
        vm.etch(OUTSIDER, hex"fe");
        c.rotate(1, OUTSIDER);
        _skipsSecond(c.callOf(1), Errors.WrongSignature.selector);
    }

    function test_RevertWhen_BatchContainsNonRelayableCall() public {
        bytes4[4] memory others = [IRounds.advance.selector, IRounds.requestRound.selector, IRounds.relay.selector, 0];
        bytes[] memory calls = _batch();
        for (uint256 i; i < 4; ++i) {
            calls[3] = abi.encodeWithSelector(others[i], task);
            vm.expectRevert(abi.encodeWithSelector(Errors.NotRelayable.selector, others[i]));
            rounds.relay(calls);
        }
    }

    function _batch() private view returns (bytes[] memory calls) {
        calls = new bytes[](4);
        for (uint256 i; i < 4; ++i) {
            calls[i] = c.callOf(i);
        }
    }

    function _skipsSecond(bytes memory call, bytes4 reason) private {
        bytes[] memory calls = _batch();
        calls[1] = call;
        vm.prank(signer(1));
        vm.expectEmit();
        emit IRounds.RelaySkipped(1, keccak256(call), reason);
        rounds.relay{gas: 500_000}(calls);
        vm.assertFalse(c.isAwaited(0) || c.isAwaited(2) || c.isAwaited(3));
    }
}
