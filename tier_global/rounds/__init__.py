"""What node, signer and coordinator all know of a round: stages, requests, checks, scores."""
