"""Flower's SuperNode as a process that ends with the one that started it, and when its work has ended."""

import os
import ssl
import sys

from flwr.supernode.cli import flower_supernode

from collegium.http.ca_bundle import authorities_file
from collegium.http.proxies import direct_to_loopback
from collegium.system.parent_process import die_with_parent

if __name__ == "__main__":
    die_with_parent(int(sys.argv.pop(1)))
    os.environ.update(direct_to_loopback())
    if not {"--insecure", "--root-certificates"} & set(sys.argv):
        # As every other client here; Flower would take a list of its own.
        authorities = authorities_file() or ssl.get_default_verify_paths().cafile
        sys.argv += ["--root-certificates", authorities] if authorities else []
    flower_supernode()
    # It returns where the hub sent what it did not expect. Its own API would go on for ever, without a hub.
    os._exit(1)
