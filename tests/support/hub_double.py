"""A fake hub that relays the coordinator's REST calls directly to a real chain."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from contracts.digests import sha256_digest
from contracts.protocol.messages import (
    Approval,
    Attestation,
    Commit,
    Opening,
    Proposal,
    Reveal,
    Revocation,
    Rotation,
)
from contracts.protocol.phase import Phase
from orchestrator.chain.ports import (
    Advance,
    Call,
    ContractRevertError,
    RelayApproval,
    RelayAttestation,
    RelayCommit,
    RelayOpening,
    RelayProposal,
    RelayReveal,
    RelayRevocation,
    RelayRotation,
)
from tests.chain.consortium import ChainConsortium
from tests.support.api_examples import A_NODE, A_TASK, build_round_response
from tests.support.lanes import send_call
from tier_global.rounds.chain_view import JsonRpcChainView

TOKEN_TEXT = "coordinator-token"
_GRANT = "a-grant"
_ADVANCE_EVERY_S = 0.2


class HubDouble:
    """Serves one consortium. ``requests`` lists the writes; ``frozen_in`` holds rounds in a phase."""

    def __init__(self, consortium: ChainConsortium) -> None:
        self.consortium = consortium
        self.chain = JsonRpcChainView(consortium.anvil.rpc_url, consortium.deployment)
        self.held: dict[tuple[int, str], Opening] = {}
        """The openings that it submits for the nodes, by task and node."""
        self.requests: list[str] = []
        self.frozen_in: Phase | None = None
        self._tasks: list[int] = []
        self._lock = threading.RLock()
        self._stop = threading.Event()

    @contextmanager
    def alone(self) -> Iterator[None]:
        """Block the hub's transactions, so that the caller's nonces do not collide with them."""
        with self._lock:
            yield

    @contextmanager
    def serving(self) -> Iterator[str]:
        """Run the server and yield its URL."""
        hub = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def handle_one(self) -> None:
                length = int(self.headers.get("Content-Length", 0))
                body = self.rfile.read(length)
                if self.headers.get("Authorization") not in (f"Bearer {TOKEN_TEXT}", f"Bearer {_GRANT}"):
                    status, response = 401, b'{"code": "unauthorized"}'
                else:
                    status, response = hub.handle(self.command, self.path, body)
                self.send_response(status)
                self.send_header("Content-Length", str(len(response)))
                self.end_headers()
                self.wfile.write(b"" if self.command == "HEAD" else response)

            do_GET = do_HEAD = do_PUT = do_POST = handle_one

            def log_message(self, *_: object) -> None:
                """Suppress request logging."""

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threads = [
            threading.Thread(target=server.serve_forever, args=(0.02,)),
            threading.Thread(target=self._advance_when_due),
        ]
        for thread in threads:
            thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            self._stop.set()
            server.shutdown()
            server.server_close()
            for thread in threads:
                thread.join()

    def handle(self, method: str, path: str, body: bytes) -> tuple[int, bytes]:
        """Handle one REST call, and return the status and body."""
        with self._lock:
            if "artifacts" not in path and method != "GET":
                self.requests.append(f"{method} {path}")
            match method, path.strip("/").split("/")[1:]:
                case "GET", ["nodes"]:
                    nodes = [
                        A_NODE | {"node": node, "signer": self.chain.node(node).signer}
                        for node in self.consortium.nodes
                    ]
                    return 200, json.dumps({"items": nodes, "next_cursor": None}).encode()
                case "GET" | "HEAD", ["artifacts", digest]:
                    file = self.consortium.artifacts.path(digest)
                    return (200, file.read_bytes()) if file.exists() else (404, b'{"code": "not_found"}')
                case "PUT", ["artifacts", digest]:
                    if sha256_digest(body) != digest:
                        return 422, b'{"code": "digest_mismatch"}'
                    self.consortium.artifacts.store(body)
                    return 201, b""
                case "GET", ["tasks", task]:
                    view = self.chain.task(int(task))
                    return 200, json.dumps(A_TASK | {"spec_digest": view.terms.spec_digest}).encode()
                case "GET", ["tasks", task, "rounds", number]:
                    key = int(task), int(number)
                    return 200, build_round_response(*key, self.chain.round(*key)).model_dump_json().encode()
                case "PUT", ["tasks", _, "rounds", _, "absences", _]:
                    return 200, b'{"items": []}'
                case "PUT", ["tasks", _, "rounds", _, "aggregate"]:
                    return 204, b""
                case "GET", ["tasks", _, "aggregate-checks"]:
                    return 200, b'{"forged_round": null, "unchecked_rounds": []}'
                case "POST", ["tasks", _, "rounds", _, "grants"]:
                    return 201, json.dumps({"secret": _GRANT}).encode()
                case "POST", ["tasks", _, "rounds", _, kind] | ["tasks" | "nodes", _, kind]:
                    return self._relay(kind, json.loads(body))
        return 404, b'{"code": "not_found"}'

    def _relay(self, kind: str, body: dict[str, Any]) -> tuple[int, bytes]:
        message, signature = body["message"], body.get("signature", "")
        call: Call
        match kind:
            case "approvals":
                call = RelayApproval(Approval.parse(message), signature)
            case "revocations":
                call = RelayRevocation(Revocation.parse(message), signature)
            case "rotations":
                call = RelayRotation(Rotation.parse(message), signature)
            case "proposals":
                call = RelayProposal(
                    Proposal.parse(message), signature, body["adapter_digest"], body["report_digest"]
                )
                self.held[call.message.task, call.message.node] = call.opening
            case "openings":
                call = RelayOpening(Opening.parse(message))
            case "commits":
                call = RelayCommit(Commit.parse(message), signature)
            case "reveals":
                call = RelayReveal(Reveal.parse(message))
            case "attestations":
                call = RelayAttestation(Attestation.parse(message), signature)
            case _:
                return 404, b'{"code": "not_found"}'
        return self._send(call)

    def _send(self, call: Call) -> tuple[int, bytes]:
        try:
            send_call(self.consortium.lane, call)
        except ContractRevertError as refusal:
            return 409, json.dumps({"code": "refused", "detail": refusal.reason}).encode()
        return 202, b'{"intent": 1, "status": "done"}'

    def follow(self, task: int) -> None:
        """Keep advancing this task's round until it is closed."""
        with self._lock:
            self._tasks.append(task)

    def _advance_when_due(self) -> None:
        while not self._stop.wait(_ADVANCE_EVERY_S):
            with self._lock:
                self._tasks = [task for task in self._tasks if self._advance(task)]

    def _advance(self, task: int) -> bool:
        """Advance the task's round if it is due, and return whether it is still open."""
        view = self.chain.round(task, self.chain.task(task).rounds_requested)
        phase = view.phase
        for seal in view.seals if phase is Phase.OPENING else ():
            if opening := self.held.pop((task, seal.node), None):
                send_call(self.consortium.lane, RelayOpening(opening))
        if phase is Phase.REQUESTED:
            self.consortium.anvil.mine(2)
        if not phase.closed and phase is not self.frozen_in and self.consortium.reader.is_due(task):
            send_call(self.consortium.lane, Advance(task))
        return not phase.closed
