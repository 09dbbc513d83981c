"""What the published experiments share: their command line, and readers of public data sets."""
