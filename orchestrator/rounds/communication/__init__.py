"""Communication cost: the bytes that each network reports to have transferred in a round."""
