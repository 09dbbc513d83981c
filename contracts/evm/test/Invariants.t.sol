// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

// Five groups; the last node is in the first node's group.
uint256 constant NODES = 6;
uint64 constant GROUPS = 5;

/// Makes random calls, and creates a new task when the last one ends. Reverts are allowed; panics are not.
contract Handler {
    Consortium private immutable c;
    /// What each task's pool has paid out.
    mapping(uint64 task => uint256) public paid;
    /// Fines that were not waived.
    uint256 public burnt;

    constructor(Consortium c_) {
        c = c_;
    }

    /// Plays a few phases in which most nodes respond. Phases only advance, and accept no message twice.
    function play(uint256 entropy) external {
        for (uint256 steps = 1 + entropy % 7; steps != 0; --steps) {
            entropy = uint256(keccak256(abi.encode(entropy)));
            if (c.tasks().statusOf(c.task()).endedAt != 0) _renew(entropy);
            if (!c.isOpen() && !_try(address(c), abi.encodeCall(c.request, ()))) return;
            Phase before = c.phase();
            if (before == Phase.Requested) _chooseScores(entropy);
            if (block.timestamp <= c.deadline()) c.sendMessages(entropy | entropy >> 8 | entropy >> 16);
            if (!c.isAwaited(entropy % NODES)) vm.assertFalse(_try(address(c.rounds()), c.callOf(entropy % NODES)));
            vm.assertTrue(c.step(0) > before);
        }
    }

    function govern(uint256 entropy) external {
        entropy = uint256(keccak256(abi.encode(entropy)));
        (uint64 task, uint256 i, uint256 kind) = (c.task(), (entropy >> 8) % NODES, entropy % 16);
        (address tasks, address registry) = (address(c.tasks()), address(c.registry()));
        if (kind == 0) _try(tasks, abi.encodeCall(ITasks.pause, (task)));
        if (kind == 1) _try(tasks, abi.encodeCall(ITasks.cancel, (task)));
        if (kind == 2) _try(registry, abi.encodeCall(IRegistry.dismiss, (node(i))));
        if (kind > 2) _try(tasks, abi.encodeCall(ITasks.unpause, (task)));
        if (kind > 2) vm.assertFalse(_try(registry, abi.encodeCall(IRegistry.admit, (node(i), COUNCIL, 1))));
        if (kind > 2) _try(address(c), abi.encodeCall(c.admit, (i, uint64(i % GROUPS + 1))));
        if (kind > 11) _try(address(c.rounds()), abi.encodeCall(IRounds.voidRound, (task, uint32(i))));
        uint256 owed = c.treasury().totalOwed();
        _try(address(c.treasury()), abi.encodeCall(ITreasury.waive, (task, c.treasury().roundsBooked(task), node(i))));
        burnt -= c.treasury().totalOwed() - owed;
    }

    function comeOrGo(uint256 entropy) external {
        uint256 i = entropy % NODES;
        _try(address(c), entropy % 5 == 4 ? abi.encodeCall(c.revoke, (i)) : abi.encodeCall(c.join, (i)));
        if (entropy % 7 == 0) _try(address(c), abi.encodeCall(c.deposit, (i)));
    }

    function wait(uint256 entropy) external {
        vm.warp(block.timestamp + (entropy % 23 == 22 ? 31 days : entropy % 7 == 6 ? APPEAL_SECONDS : 20));
        _try(address(c.tasks()), abi.encodeCall(ITasks.expire, (c.task())));
    }

    /// Collects everything that the treasury might owe one node and one funder.
    function collect(uint64 task, uint256 i) external {
        (task, i) = (task % c.task() + 1, i % NODES);
        ITreasury treasury = c.treasury();
        uint256 owed = treasury.totalOwed();
        while (_try(address(treasury), abi.encodeCall(ITreasury.book, (task)))) {}
        burnt += owed - treasury.totalOwed();
        _try(address(treasury), abi.encodeCall(ITreasury.withdraw, (task, node(i))));
        uint256 balance = c.token().balanceOf(address(treasury));
        _try(address(treasury), abi.encodeCall(ITreasury.claim, (task, uint64(i + 1))));
        _try(address(treasury), abi.encodeCall(ITreasury.refund, (task, i % 2 == 0 ? FUNDER : OUTSIDER)));
        paid[task] += balance - c.token().balanceOf(address(treasury));
    }

    function _renew(uint256 entropy) private {
        c.useTolerance(uint32(entropy % 3) * 150_000);
        c.start(0, uint8(2 + entropy % 4), uint8(3 + entropy % 3));
        for (uint256 i; i < NODES; ++i) {
            _try(address(c), abi.encodeCall(c.join, (i)));
        }
        c.fund(FUNDER, 1 + entropy % 1e21);
        c.fund(OUTSIDER, 1 + entropy % 999);
    }

    function _chooseScores(uint256 entropy) private {
        c.useSeed(bytes32(entropy));
        int32[7] memory scores = [BROKEN_SCORE, UNAVAILABLE_SCORE, -300_000, 0, 7, 100_000, 8e6];
        for (uint256 i; i < NODES; ++i) {
            c.score(entropy >> (8 * i) | entropy >> (9 * i + 64), i, scores[(entropy >> (16 * i)) % 7]);
        }
    }

    /// Calls as the council, which can also do everything that any other account can.
    function _try(address target, bytes memory call) private returns (bool) {
        if (target != address(c)) vm.prank(COUNCIL);
        (bool isTaken, bytes memory reason) = target.call(call);
        vm.assertTrue(isTaken || (reason.length >= 4 && bytes4(reason) != bytes4(keccak256("Panic(uint256)"))));
        return isTaken;
    }
}

contract InvariantsTest is Funded {
    Handler private handler;

    function setUp() public override {
        super.setUp();
        c.grow(GROUPS);
        c.admit(5, 1);
        c.join(4);
        c.join(5);
        handler = Handler(vm.deployCode("Invariants.t.sol:Handler", abi.encode(c)));
    }

    function targetContracts() external view returns (address[] memory targets) {
        targets = new address[](1);
        targets[0] = address(handler);
    }

    function invariant_AccountingIsConsistentAndSignersAndGroupsAreUnchanged() public view {
        uint256 owed;
        for (uint64 each = 1; each <= c.task(); ++each) {
            uint256 due = treasury.refundableOf(each, FUNDER) + treasury.refundableOf(each, OUTSIDER);
            for (uint64 i; i < NODES; ++i) {
                owed += treasury.collateralOf(each, node(i));
                due += treasury.claimableOf(each, i + 1);
            }
            vm.assertLe(handler.paid(each) + due, treasury.fundedOf(each));
            owed += treasury.fundedOf(each) - handler.paid(each);
        }
        vm.assertEq(treasury.totalOwed(), owed);
        vm.assertEq(token.balanceOf(address(treasury)), owed + handler.burnt());
        vm.assertEq(token.balanceOf(COUNCIL), 0);
        for (uint256 i; i < NODES; ++i) {
            vm.assertEq(registry.signerOf(node(i)), signer(i));
            vm.assertEq(registry.nodeOf(node(i)).group, i % GROUPS + 1);
        }
        _checkRounds(c.task());
    }

    /// From any state, everyone can withdraw within a limited time without the council. Only held pay remains.
    function afterInvariant() public {
        vm.warp(block.timestamp + 31 days);
        if (tasks.statusOf(c.task()).endedAt == 0) tasks.expire(c.task());
        vm.warp(block.timestamp + APPEAL_SECONDS);
        uint256 heldPay;
        for (uint64 each; each < c.task(); ++each) {
            for (uint256 i; i < NODES; ++i) {
                handler.collect(each, i);
            }
            for (uint64 group = 1; group <= GROUPS; ++group) {
                if (registry.isPayHeld(group)) heldPay += treasury.claimableOf(each + 1, group);
            }
            _checkRounds(each + 1);
        }
        vm.assertLe(treasury.totalOwed() - heldPay, (GROUPS + 2) * c.task());
    }

    function test_HandlerReachesMultipleTasksFinesAndEarnings() public {
        for (uint256 i; i < 24; ++i) {
            handler.play(i);
            handler.govern(i);
        }
        afterInvariant();
        invariant_AccountingIsConsistentAndSignersAndGroupsAreUnchanged();
        vm.assertTrue(c.task() > 1 && handler.burnt() != 0);
        vm.assertTrue(rounds.earnedOf(1) + rounds.earnedOf(2) != 0);
    }

    /// Checks that balances sum the unvoided rounds, no round exceeds `ROUND_POINTS`, and their models form a chain.
    function _checkRounds(uint64 each) private view {
        (uint32 requested, uint32 closed) = rounds.progressOf(each);
        vm.assertLe(requested - closed, tasks.statusOf(each).endedAt == 0 ? 1 : 0);
        int256[GROUPS] memory balances;
        bytes32 parent = INITIAL_ADAPTER;
        uint256 played;
        for (uint32 round = 1; round <= closed; ++round) {
            Header memory header = rounds.headerOf(each, round);
            if (header.phase == Phase.Final && !header.isVoided) {
                vm.assertEq(header.parentDigest, parent);
                parent = header.aggregateDigest;
            }
            if (header.phase != Phase.Aborted) ++played;
            if (header.isVoided) continue;
            uint256 given = _add(balances, rounds.resultsOf(each, round));
            vm.assertLe(given, header.phase == Phase.Aborted ? 0 : ROUND_POINTS);
        }
        vm.assertEq(tasks.statusOf(each).roundsPlayed, played);
        vm.assertEq(rounds.parentOf(each), parent);
        vm.assertLe(played, 3);
        uint256 earned;
        for (uint64 i; i < GROUPS; ++i) {
            vm.assertEq(rounds.pointsOf(each, i + 1), balances[i]);
            if (balances[i] > 0) earned += uint256(balances[i]);
        }
        vm.assertEq(rounds.earnedOf(each), earned);
    }

    function _add(int256[GROUPS] memory balances, Results memory results) private view returns (uint256 given) {
        for (uint256 i; i < results.nodes.length; ++i) {
            balances[registry.nodeOf(results.nodes[i]).group - 1] += results.points[i];
            if (results.points[i] > 0) given += uint32(results.points[i]);
        }
    }
}
