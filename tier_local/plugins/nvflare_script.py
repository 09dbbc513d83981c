"""NVFlare's Client API for one round of training, served inside the script's own process.

Replaces `InProcessClientAPI.send`, and the executor that would publish the global model. Tested by
`tests/integration/tier_local/plugins/test_trainers.py`.
"""

import runpy
import sys
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import torch
from nvflare.apis.fl_constant import FLMetaKey
from nvflare.app_common.abstract.fl_model import FLModel, ParamsType
from nvflare.client.api_spec import CLIENT_API_KEY
from nvflare.client.config import ConfigKey, ExchangeFormat, TransferType
from nvflare.client.in_process.api import InProcessClientAPI
from nvflare.fuel.data_event.data_bus import DataBus

from collegium.system.patching import patch
from tier_local.plugins.context import TrainerError, TrainingContext


class _ModelSent(BaseException):
    """Ends the script. Not an `Exception`, which the script might catch."""


class _OneRoundApi(InProcessClientAPI):  # type: ignore[misc] # NVFlare ships no types
    @patch(InProcessClientAPI, "send", "20da91526a3a").override
    def send(self, model: FLModel, clear_cache: bool = True) -> None:
        raise _ModelSent(model)


def run_script(module: str, context: TrainingContext) -> Mapping[str, Any]:
    """Run a module as `__main__` until it calls `flare.send`, and return the parameters that it sends.

    Raises:
        TrainerError: The script ends without sending parameters.
    """
    training = context.task["training"]
    planned_rounds = (training.get("schedule", {}).get("rounds") or 0) * training.get("inner_rounds", 1)
    api = _OneRoundApi(_build_metadata(context))
    api.fl_model = FLModel(
        params={name: torch.tensor(values) for name, values in context.parent.items()},
        current_round=context.round_index,
        total_rounds=max(planned_rounds, context.round_index + 1),
    )
    DataBus().put_data(CLIENT_API_KEY, api)
    sys.argv[1:] = context.args
    # As for any script, the files next to it are importable.
    if (found := find_spec(module)) and found.origin:
        sys.path.insert(0, str(Path(found.origin).parent))
    try:
        runpy.run_module(module, run_name="__main__", alter_sys=True)
    except _ModelSent as sent:
        (model,) = sent.args
    else:
        raise TrainerError("the script ended without calling flare.send")
    if not model.params:
        raise TrainerError("the script called flare.send without params")
    params: Mapping[str, Any] = model.params
    if model.params_type != ParamsType.DIFF:
        return params
    changes = {name: torch.as_tensor(each).cpu() for name, each in params.items()}
    return {**context.parent} | {
        name: change + torch.as_tensor(context.parent.get(name, 0)) for name, change in changes.items()
    }


def _build_metadata(context: TrainingContext) -> dict[str, Any]:
    return {
        FLMetaKey.SITE_NAME: context.site,
        FLMetaKey.JOB_ID: context.task["name"],
        ConfigKey.TASK_NAME: "train",
        ConfigKey.TASK_EXCHANGE: {
            ConfigKey.TRAIN_WITH_EVAL: False,
            ConfigKey.EXCHANGE_FORMAT: ExchangeFormat.PYTORCH,
            ConfigKey.SERVER_EXPECTED_FORMAT: ExchangeFormat.PYTORCH,
            ConfigKey.TRANSFER_TYPE: TransferType.FULL,
            ConfigKey.TRAIN_TASK_NAME: "train",
            ConfigKey.EVAL_TASK_NAME: "validate",
            ConfigKey.SUBMIT_MODEL_TASK_NAME: "submit_model",
        },
    }
