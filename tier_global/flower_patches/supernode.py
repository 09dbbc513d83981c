"""Runs Flower's SuperNode with two changes to its behaviour.

Replaces: the ``flower-supernode`` command, by wrapping ``flwr.supernode.cli.flower_supernode``.

Why: Flower uses its own CA bundle instead of the one that all other clients on the node trust. And when the
hub sends something unexpected, ``flower_supernode`` returns while its runtime API keeps the process alive,
so the supervisor would never restart it.

Tests: ``tests/integration/tier_global/test_flower.py`` (start and restart of the daemon).
"""

import os
import ssl
import sys
from typing import NoReturn

from flwr.supernode.cli import flower_supernode

from collegium.http.ca_bundle import ca_bundle_path


def run_patched_supernode() -> NoReturn:
    """Run Flower's client daemon with the options in ``sys.argv``, and exit with code 1 if it returns.

    Unless the options name root certificates or turn TLS off, adds this machine's CA bundle to ``sys.argv``,
    so that Flower trusts it instead of its own.
    """
    if not {"--insecure", "--root-certificates"} & set(sys.argv):
        ca_file = ca_bundle_path() or ssl.get_default_verify_paths().cafile
        sys.argv += ["--root-certificates", ca_file] if ca_file else []
    flower_supernode()
    os._exit(1)
