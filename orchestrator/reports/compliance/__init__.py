"""What auditors and data protection officers take away: evidence, and the record of processing."""
