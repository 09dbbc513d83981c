"""Generator of ``docs/reference/network-settings.md``: run ``python -m deploy.node.reference``."""

import sys

from collegium.common.system.api_settings import ApiSettings
from collegium.common.system.settings_file import render_reference
from tier_global.node.config import NodeConfig
from tier_local.common.network import Network
from tier_local.nvflare.provisioning.hospital import HospitalSettings
from tier_local.site.workers.settings import SlurmSettings, WorkerSettings


def render_page() -> str:
    """Render the reference of ``node.toml`` and ``hospital.toml`` in Markdown."""
    return f"""\
# The settings of a node and of a hospital

`make generate` generates this page from the code. [`init`](../how-to/deploy-network.md) writes the files.
Relative paths are resolved against the file's folder.

## node.toml

{render_reference(NodeConfig)}
### The `[network]` table

{render_reference(Network)}
## hospital.toml

{render_reference(HospitalSettings)}
### The `[workers]` table

Without this table, a site works in its own process. See [Use several GPUs or Slurm](../how-to/clusters.md).

{render_reference(WorkerSettings)}
### The `[workers.slurm]` table

{render_reference(SlurmSettings)}
## The `api` table

Both files have it. See [Operate by REST](../how-to/operator-api.md).

{render_reference(ApiSettings)}"""


if __name__ == "__main__":
    sys.stdout.write(render_page())
