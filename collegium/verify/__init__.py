"""The validator's tool: an RPC endpoint and an artifact source in, a verdict out.

It trusts neither the orchestrator nor its database. It reads what the council ordered and what nodes said
from the chain, and their adapters from the artifact source. It checks who signed it, recomputes everything
that follows from it, and compares. ``replay`` is the place to begin reading.
"""

from collegium.verify.checks import verify_task
from collegium.verify.verdict import Verdict, WrongFact

__all__ = ["Verdict", "WrongFact", "verify_task"]
