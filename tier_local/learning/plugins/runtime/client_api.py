"""NVFlare's Client API, served inside the script's own process.

Replaces `InProcessClientAPI.send`, and the executor that would publish the global model. Tested by
`tests/integration/tier_local/learning/plugins/test_trainers.py`.
"""

from typing import Any

from nvflare.apis.fl_constant import FLMetaKey
from nvflare.app_common.abstract.fl_model import FLModel, ParamsType
from nvflare.client.api_spec import CLIENT_API_KEY
from nvflare.client.config import ConfigKey, ExchangeFormat, TransferType
from nvflare.client.in_process.api import InProcessClientAPI
from nvflare.fuel.data_event.data_bus import DataBus

from collegium.common.system.patching import patch
from tier_local.learning.plugins.context import TrainerError, TrainingContext, find_key_prefix
from tier_local.learning.plugins.runtime.session import TrainerSession, to_array


class _SessionApi(InProcessClientAPI):  # type: ignore[misc] # NVFlare ships no types
    _model: FLModel | None

    def __init__(self, session: TrainerSession) -> None:
        super().__init__(_build_metadata(session.receive()))
        self._session = session

    @property
    def fl_model(self) -> FLModel:
        """The global model, for which `receive` and `is_running` wait."""
        if self._model is None:
            context = self._session.receive()
            self._model = FLModel(
                params=self._session.receive_state_dict(),
                current_round=context.round_index,
                total_rounds=_count_rounds(context),
            )
        return self._model

    @fl_model.setter
    def fl_model(self, model: FLModel | None) -> None:
        self._model = model

    @patch(InProcessClientAPI, "send", "20da91526a3a").override
    def send(self, model: FLModel, clear_cache: bool = True) -> None:
        if self._session.is_idle:
            raise TrainerError("the script called flare.send twice without flare.receive")
        if (params := model.params) is None:
            raise TrainerError("the script called flare.send without params")
        if model.params_type == ParamsType.DIFF:
            parent = self._session.receive().parent
            prefix = find_key_prefix(params, parent)
            changes = {name.removeprefix(prefix): to_array(each) for name, each in params.items()}
            params = {**parent} | {name: each + parent.get(name, 0) for name, each in changes.items()}
        self.clear()
        self._session.send(params)


def provide_client_api(session: TrainerSession) -> None:
    """Make `nvflare.client`, and so its patches for Lightning and Transformers, use a session."""
    DataBus().put_data(CLIENT_API_KEY, _SessionApi(session))


def _count_rounds(context: TrainingContext) -> int:
    """Return the inner rounds that the task plans, or else those up to the end of this round."""
    training = context.task["training"]
    inner_rounds: int = training.get("inner_rounds", 1)
    planned: int = training.get("schedule", {}).get("rounds") or 0
    return max(planned, context.round_index // inner_rounds + 1) * inner_rounds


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
