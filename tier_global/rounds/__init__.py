"""What node, signer and conductor all know of a round: stages, requests, checks, scores."""
