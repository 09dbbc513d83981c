# Gives a hospital the machine's NVIDIA GPUs through CDI (docs/how-to/gpus.md).
# Install it as compose.override.yaml, next to the copy of network.compose.yaml.

services:
  hospital:
    devices: ["nvidia.com/gpu=${GPU:-all}"]

  # For `hospital doctor`.
  hospital-admin:
    devices: ["nvidia.com/gpu=${GPU:-all}"]
