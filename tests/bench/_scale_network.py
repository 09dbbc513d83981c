"""Fake inner tier for ``scale``: reads and writes full-size files but does almost no computation.

Training adds a constant to every value of the parent. The loss is the distance of the last value from 1.
"""

import argparse
import json
import tomllib
from pathlib import Path

import numpy as np

_CHUNK_BYTES = 1 << 22


def main() -> None:
    """Run one job, accepting the command line of ``python -m tier_local``."""
    parser = argparse.ArgumentParser()
    parser.add_argument("job")
    for name in ("--network", "--parent", "--out"):
        parser.add_argument(name, type=Path)
    parser.add_argument("--candidate", action="append", default=[])
    arguments, _ = parser.parse_known_args()
    arguments.out.mkdir(parents=True, exist_ok=True)
    if arguments.job == "train":
        step = np.float32(tomllib.loads(arguments.network.read_text())["network"]["step"])
        with (
            arguments.parent.open("rb") as parent,
            (arguments.out / "adapter.safetensors").open("wb") as trained,
        ):
            trained.write(length := parent.read(8))
            trained.write(parent.read(int.from_bytes(length, "little")))
            while chunk := parent.read(_CHUNK_BYTES):
                trained.write((np.frombuffer(chunk, np.float32) + step).data)
    files = {"parent": arguments.parent} | dict(each.split("=", 1) for each in arguments.candidate)
    losses_nats = {name: abs(1 - float(np.memmap(path, np.float32, "r")[-1])) for name, path in files.items()}
    (arguments.out / "report.json").write_text(json.dumps({"losses_nats": losses_nats}))


if __name__ == "__main__":
    main()
