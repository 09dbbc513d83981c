"""The pod of a node or a hospital, run by podman, with a `kubectl` that knows the guide's commands."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import yaml

from collegium.common.system.api_settings import DEFAULT_API_PORTS
from collegium.common.system.settings_file import Machine
from tests.deploy.consortium import until
from tests.deploy.containers.podman import Shell
from tests.deploy.containers.site import settle_bridges
from tests.deploy.pages import Page
from tests.support.paths import REPOSITORY

PAGE, API_PAGE = Page("containers.md", "Kubernetes"), Page("operator-api.md")
MANIFESTS = REPOSITORY / "deploy" / "kubernetes"
# The alias stands for the Service, and entering the pod's network for `kubectl port-forward`.
_FUNCTIONS = """
kubectl() {
  case "$*" in
    "apply -f "*) podman kube play --network "cluster:alias=$NETWORK-$ROLE" "$3" ;;
    "rollout status deploy/collegium-$ROLE") podman exec "$CONTAINER" true ;;
    "exec -i deploy/collegium-$ROLE -- "*) podman exec -i "$CONTAINER" "${@:5}" ;;
    *) return 127 ;;
  esac
}
curl() { nsenter --net --target "$(podman inspect --format {{.State.Pid}} "$CONTAINER")" curl "$@"; }
"""


@dataclass(frozen=True)
class Pod:
    """A deployed pod. ``shell`` has the guide's functions for it."""

    role: Machine
    shell: Shell

    @classmethod
    def deploy(cls, shell: Shell, role: Machine) -> Self:
        """Apply a manifest. Podman has no namespaces, so its objects are named after ``NETWORK``."""
        name = f"{shell.variables['NETWORK']}-{role}"
        text = (MANIFESTS / f"{role}.yaml").read_text().replace(f": collegium-{role}", f": {name}")
        (file := shell.folder / "deploy" / "kubernetes" / f"{role}.yaml").parent.mkdir(
            parents=True, exist_ok=True
        )
        file.write_text(text)
        shell = shell.at(shell.folder, ROLE=role, CONTAINER=f"{name}-pod-0-{role}")
        pod = cls(role, shell.after(_FUNCTIONS + PAGE["functions"] + API_PAGE["connect"]))
        pod.shell.run(PAGE["deploy"])
        settle_bridges(shell)
        return pod

    @property
    def container(self) -> str:
        return self.shell.variables["CONTAINER"]

    def replace(self) -> None:
        """Kill the pod, change its volume's permissions as the kubelet does, and start a new one."""
        self.shell.run("""
            podman pod rm --force --time 0 "$NETWORK-$ROLE-pod-0"
            chmod -R g+rwX "$(podman volume inspect --format {{.Mountpoint}} "$NETWORK-$ROLE")"
        """)
        # Podman refuses to apply a volume claim twice.
        file = self.shell.folder / "deploy" / "kubernetes" / f"{self.role}.yaml"
        _, *others = yaml.safe_load_all(file.read_text())
        file.write_text(yaml.safe_dump_all(others))
        self.shell.run(PAGE["deploy"])

    def copy_into(self, source: Path, folder: str) -> None:
        self.shell.run(f"""
            podman exec {self.container} mkdir -p {folder}
            tar -cC {source.parent} {source.name} | podman exec -i {self.container} tar -xC {folder}
        """)

    def call(self, step: str, **variables: str) -> Any:
        """Run a step of the operator guide, and return its last response."""
        self._wait_for("healthz")
        token = f"{self.role.upper()}_TOKEN=$({PAGE['token']})\n"
        commands = f"{token}{{\n{API_PAGE[step]}}} | jq -s last"
        return json.loads(self.shell.at(self.shell.folder, **variables).run(commands))

    def wait_until_ready(self) -> None:
        self._wait_for("readyz")

    def _wait_for(self, probe: str) -> None:
        request = f"curl -f --noproxy '*' 127.0.0.1:{DEFAULT_API_PORTS[self.role]}/{probe}"
        until(lambda: self.shell.attempt(request)[0] == 0, f"{probe} of {self.container}")
