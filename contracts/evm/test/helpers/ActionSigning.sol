// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Bytes} from "@openzeppelin/contracts/utils/Bytes.sol";

import {ICouncil} from "../../src/interfaces/ICouncil.sol";
import "./Base.sol";

/// The contracts under a real council: two of the keys 101, 102 and 103.
abstract contract ActionSigning is Base {
    struct Action {
        address target;
        bytes call;
        bytes32 salt;
        uint64 expiry;
        address[] signers;
        bytes[] signatures;
        bytes32 digest;
    }

    ICouncil internal council;
    mapping(address member => uint256) internal keyOf;
    uint256 private drafts;

    function setUp() public override {
        address[] memory members = new address[](3);
        for (uint256 i; i < 3; ++i) {
            members[i] = member(101 + i);
        }
        council = ICouncil(vm.deployCode("Council.sol:Council", abi.encode(members, 2)));
        deploy(address(council));
        task = c.start(4, 4, 4);
    }

    function member(uint256 key) internal returns (address account) {
        account = vm.addr(key);
        keyOf[account] = key;
    }

    /// An action with the latest allowed expiry, signed by the first `count` members; `head` begins its type string.
    function draft(address target, string memory head, bytes memory call, uint256 count)
        internal
        returns (Action memory action)
    {
        (action.target, action.call, action.salt) = (target, call, bytes32(++drafts));
        action.expiry = uint64(block.timestamp + 30 days);
        bytes memory fields = bytes.concat(Bytes.slice(call, 4), abi.encode(target, action.salt, action.expiry));
        head = string.concat(head, ",address target,bytes32 salt,uint64 expiry)");
        action.digest = c.typed(address(council), head, fields);
        (action.signers, action.signatures) = (new address[](count), new bytes[](count));
        for (uint256 i; i < count; ++i) {
            action.signers[i] = council.members()[i];
            action.signatures[i] = sign(keyOf[action.signers[i]], action.digest);
        }
    }

    function draftMember(address account, bool isMember, uint8 threshold, uint256 count)
        internal
        returns (Action memory)
    {
        bytes memory call = abi.encodeCall(ICouncil.setMember, (account, isMember, threshold));
        return draft(address(council), "SetMember(address member,bool isMember,uint8 threshold", call, count);
    }

    function draftPause(uint256 count) internal returns (Action memory) {
        return draft(address(tasks), "Pause(uint64 task", abi.encodeCall(ITasks.pause, (task)), count);
    }

    function execute(Action memory action) internal {
        council.execute(action.target, action.call, action.salt, action.expiry, action.signers, action.signatures);
    }
}
