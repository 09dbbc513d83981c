// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

/// Plays one round twice on the deployed contracts, with random ballots and attestations: once with every message, and
/// once through a relayer that drops some. The relayer may abort the round, but must not change its decision.
abstract contract DroppedMessages is Base {
    struct Outcome {
        Phase phase;
        uint256 accepted;
        bytes32 parentDigest;
    }

    int32 private constant TOLERANCE = int32(DEFAULT_TOLERANCE_MICRONATS);

    uint256[] private proposers;
    uint256[] private voters;

    function _draw(uint256 seats, uint8 maxProposers, uint8 maxVoters) internal {
        deploy(COUNCIL);
        c.useTolerance(uint32(TOLERANCE));
        task = c.start(seats, maxProposers, maxVoters);
        c.playTo(Phase.Training);
        for (uint256 i; i < seats; ++i) {
            Participant memory participant = c.seat(i);
            if (participant.proposerRank != 0) proposers.push(i);
            if (participant.voterRank != 0) voters.push(i);
        }
    }

    /// Drops commitments, reveals and attestations.
    function _checkDroppedVotes(uint256 seed) internal returns (Phase complete, Phase censored) {
        Outcome memory all = _play(seed, 0, 0);
        Outcome memory some = _play(seed, 0, _pick([2, 5, 12, 25], seed, "votes dropped"));
        if (some.phase != Phase.Aborted) {
            vm.assertTrue(some.phase == all.phase);
            vm.assertEq(some.parentDigest, all.parentDigest);
        }
        if (some.phase == Phase.Final) vm.assertEq(some.accepted, all.accepted);
        return (all.phase, some.phase);
    }

    /// Drops seals and openings. The voters give the remaining proposals the same scores.
    function _checkDroppedProposals(uint256 seed) internal returns (Phase complete, Phase censored) {
        Outcome memory all = _play(seed, 0, 0);
        Outcome memory some = _play(seed, _pick([5, 10, 15, 25], seed, "proposals dropped"), 0);
        if (some.phase != Phase.Aborted) vm.assertTrue(some.phase == all.phase);
        if (some.phase == Phase.Final) {
            vm.assertEq(some.accepted & ~all.accepted, 0);
            vm.assertLt(2 * _count(all.accepted & ~some.accepted), c.size());
        }
        return (all.phase, some.phase);
    }

    /// Plays the round from Training, dropping each message with the given chance, and then restores the state.
    function _play(uint256 seed, uint256 proposalPercent, uint256 votePercent) private returns (Outcome memory result) {
        uint256 before = vm.snapshotState();
        uint256 sealers = _relayed(proposers, seed, "seal", proposalPercent);
        uint256 openers = sealers & _relayed(proposers, seed, "opening", proposalPercent);
        if (c.step(sealers) == Phase.Opening && c.step(openers) == Phase.Committing) _vote(seed, openers, votePercent);
        if (c.phase() == Phase.Attesting) _attest(seed, _relayed(voters, seed, "attestation", votePercent));
        result = Outcome(c.phase(), c.accepted(), rounds.parentOf(task));
        vm.revertToState(before);
    }

    function _vote(uint256 seed, uint256 openers, uint256 dropPercent) private {
        uint256 committers = _relayed(voters, seed, "commit", dropPercent);
        uint256 revealers = committers & _relayed(voters, seed, "reveal", dropPercent);
        bytes16 context = c.context();
        Reveal[] memory reveals = new Reveal[](voters.length);
        for (uint256 v; v < voters.length; ++v) {
            reveals[v] = Reveal(node(voters[v]), task, 1, context, _scores(seed, voters[v], openers), "salt");
            if (committers & only(voters[v]) != 0) c.sendCommit(c.commit(reveals[v]));
        }
        if (c.step(0) != Phase.Revealing) return;
        for (uint256 v; v < voters.length; ++v) {
            if (revealers & only(voters[v]) != 0) rounds.reveal(reveals[v]);
        }
        c.step(0);
    }

    function _attest(uint256 seed, uint256 attesters) private {
        uint256 goodPercent = _pick([95, 60, 50, 10], seed, "aggregate");
        for (uint256 v; v < voters.length; ++v) {
            if (attesters & only(voters[v]) == 0) continue;
            bytes32 digest = _percent(seed, "digest", v) < 5 ? bytes32("another") : AGGREGATE;
            c.attest(voters[v], digest, _percent(seed, "attested", v) < goodPercent ? int32(0) : -1);
        }
        c.step(0);
    }

    function _scores(uint256 seed, uint256 voter, uint256 openers) private view returns (int32[] memory scores) {
        scores = new int32[](_count(openers));
        uint256 next;
        for (uint256 p; p < proposers.length; ++p) {
            if (openers & only(proposers[p]) != 0) scores[next++] = _score(seed, voter, p);
        }
    }

    /// Most proposals are clearly good or clearly bad, and some divide their judges about evenly.
    function _score(uint256 seed, uint256 voter, uint256 proposal) private pure returns (int32) {
        bool isGood = _percent(seed, "quality", proposal) < _pick([100, 80, 55, 25], seed, "good proposals");
        bool isDivisive = _percent(seed, "divisive", proposal) < 12;
        uint256 passPercent = isDivisive ? 52 : isGood ? 92 : 12;

        uint256 draw = _percent(seed, "score", 256 * proposal + voter);
        if (draw < 4) return UNAVAILABLE_SCORE;
        if (draw < passPercent) return -TOLERANCE + int32(uint32(draw % 8)) * 20_000;
        return draw % 3 == 0 ? -TOLERANCE - 1 : BROKEN_SCORE;
    }

    /// The nodes whose message of one kind is relayed.
    function _relayed(uint256[] memory senders, uint256 seed, bytes32 kind, uint256 dropPercent)
        private
        pure
        returns (uint256 nodes)
    {
        for (uint256 i; i < senders.length; ++i) {
            if (_percent(seed, kind, i) >= dropPercent) nodes |= only(senders[i]);
        }
    }

    function _percent(uint256 seed, bytes32 label, uint256 index) private pure returns (uint256) {
        return uint256(keccak256(abi.encode(seed, label, index))) % 100;
    }

    function _pick(uint8[4] memory options, uint256 seed, bytes32 label) private pure returns (uint256) {
        return options[_percent(seed, label, 0) % 4];
    }

    function _count(uint256 nodes) private pure returns (uint256 count) {
        for (; nodes != 0; nodes /= 2) {
            count += nodes % 2;
        }
    }
}

/// 20 seats, 16 proposers and 17 voters, so that some proposers vote and others do not.
/// forge-config: default.fuzz.runs = 24
/// forge-config: deep.fuzz.runs = 1000
contract DroppedMessagesTest is DroppedMessages {
    function setUp() public override {
        _draw(20, 16, 17);
    }

    function testFuzz_DroppingVotesAbortsRoundOrKeepsOutcome(uint256 seed) public {
        _checkDroppedVotes(seed);
    }

    function testFuzz_DroppingProposalsAbortsRoundOrKeepsOutcomeAndExcludesOnlyAMinority(uint256 seed) public {
        _checkDroppedProposals(seed);
    }

    /// Guards the tests above against passing because every round is aborted.
    function test_RandomRoundsCoverFinalRejectedAndAborted() public {
        bool keptFinal;
        bool keptRejected;
        bool abortedByDropping;
        for (uint256 seed; !(keptFinal && keptRejected && abortedByDropping); ++seed) {
            vm.assertLt(seed, 16);
            (Phase complete, Phase censored) = _checkDroppedVotes(seed);
            if (censored == Phase.Final) keptFinal = true;
            if (censored == Phase.Rejected) keptRejected = true;
            if (censored != complete) abortedByDropping = true;
        }
    }
}

/// The most proposers and voters that the terms allow.
/// forge-config: default.fuzz.runs = 4
/// forge-config: deep.fuzz.runs = 200
contract DroppedMessagesInTheLargestRoundTest is DroppedMessages {
    function setUp() public override {
        _draw(72, 16, 64);
    }

    function testFuzz_DroppingVotesAbortsRoundOrKeepsOutcome(uint256 seed) public {
        _checkDroppedVotes(seed);
    }

    function testFuzz_DroppingProposalsAbortsRoundOrKeepsOutcomeAndExcludesOnlyAMinority(uint256 seed) public {
        _checkDroppedProposals(seed);
    }
}

/// Votes within one of their threshold, and a relayer that drops up to three messages of one side. Random votes and
/// random losses rarely meet there. A threshold that counted the arrived messages would let the other side win.
/// forge-config: default.fuzz.runs = 48
/// forge-config: deep.fuzz.runs = 1000
contract DroppedMessagesNearThresholdsTest is Base {
    function setUp() public override {
        deploy(COUNCIL);
    }

    function testFuzz_DroppingOneSidesRevealsNeverReversesAStanding(uint256 seed) public {
        // The last node's proposal is judged by all before it. Of two judges, one would decide alone.
        uint256 judges = 3 + _random(seed, "size", 7);
        (uint256 supporters, uint256 dropped) = _split(seed, judges);
        task = c.startWithDefaults(judges + 1);
        c.score(~first(supporters), judges, -8e6);
        c.playWith(Phase.Revealing, ~dropped);
        if (c.phase() == Phase.Aborted) return;
        assertPhase(Phase.Final);
        vm.assertEq(c.accepted(), first(2 * supporters >= judges ? judges + 1 : judges));
    }

    function testFuzz_DroppingOneSidesAttestationsNeverReversesTheOutcome(uint256 seed) public {
        (Phase outcome, bool hasHalf) = _attest(seed, -1);
        if (outcome != Phase.Aborted) vm.assertEq(outcome == Phase.Final, hasHalf);
    }

    function testFuzz_DroppingOneSidesAttestationsNeverMakesARoundStagnant(uint256 seed) public {
        (, bool hasHalf) = _attest(seed, 0);
        if (hasHalf) vm.assertEq(tasks.statusOf(task).stagnantRounds, uint256(0));
    }

    function testFuzz_ARoundGoesOnExactlyIfAMinorityOfTheSeatsIsDropped(uint256 seed) public {
        uint256 seats = 3 + _random(seed, "size", 20);
        uint256 dropped = (seats - 1) / 2 + _random(seed, "dropped", 2);
        task = c.startWithDefaults(seats);
        c.playTo(_random(seed, "phase", 2) == 0 ? Phase.Training : Phase.Opening);
        vm.assertEq(c.step(~first(nth(c.proposers(), dropped))) != Phase.Aborted, 2 * dropped < seats);
    }

    function _attest(uint256 seed, int32 objection) private returns (Phase outcome, bool hasHalf) {
        // Two of three would decide alone.
        uint256 voters = 4 + _random(seed, "size", 6);
        (uint256 supporters, uint256 dropped) = _split(seed, voters);
        task = c.startWithDefaults(voters);
        c.playTo(Phase.Attesting);
        c.attestAll(~first(supporters) & ~dropped, AGGREGATE, objection);
        return (c.step(~dropped), 2 * supporters >= voters);
    }

    /// The first nodes are in favour: just enough, or one too few. The first or the last nodes are dropped.
    function _split(uint256 seed, uint256 voters) private pure returns (uint256 supporters, uint256 dropped) {
        supporters = (voters + 1) / 2 - _random(seed, "support", 2);
        uint256 count = 1 + _random(seed, "dropped", voters < 6 ? voters / 2 : 3);
        dropped = _random(seed, "side", 2) == 0 ? first(count) : first(count) << (voters - count);
    }

    function _random(uint256 seed, bytes32 label, uint256 options) private pure returns (uint256) {
        return uint256(keccak256(abi.encode(seed, label))) % options;
    }
}
