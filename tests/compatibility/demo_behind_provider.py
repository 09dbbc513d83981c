"""`collegium demo`, with a quirky RPC provider between the chain and all its clients."""

from contextlib import ExitStack
from functools import cache
from unittest import mock

from deploy.consortium.deployed.hub import LocalHub
from deploy.consortium.deployed.services import HubAddresses
from deploy.demo.cli import app
from tests.chain.provider import MANY_QUIRKS, running_provider

_verify_arguments = LocalHub.verify_arguments


def _verify_through_the_hub(hub: LocalHub, task: int) -> list[str]:
    """Fetch the artifacts from the hub: they are in a bucket, not in a local folder."""
    token_file = str(hub.layout.tokens / "auditor")
    return [*_verify_arguments(hub, task), "--artifacts", hub.addresses.hub_url, "--token-file", token_file]


if __name__ == "__main__":
    chain_url = HubAddresses.rpc_url.fget  # type: ignore[attr-defined]
    with ExitStack() as stack:
        start_provider = cache(lambda url: stack.enter_context(running_provider(url, MANY_QUIRKS)))
        behind = property(lambda hub: start_provider(chain_url(hub)).url)
        stack.enter_context(mock.patch.object(HubAddresses, "rpc_url", behind))
        stack.enter_context(mock.patch.object(LocalHub, "verify_arguments", _verify_through_the_hub))
        app()
