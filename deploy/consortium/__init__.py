"""A whole consortium on this machine, in process or deployed: for `simulate`, the demo and benchmarks."""
