"""Entry point of the SuperNode process, which exits together with its parent."""

import os
import sys
from pathlib import Path

from collegium.common.http.proxies import build_no_proxy_env
from collegium.common.system.processes import die_with_parent
from tier_global.flower.patches.supernode import run_patched_supernode

if __name__ == "__main__":
    die_with_parent(int(sys.argv.pop(1)))
    os.environ.update(build_no_proxy_env())
    run_patched_supernode(Path(sys.argv.pop(1)))
