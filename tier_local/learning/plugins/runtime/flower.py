"""The messages of Flower's strategies, for a `ClientApp`. Flower comes from the plugin's environment."""

import time
import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NoReturn

from flwr.app import DEFAULT_TTL, ArrayRecord, ConfigRecord, Context, Message, Metadata, RecordDict
from flwr.clientapp import ClientApp

from tier_local.learning.plugins.context import TrainerError, TrainingContext
from tier_local.learning.plugins.runtime.session import TrainerSession, parse_keywords

_SERVER_ID, _NODE_ID = 1, 2


def serve_client_app(session: TrainerSession, variables: Iterable[object], code_folder: Path) -> NoReturn:
    """Call the `train` function of the `ClientApp` among a module's variables in every inner round."""
    if (app := next((each for each in variables if isinstance(each, ClientApp)), None)) is None:
        raise TrainerError("the script imports Flower, but defines no ClientApp")
    run_config = _read_run_config(code_folder / "pyproject.toml") | parse_keywords(session.receive())
    # The hospital's records are the only partition.
    node = Context(1, _NODE_ID, {"partition-id": 0, "num-partitions": 1}, RecordDict(), run_config)
    while True:
        reply = app(_build_message(session, session.receive(), run_config), node)
        if reply.has_error() or len(reply.content.array_records) != 1:
            raise TrainerError("the ClientApp's train function must reply with exactly one ArrayRecord")
        (arrays,) = reply.content.array_records.values()
        session.send({name: each.numpy() for name, each in arrays.items()})


def _read_run_config(file: Path) -> dict[str, Any]:
    settings = tomllib.loads(file.read_text()) if file.exists() else {}
    return _flatten(settings.get("tool", {}).get("flwr", {}).get("app", {}).get("config", {}))


def _flatten(table: dict[str, Any], prefix: str = "") -> dict[str, Any]:
    flat: dict[str, Any] = {}
    for key, value in table.items():
        flat |= _flatten(value, f"{prefix}{key}.") if isinstance(value, dict) else {prefix + key: value}
    return flat


def _build_message(session: TrainerSession, context: TrainingContext, run_config: dict[str, Any]) -> Message:
    # The app's ServerApp does not run. Those of Flower's templates pass the learning rate on as `lr`.
    learning_rate = run_config.get("learning-rate", max(context.learning_rates))
    config = ConfigRecord({"lr": learning_rate, **run_config, "server-round": context.round_index + 1})
    metadata = Metadata(
        run_id=1,
        message_id=str(context.round_index),
        src_node_id=_SERVER_ID,
        dst_node_id=_NODE_ID,
        reply_to_message_id="",
        group_id=str(context.round_index + 1),
        created_at=time.time(),
        # The site enforces the deadline.
        ttl=1000 * DEFAULT_TTL,
        message_type="train",
    )
    arrays = ArrayRecord.from_torch_state_dict(session.receive_state_dict())
    content = RecordDict({"arrays": arrays, "config": config})
    # Without metadata, Flower would look for the identity of a running ServerApp.
    return Message(content, metadata=metadata)  # type: ignore[call-overload,no-any-return]
