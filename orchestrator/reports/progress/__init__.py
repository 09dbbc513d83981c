"""The progress of open rounds, from the chain and the networks' status reports."""
