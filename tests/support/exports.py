"""Runs an exported model of a table, with nothing but ONNX Runtime."""

from pathlib import Path
from typing import Any

import numpy as np
import onnxruntime
from numpy.typing import NDArray

from tests.support.kind_data import Rows


def run_onnx(model: Path | bytes, rows: Rows) -> NDArray[Any]:
    """Return the output for rows of raw values, given an export's folder or the contents of its model."""
    session = onnxruntime.InferenceSession(model if isinstance(model, bytes) else model / "model.onnx")
    feed = {
        each.name: np.array([row[each.name] for row in rows], object if "string" in each.type else np.float64)
        for each in session.get_inputs()
    }
    return np.asarray(session.run(None, feed)[0])
