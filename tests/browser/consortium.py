"""A hub with the real contracts on Anvil, for browser tests. Its networks are scripted, and do not train."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx
from playwright.sync_api import Browser, Page, expect

from contracts.digests import ZERO_DIGEST, sha256_digest
from contracts.protocol.invite import Invite
from contracts.protocol.messages import Enrolment
from deploy.consortium.deployed.ports import reserve_port
from orchestrator.identity.users import UserService
from tests.browser.actions import expect_text, press, sign_and_submit
from tests.browser.chromium import Tabs, served
from tests.chain.anvil import running_anvil
from tests.chain.consortium import COUNCIL_KEYS, ChainConsortium, write_key
from tests.chain.hub_on_anvil import Hub
from tests.chain.scripted_nodes import ArtifactFolder, ScriptedNode
from tests.support.dashboard_scenario import message

NEWCOMER = ScriptedNode("newcomer", 4, account_key="0x" + "09" * 32, key="0x" + "09" * 32)


@dataclass
class Consortium:
    """Three networks, a council of three, and a hub whose worker runs only on demand."""

    hub: Hub
    url: str
    folder: Path
    tabs: Tabs

    @property
    def scripted(self) -> ChainConsortium:
        return self.hub.consortium

    def catch_up(self) -> None:
        """Flush the outbox and index the chain. Scripted nodes play the rounds, not the hub."""
        for _ in range(2):
            self.hub.worker.outbox.run_once()
            self.scripted.anvil.mine()
            self.hub.clock.unix_s = self.scripted.reader.head().timestamp_unix_s
            self.hub.worker.indexer.run_once()

    def with_passkey(self, link: str) -> Page:
        """Open a sign-in link, register a passkey, and sign in again with it."""
        page = self.tabs.open(self.url)
        authenticator = page.context.new_cdp_session(page)
        authenticator.send("WebAuthn.enable")
        able = dict.fromkeys(("hasResidentKey", "hasUserVerification", "isUserVerified"), True)
        options = {"protocol": "ctap2", "transport": "internal", **able}
        authenticator.send("WebAuthn.addVirtualAuthenticator", {"options": options})
        page.goto(link)
        press(page, "Sign in")
        page.get_by_label("Passkey name").fill("Laptop")
        press(page, "Add passkey")
        expect_text(page, message("summary-account-passkeys", n=1))
        press(page, "Sign out")
        press(page, "Sign in with a passkey")
        expect(page.get_by_role("heading", name="Overview")).to_be_visible()
        return page

    def sign_in_first_admin(self) -> Page:
        """Sign in with a link like that of `collegium admin dashboard-link --new-admin`."""
        users = UserService(self.hub.database, self.hub.clock)
        return self.with_passkey(users.create_local_link("Ada", is_new_admin=True).url)

    def council_signs(self, page: Page) -> None:
        keys = [write_key(self.folder / f"member-{n}.key", COUNCIL_KEYS[n]) for n in range(2)]
        sign_and_submit(page, keys, self.folder / "deployment.json", self.folder)
        expect_text(page, message("summary-action-sending"))
        self.catch_up()
        expect_text(page, message("summary-action-executed"))

    @property
    def deployment(self) -> tuple[str, str]:
        return "--deployment", str(self.folder / "deployment.json")


@contextmanager
def serve_consortium(
    browser: Browser, folder: Path, *anvil_options: str, collateral: int | None = None
) -> Iterator[Consortium]:
    """Deploy the contracts, admit three networks, and serve their hub. `collateral` adds a treasury."""
    port, tabs = reserve_port(), Tabs(browser)
    with running_anvil(folder / "anvil.log", *anvil_options) as anvil:
        scripted = ChainConsortium.deploy(anvil, folder, collateral=collateral)
        hub = Hub(scripted, folder, url := f"http://localhost:{port}")
        scripted.artifacts = ArtifactFolder(folder / "stored")
        (folder / "deployment.json").write_bytes(scripted.deployment.to_json())
        with served(hub.app, port):
            yield Consortium(hub, url, folder, tabs)
            tabs.close()
        hub.database.close()


def enrol_newcomer(invite_file: Path) -> list[str]:
    """Request enrolment as `NEWCOMER`, and return the groups of digits that its operator reads out."""
    invite = Invite.parse(invite_file.read_text())
    keys = {
        "node": NEWCOMER.address,
        "signer": NEWCOMER.address,
        "flower_key": "",
        "certificate": ZERO_DIGEST,
    }
    statement = Enrolment.parse(
        keys | {"network": invite.network, "invite": sha256_digest(invite.secret.encode())}
    )
    domain = invite.deployment.registry_domain
    body = {
        "invite": invite.secret,
        "message": statement.model_dump(),
        "signature": statement.sign(domain, NEWCOMER.key),
    }
    httpx.post(f"{invite.hub_url}/v1/enrolments", json=body, trust_env=False).raise_for_status()
    return statement.check_number(domain).split()
