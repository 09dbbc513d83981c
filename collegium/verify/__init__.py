"""The independent verifier: recomputes a task from an RPC endpoint and an artifact source.

It trusts neither the hub nor its database. It reads the council's governance actions and the nodes' messages
from the chain, and the adapters from the artifact source. It checks all signatures, recomputes every result,
and compares. Each compared value is called a *fact*. Start reading at ``replay``.

The verifier decodes the chain's data itself and does not need web3.
"""

from collegium.verify.checks import verify_task
from collegium.verify.verdict import Verdict, WrongFact

__all__ = ["Verdict", "WrongFact", "verify_task"]
