"""The interface of FLock's SDK. The SDK itself would read `/dataset.json` and open a port."""

import io
import json
import sys
from collections.abc import Callable
from types import ModuleType, SimpleNamespace
from typing import Any, NoReturn

import torch

from tier_local.learning.plugins.runtime.session import TrainerSession


def provide_flock_sdk(run: Callable[[Any], object]) -> None:
    """Make `flock_sdk` importable, such that `FlockSDK(model).run()` calls `run` with the model."""
    module = sys.modules["flock_sdk"] = ModuleType("flock_sdk")
    vars(module).update(
        FlockModel=type("FlockModel", (), {}),
        FlockSDK=lambda model, *_, **__: SimpleNamespace(run=lambda: run(model)),
    )


def serve_flock_model(session: TrainerSession, model: Any) -> NoReturn:
    """Give a model the records, and let it train in every inner round."""
    context = session.receive()
    (dataset := context.folder / "dataset.json").write_text(json.dumps(context.records))
    model.init_dataset(str(dataset))
    while True:
        torch.save(session.receive_state_dict(), parent := io.BytesIO())
        trained = io.BytesIO(model.train(parent.getvalue()))
        session.send(torch.load(trained, map_location="cpu", weights_only=True))
