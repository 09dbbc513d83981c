"""The NVFlare job of one round inside a network: its server side, site side and messages.

`controller` runs on the network's server. `executor` and `trainer` run at each hospital. `exchange` defines
what they send each other.
"""
