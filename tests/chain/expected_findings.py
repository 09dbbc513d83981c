"""The first wrong fact that the verifier must report for each mutation in ``mutations``.

A field that follows from earlier events is reported under its own name. For the others, the table maps a
pattern of the mutation's label to a pattern of the fact; the first match counts. Where two facts are listed,
the draw decides between them.
"""

import re

_MESSAGE = "(Proposed|Opened|Committed|Revealed|Attested)"
_GROUP = "(ConsentGiven|PayeeChanged|OwnerChanged)"
_HIDDEN = "( dropped|.task)"
_EXPECTED_FINDINGS = {
    r"CouncilChanged\..*": "the founding council",
    "CouncilChanged dropped": "the event that founds the council",
    "CouncilChanged doubled|HelperNamed dropped": "the event that names the first helper",
    "ActionExecuted.(signers|signatures).*": "the valid signatures of the governance action Admit",
    r"ActionExecuted\..*": "the digest of the governance action Admit",
    "ActionExecuted dropped": "the governance action or step that causes the event NodeAdmitted",
    f"({_MESSAGE}|Approved|Revoked|SignerRotated).node": "the admission",
    f"Approved{_HIDDEN}|Deposited.node": "whether a deposit is for a node that approves",
    f"Revoked{_HIDDEN}": "whether collateral that is withdrawn is free",
    "(Approved|Revoked|SignerRotated)(.nonce| doubled)": r"the nonce of the \w+",
    "Approved.*": "the signature of the approval",
    "Revoked.*": "the signature of the revocation",
    "SignerRotated dropped": "the signature of the proposal",
    "SignerRotated.*": "the signature of the rotation",
    f"{_GROUP}.(node|group)|OwnerChanged (dropped|doubled)": "whether a group's message comes from its owner",
    f"{_GROUP}(.nonce| doubled)": r"the nonce of the [\w ]+",
    "ConsentGiven dropped": "whether the group's owner consents to the admission",
    "PayeeChanged dropped": "the event Claimed.payee",
    f"{_GROUP}.*": "the signature of the (group consent|payee change|owner change)",
    "TaskCreated.task": "the event TaskCreated.task",
    "TaskEnded doubled": "whether a task that expires was idle",
    f"RoundRequested{_HIDDEN}": "the request",
    "RoundRequested doubled": "whether the task may open a round",
    f"{_MESSAGE}{_HIDDEN}|PhaseChanged doubled": r"the nodes whose \w+ is missing when the phase ends early",
    f"PhaseEndedEarly{_HIDDEN}": "the nodes whose commit is missing when the phase ends early",
    "PhaseEndedEarly doubled": "the next event",
    f"EarlyEndAnnounced{_HIDDEN}|DeadlineKept(.node| doubled)": "whether the node may keep its deadline",
    "EarlyEndAnnounced doubled": "whether an early end may be announced",
    f"{_MESSAGE} doubled": r"whether the round waits for the \w+",
    f"{_MESSAGE}.round": r"the round of the \w+",
    "Proposed.*": "the signature of the proposal",
    "Opened.*": "the seal of the opened proposal",
    "Committed.*": "the signature of the commit",
    "Revealed.*": "the revealed scores' commitment",
    "Attested.*": "the signature of the attestation",
    f"Funded.funder|Refunded{_HIDDEN}": "Treasury.refundableOf.*",
    "Funded.amount": "Treasury.fundedOf.*|the event (Claimed|Refunded).amount",
    "Funded.*|Claimed doubled": "the event Claimed.amount",
    f"Deposited{_HIDDEN}": "the event RoundRequested.seats",
    r"Deposited doubled|Treasury.collateral\(\)": "the event Deposited.amount",
    f"Fined({_HIDDEN}| doubled)": "the event Fined.node",
    f"Withdrawn{_HIDDEN}": "Treasury.collateralOf.*",
    "Withdrawn(.node| doubled)": "the event Withdrawn.amount",
    f"Claimed{_HIDDEN}": "Treasury.claimableOf.*",
    "Claimed.group": "the event Claimed.payee",
    "Refunded(.funder| doubled)": "the event Refunded.amount",
    "TestToken.balanceOf.*": "whether the treasury holds what it owes",
    "(ActionExecuted|Drawn|Tallied|Settled|RoundBooked|TaskPauseChanged) doubled": "the next event",
    ".* doubled": r"the governance action or step that causes the event \w+",
    f".*{_HIDDEN}": "the next event",
}
HARMLESS = {
    "HelperNamed.helper",
    *("ActionExecuted.signers longer", "ActionExecuted.signatures longer"),
    *("DeadlineKept dropped", "DeadlineKept.task"),
}
"""Undetectable mutations. The first helper is arbitrary and was replaced, extra signatures do no harm, and a
phase that was not ended early is the same whether or not a node prevented that."""


def is_expected_finding(lie: str, fact: str) -> bool:
    """Return whether ``fact`` is the finding expected for the mutation labelled ``lie``."""
    for pattern, expected in _EXPECTED_FINDINGS.items():
        if re.fullmatch(pattern, lie):
            return re.fullmatch(expected, fact) is not None
    return fact.endswith(lie.removesuffix(" longer").removesuffix(" shorter"))
