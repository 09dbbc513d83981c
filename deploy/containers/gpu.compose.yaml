# Gives a hospital the machine's NVIDIA GPUs through CDI (docs/how-to/gpus.md).
# Install it as compose.override.yaml, next to the copy of network.compose.yaml.

services:
  hospital: &gpus
    # With several GPUs, NCCL needs more than the default of 64 MB.
    shm_size: 1g
    devices: ["nvidia.com/gpu=${GPU:-all}"]

  # For the doctor.
  hospital-api: *gpus
  hospital-admin: *gpus
