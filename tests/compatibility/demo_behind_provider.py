"""The demo as a program, with a provider between the chain and everybody who asks it."""

import sys
from contextlib import ExitStack
from functools import cache
from unittest import mock

from deploy.demo.cli import main
from deploy.demo.run import DemoRun
from deploy.demo.services import HubAddresses
from tests.chain.provider import AWKWARD, running_provider

_verify_command = DemoRun._verify_command


def _verify_by_the_hub(job: DemoRun, task: int) -> list[str]:
    """With a bucket, no folder of this machine has the artifacts."""
    token_file = str(job._layout.tokens / "auditor")
    store = ("--artifacts", job.addresses.hub_url, "--token-file", token_file)
    return [*_verify_command(job, task), *store]


if __name__ == "__main__":
    chain_url = HubAddresses.rpc_url.fget  # type: ignore[attr-defined]
    with ExitStack() as stack:
        provider_of = cache(lambda url: stack.enter_context(running_provider(url, AWKWARD)))
        behind = property(lambda hub: provider_of(chain_url(hub)).url)
        stack.enter_context(mock.patch.object(HubAddresses, "rpc_url", behind))
        stack.enter_context(mock.patch.object(DemoRun, "_verify_command", _verify_by_the_hub))
        sys.exit(main())
