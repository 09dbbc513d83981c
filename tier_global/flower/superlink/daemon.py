"""Entry point of the patched SuperLink process, which exits together with its parent.

It listens only on the loopback interface, because anyone who reaches its Control API can start runs. Nodes
connect through the reverse proxy.
"""

import argparse
import ipaddress
import sys

from collegium.common.system.processes import die_with_parent
from tier_global.flower.patches.superlink import run_patched_superlink

_LOOPBACK = "127.0.0.1"


def main() -> None:
    """Run the patched Flower SuperLink until it is stopped.

    Exits with an error if given ``--database`` or a host that is not a loopback address.
    """
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--host", default=_LOOPBACK)
    parser.add_argument("--database")
    arguments, flower_options = parser.parse_known_args()
    if not ipaddress.ip_address(arguments.host).is_loopback:
        sys.exit(f"--host must be a loopback address such as {_LOOPBACK}; nodes connect through the proxy")
    if arguments.database is not None:
        sys.exit("--database is not supported: registrations are stored in files and requests are retried")
    sys.argv[1:] = [*flower_options, "--host", arguments.host]
    run_patched_superlink(authenticates_nodes="--enable-supernode-auth" in flower_options)


if __name__ == "__main__":
    die_with_parent(int(sys.argv.pop(1)))
    main()
