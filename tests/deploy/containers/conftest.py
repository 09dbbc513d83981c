"""Fixtures for the container tests: the images, and a machine to run them on."""

import secrets
from collections.abc import Iterator

import pytest

from tests.chain.anvil import running_anvil
from tests.deploy.containers.podman import Shell, build_options, make_base_image, podman_shell
from tests.deploy.containers.site import PAGE, Site
from tests.support.network_hosts import NetworkHosts
from tests.support.postgresql import SUPERUSER, running_postgresql

_KEEP_LOGS = "for each in $(podman ps --all --format {{.Names}}); do podman logs $each &> $each.log; done"
_CLEAR = """
podman pod rm --all --force --time 0
podman rm --all --force --time 0 --depend
podman volume rm --all --force
podman secret rm --all
podman network prune --force
"""


@pytest.fixture(scope="session")
def images(tmp_path_factory: pytest.TempPathFactory) -> Shell:
    """A shell whose podman has images built from this source tree."""
    folder = tmp_path_factory.mktemp("podman")
    shell = podman_shell(folder)
    # Clean up after an earlier run that was killed.
    shell.run(_CLEAR)
    make_base_image(shell, folder)
    shell.run(PAGE["build"], BUILD_OPTIONS=build_options(folder))
    return shell


@pytest.fixture(scope="module")
def site(namespaces: None, images: Shell, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A network namespace for the module's tests, containers and servers."""
    folder, password = tmp_path_factory.mktemp("site"), secrets.token_hex(16)
    with NetworkHosts.create("machine") as hosts, hosts["machine"].entered():
        address = hosts["machine"].address
        with (
            running_anvil(folder / "anvil.log", "--block-time", "1", "--host", address, port=8545) as chain,
            running_postgresql(address) as database,
        ):
            database.execute(f"ALTER ROLE {SUPERUSER} PASSWORD '{password}'")
            name = database.create_database()
            shell = images.at(
                images.folder,
                HOME=str(folder),
                HUB_URL=f"https://{address}",
                RPC_URL=chain.rpc_url.replace("127.0.0.1", address),
                DATABASE_URL=f"postgresql://{SUPERUSER}:{password}@{address}/{name}",
            )
            try:
                yield Site.with_council(shell, folder, address, chain)
            finally:
                shell.at(folder).attempt(_KEEP_LOGS)
                shell.run(_CLEAR)
