"""Code shared by the experiments: their command line, and readers of public data sets."""
