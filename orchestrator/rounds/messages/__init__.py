"""What nodes sign: checked as the chain would, then relayed."""
