"""Client of the SuperLink's Control API, with which the hub starts runs and registers nodes.

Replaces: the commands ``flwr run``, ``flwr list``, ``flwr supernode register`` and ``unregister``. It sends
the same protobuf messages.

Why: each command starts an interpreter, which costs seconds of CPU time.

Tests: ``tests/integration/deploy/hub/test_superlink_client.py``.
"""

import hashlib
from pathlib import Path
from typing import Any

import httpx
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_ssh_public_key
from flwr.cli.build import build_fab_from_disk
from flwr.common.serde import user_config_to_proto
from flwr.proto import control_pb2
from flwr.proto.fab_pb2 import Fab
from flwr.supercore.error import ApiErrorCode, FlowerError
from flwr.supercore.protobuf.constants import PROTOBUF_MEDIA_TYPE
from google.protobuf.message import DecodeError  # type: ignore[import-untyped]

from collegium.common.system.patching import stands_in_for
from contracts.sanitize import sanitize_excerpt
from tier_global.errors import TierGlobalError


class ControlError(TierGlobalError):
    """A call to the SuperLink's Control API failed."""


class ControlClient:
    """Calls a SuperLink's Control API. Every method may raise ``ControlError``.

    Args:
        http: A client whose base URL is the SuperLink's.
    """

    def __init__(self, http: httpx.Client) -> None:
        self._http = http

    @stands_in_for("flwr.cli.run.run", "d881ecc7dc60")
    def start_run(self, app_folder: Path, **run_config: int) -> int:
        """Build the Flower app in ``app_folder``, start a run of it, and return the run's ID."""
        bundle = build_fab_from_disk(app_folder)
        request = control_pb2.StartRunRequest(
            fab=Fab(hash_str=hashlib.sha256(bundle).hexdigest(), content=bundle),
            override_config=user_config_to_proto({**run_config}),
        )
        response = self._call("start-run", request, control_pb2.StartRunResponse)
        if not response.HasField("run_id"):
            raise ControlError("the SuperLink did not start the run; see its log")
        return int(response.run_id)

    @stands_in_for("flwr.cli.ls", "6af676cc1e9d")
    def fetch_run_status(self, run_id: int) -> str | None:
        """Return a Flower run's status, or its outcome if it has finished; None if the run is unknown."""
        request = control_pb2.ListRunsRequest(run_id=run_id)
        response = self._call(
            "list-runs", request, control_pb2.ListRunsResponse, ApiErrorCode.RUN_ID_NOT_FOUND
        )
        if response is None:
            return None
        status = response.run_dict[run_id].status
        return str(status.sub_status or status.status)

    @stands_in_for("flwr.cli.supernode.register", "a4fc477222cf")
    def register_node(self, name: str, public_key: str) -> bool:
        """Register a SuperNode's OpenSSH public key under a name; return False if the key is in use."""
        try:
            key = load_ssh_public_key(public_key.encode())
        except (ValueError, UnsupportedAlgorithm, NotImplementedError) as error:
            raise ControlError(f"the key is not a usable OpenSSH public key: {error}") from error
        request = control_pb2.RegisterNodeRequest(
            public_key=key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo), name=name
        )
        in_use = ApiErrorCode.PUBLIC_KEY_ALREADY_IN_USE
        return self._call("register-node", request, control_pb2.RegisterNodeResponse, in_use) is not None

    @stands_in_for("flwr.cli.supernode.unregister", "8ac462c672e1")
    def unregister_node(self, node_id: int) -> None:
        """Remove the registration of the SuperNode with this Flower node ID."""
        request = control_pb2.UnregisterNodeRequest(node_id=node_id)
        self._call("unregister-node", request, control_pb2.UnregisterNodeResponse)

    def _call(self, method: str, request: Any, response_type: Any, expected_error: int | None = None) -> Any:
        """Return the parsed response, or None if the SuperLink responds with ``expected_error``."""
        try:
            response = self._http.post(
                f"/v1/control/{method}",
                content=request.SerializeToString(),
                headers={"Content-Type": PROTOBUF_MEDIA_TYPE, "Accept": PROTOBUF_MEDIA_TYPE},
            )
            if response.is_success:
                return response_type.FromString(response.content)
        except (httpx.HTTPError, DecodeError) as error:
            raise ControlError(f"the SuperLink's {method} call failed: {error}") from error
        refusal = FlowerError.from_json(response.text)
        if refusal is not None and refusal.code == expected_error:
            return None
        raise ControlError(
            f"the SuperLink refused {method} with status {response.status_code}: "
            + sanitize_excerpt(response.text)
        )
