"""Flower's SuperNode as a process that ends with the one that started it, and when its work has ended."""

import os
import ssl
import sys

from flwr.supernode.cli import flower_supernode

from collegium.http.ca_bundle import ca_bundle_path
from collegium.http.proxies import build_no_proxy_env
from collegium.system.parent_process import die_with_parent

if __name__ == "__main__":
    die_with_parent(int(sys.argv.pop(1)))
    os.environ.update(build_no_proxy_env())
    if not {"--insecure", "--root-certificates"} & set(sys.argv):
        # As every other client here; Flower would take a list of its own.
        authorities = ca_bundle_path() or ssl.get_default_verify_paths().cafile
        sys.argv += ["--root-certificates", authorities] if authorities else []
    flower_supernode()
    # It returns where the hub sent what it did not expect. Its own API would go on for ever, without a hub.
    os._exit(1)
