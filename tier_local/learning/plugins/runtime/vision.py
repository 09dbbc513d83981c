"""Compatibility of PyPI's torchvision with a CPU build of PyTorch, in a plugin's sandbox.

That wheel's compiled operators need PyTorch's CUDA libraries. Its transforms, data sets and classifiers are
plain Python, but importing it fails if two operators for object detection are undefined. Transformers imports
it too, if a script's requirements merely list it.
"""

from collections.abc import Sequence
from importlib.machinery import PathFinder
from pathlib import Path

import torch


def make_torchvision_importable(search_path: Sequence[str]) -> None:
    """Declare the operators that torchvision cannot load, if it is on a path. Calling one still raises."""
    if hasattr(torch.ops.torchvision, "nms"):
        return
    found = PathFinder.find_spec("torchvision", search_path)
    if not (found and found.origin and (library := Path(found.origin).with_name("_C.so")).exists()):
        return
    try:
        torch.ops.load_library(str(library))  # type: ignore[no-untyped-call]
    except OSError:
        for name in ("nms", "qnms"):
            torch.library.define(f"torchvision::{name}", "(Tensor dets, Tensor scores, float iou) -> Tensor")
