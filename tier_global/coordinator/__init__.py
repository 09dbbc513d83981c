"""The round coordinator, which sends requests to nodes and relays their replies to the hub.

This package does not import Flower.
"""
