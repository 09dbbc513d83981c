"""Flower's SuperNode as a process that ends with the one that started it, and when its work has ended."""

import os
import sys

from flwr.supernode.cli import flower_supernode

from contracts.net.proxies import direct_to_loopback
from tier_global.flower.parent import die_with_parent

if __name__ == "__main__":
    die_with_parent(int(sys.argv.pop(1)))
    os.environ.update(direct_to_loopback())
    flower_supernode()
    # It returns where the hub sent what it did not expect. Its own API would go on for ever, without a hub.
    os._exit(1)
