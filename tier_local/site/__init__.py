"""The hospital's side of a job. It does not trust the network's server.

Start with `handlers`, which serves requests, and `permit`, through which records are read and results leave.
"""
