// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Ballot, Rules, Tally, Verdict} from "../src/libraries/Rules.sol";
import {Sorting} from "../src/libraries/Sorting.sol";
import {Seat} from "../src/RoundState.sol";
import {BROKEN_SCORE, Standing, UNAVAILABLE_SCORE} from "../src/Types.sol";
import {bound, vm} from "./helpers/Vm.sol";

/// Properties of the pure rules. The Python suite compares their exact results with a second implementation.
contract RulesTest {
    uint256[] private list;
    address[] private expected;

    function testFuzz_ShuffleMatchesFisherYates(bytes32 seed, uint8 size) public {
        size %= 24;
        uint256[] memory shuffled = Rules.shuffle(seed, size);
        for (uint256 i; i < size; ++i) {
            list.push(i);
        }
        for (uint256 i; i < size; ++i) {
            uint256 j = i + uint256(keccak256(abi.encode(seed, i))) % (size - i);
            vm.assertEq(shuffled[i], list[j]);
            list[j] = list[i];
        }
    }

    function testFuzz_DrawFollowsShuffleOrder(bytes32 seed, uint256 size, uint256 proposerCount, uint256 voterCount)
        public
    {
        size = bound(size, 2, 12);
        (proposerCount, voterCount) = (bound(proposerCount, 2, size), bound(voterCount, 2, size));
        Seat[] memory seats = new Seat[](size);
        for (uint256 i; i < size; ++i) {
            seats[i] = Seat(_node(i), uint64(i + 1));
        }
        (address[] memory proposers, address[] memory voters) = Rules.draw(seed, seats, proposerCount, voterCount);
        list = Rules.shuffle(seed, size);

        for (uint256 i; i < size; ++i) {
            expected.push(_node(list[i]));
        }
        _assertFirstExpected(proposers, proposerCount);

        delete expected;
        for (uint256 i; i < size; ++i) {
            if (!_contains(proposers, _node(list[i]))) expected.push(_node(list[i]));
        }
        for (uint256 i; i < proposerCount; ++i) {
            expected.push(proposers[i]);
        }
        _assertFirstExpected(voters, voterCount);
    }

    function testFuzz_SharesStayWithinTheRoundsPoints(uint16[16] memory weights, uint16 voterWeight) public pure {
        uint256 total = 1;
        for (uint256 p; p < weights.length; ++p) {
            total += weights[p];
        }
        int256 earned;
        for (uint256 p; p < weights.length; ++p) {
            earned += Rules.share(weights[p], total);
        }
        vm.assertTrue(earned <= 1_000_000 && Rules.share(voterWeight, total) <= 1_000_000);
    }

    function testFuzz_OwnScoresDoNotChangeTheVerdict(uint256 seed, uint256 otherSeed) public pure {
        Ballot[] memory ballots = _randomBallots(seed);
        Verdict memory before = _tally(seed, ballots)[0];
        ballots[0] = _randomBallot(otherSeed, 0, _countProposals(seed));
        vm.assertTrue(keccak256(abi.encode(_tally(seed, ballots)[0])) == keccak256(abi.encode(before)));
    }

    function testFuzz_WithholdingABallotMovesEffectsOnlyTowardsZero(uint256 seed, uint8 voter) public pure {
        Ballot[] memory ballots = _randomBallots(seed);
        Verdict[] memory before = _tally(seed, ballots);
        delete ballots[voter % ballots.length].hasRevealed;
        delete ballots[voter % ballots.length].scores;
        Verdict[] memory verdicts = _tally(seed, ballots);
        for (uint256 p; p < verdicts.length; ++p) {
            (int256 complete, int256 censored) = (before[p].effect, verdicts[p].effect);
            vm.assertTrue((0 <= censored && censored <= complete) || (complete <= censored && censored <= 0));
        }
    }

    function testFuzz_AMinorityCannotMoveTheEffect(uint256 seed, int24 truth, uint8 count) public pure {
        int256[] memory values = new int256[](bound(count, 3, 64));
        for (uint256 i; i < values.length; ++i) {
            values[i] = 2 * (i + 1) < values.length ? int256(_random(seed, i) % 16e6) - 8e6 : truth / 2;
        }
        vm.assertEq(Rules.effect(Sorting.ascending(values)), truth / 2);
    }

    function _countProposals(uint256 seed) private pure returns (uint256) {
        return 1 + _random(seed, 0) % 5;
    }

    /// Node i casts ballot i and makes proposal i. There can be more proposals than ballots.
    function _randomBallots(uint256 seed) private pure returns (Ballot[] memory ballots) {
        ballots = new Ballot[](2 + _random(seed, 3) % 6);
        for (uint256 i; i < ballots.length; ++i) {
            ballots[i] = _randomBallot(_random(seed, 4 + i), i, _countProposals(seed));
        }
    }

    function _tally(uint256 seed, Ballot[] memory ballots) private pure returns (Verdict[] memory) {
        address[] memory proposers = new address[](_countProposals(seed));
        for (uint256 p; p < proposers.length; ++p) {
            proposers[p] = _node(p);
        }
        return Rules.tally(proposers, ballots, proposers.length, uint32(_random(seed, 2) % 3) * 1e6).verdicts;
    }

    /// Returns a random ballot, biased towards ties, boundary scores and the two sentinels.
    function _randomBallot(uint256 seed, uint256 voter, uint256 proposals) private pure returns (Ballot memory ballot) {
        ballot.voter = _node(voter);
        ballot.hasRevealed = _random(seed, proposals) % 8 != 0;
        int32[8] memory edges = [BROKEN_SCORE, UNAVAILABLE_SCORE, -8e6, 8e6, -1e6, -1, 0, 1];
        for (uint256 p; ballot.hasRevealed && p < proposals; ++p) {
            uint256 entropy = _random(seed, p);
            ballot.scores[p] = entropy % 11 < 8 ? edges[entropy % 11] : int32(uint32(entropy % 16e6)) - 8e6;
        }
    }

    function _assertFirstExpected(address[] memory actual, uint256 count) private {
        while (expected.length > count) expected.pop();
        vm.assertEq(actual, expected);
    }

    function _contains(address[] memory nodes, address node) private pure returns (bool) {
        for (uint256 i; i < nodes.length; ++i) {
            if (nodes[i] == node) return true;
        }
        return false;
    }

    function _node(uint256 i) private pure returns (address) {
        return address(uint160(i + 1));
    }

    function _random(uint256 seed, uint256 index) private pure returns (uint256) {
        return uint256(keccak256(abi.encode(seed, index)));
    }
}
