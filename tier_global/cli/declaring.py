"""A running node tells its hub how its sites are: a process of its own, on which no round depends."""

import logging
import math
import os
import tempfile
from collections.abc import Callable, Mapping
from http import HTTPStatus
from pathlib import Path
from typing import NoReturn

from collegium.client.api import Client
from collegium.client.errors import HubError
from collegium.system.checks import RENEWAL_WINDOW_DAYS
from collegium.system.clock import Clock, SystemClock
from contracts.api.status import EgressSummary, NetworkStatus, SiteNews, SiteStatus
from contracts.errors import ProtocolError
from contracts.protocol.terms import DAY_S
from contracts.sanitize import shown
from tier_global.cli.hub_link import token_of
from tier_global.errors import InnerJobFailed, TierGlobalError
from tier_global.keys import read_key
from tier_global.node.config import INNER_COMMAND, NodeConfig
from tier_global.node.factory import transport_of
from tier_global.node.heartbeat import NEWS_FOLDER, news_of
from tier_global.node.inner import InnerProcess
from tier_global.supernode.message_sandbox import confinement_of

TURN_S = 30.0
"""Between two looks at the news. With ``SUMMARY_S`` it keeps a node within the hub's changes of a day."""
SUMMARY_S = 60.0
"""So long the next summaries wait, for each that was sent."""
LOOK_S = 300.0
"""Between two looks at the federation, and two declarations, while nothing changes."""
SIGN_IN_S = 3_300.0
"""A token lasts an hour, and each new one is a row of the hub's audit log."""

log = logging.getLogger("collegium.node")


class Declarer:
    """Declares what has changed, and from time to time that nothing has."""

    def __init__(
        self,
        node: str,
        look: Callable[[], NetworkStatus],
        news_folder: Path,
        sign_in: Callable[[], Client],
        clock: Clock,
    ) -> None:
        self._node, self._look, self._news_folder = node, look, news_folder
        self._sign_in, self._clock = sign_in, clock
        self._hub: Client | None = None
        self._seen: NetworkStatus | None = None
        self._declared: NetworkStatus | None = None
        self._summaries: dict[str, EgressSummary] = {}
        self._look_at_s = self._sign_in_at_s = self._summaries_at_s = self._try_at_s = -math.inf
        self._between_looks_s = self._pause_s = TURN_S

    def turn(self) -> None:
        """Do what is due. What goes wrong is logged, and tried again after a pause that grows."""
        now_s = self._clock.monotonic_s()
        if now_s < self._try_at_s:
            return
        try:
            self._declare(now_s)
            self._pause_s = TURN_S
        except (HubError, TierGlobalError, ProtocolError, OSError) as error:
            why = error.detail if isinstance(error, InnerJobFailed) else str(error)
            log.warning("the node's status is not declared: %s", shown(why))
            self._declared = None
            if isinstance(error, HubError) and error.status == HTTPStatus.UNAUTHORIZED:
                self._sign_in_at_s = now_s
            self._try_at_s, self._pause_s = now_s + self._pause_s, min(2 * self._pause_s, LOOK_S)

    def _declare(self, now_s: float) -> None:
        if self._seen is None or now_s >= self._look_at_s:
            seen = self._look()
            # Soon again after a change: at a start, the hospitals connect one after the other.
            self._between_looks_s = min(2 * self._between_looks_s, LOOK_S) if seen == self._seen else TURN_S
            self._seen, self._declared, self._look_at_s = seen, None, now_s + self._between_looks_s
        if self._hub is None or now_s >= self._sign_in_at_s:
            hub = self._sign_in()
            if self._hub is not None:
                self._hub.close()
            # All summaries again, for a hub that was restored from a backup.
            self._hub, self._sign_in_at_s, self._summaries = hub, now_s + SIGN_IN_S, {}
        news = {site.name: news_of(self._news_folder, site.name) for site in self._seen.sites}
        status = status_of(self._seen, news, self._clock.now_unix_s())
        if status != self._declared:
            self._hub.declare_sites(self._node, status)
            self._declared = status
        shared = {name: each.summary for name, each in news.items() if each and each.summary}
        self._summaries = {name: sent for name, sent in self._summaries.items() if sent == shared.get(name)}
        if now_s >= self._summaries_at_s:
            self._summaries_at_s = now_s
            for name in sorted(shared.keys() - self._summaries.keys()):
                self._hub.declare_egress(self._node, name, shared[name])
                self._summaries[name] = shared[name]
                self._summaries_at_s += SUMMARY_S


def status_of(seen: NetworkStatus, news: Mapping[str, SiteNews | None], now_unix_s: float) -> NetworkStatus:
    """What is seen now, and for the rest what each site said in its last job."""

    def of_site(site: SiteStatus) -> SiteStatus:
        heard = news.get(site.name) or SiteNews(name=site.name)
        ends_unix_s = heard.certificate_ends_unix_s
        ends_soon = ends_unix_s is not None and ends_unix_s < now_unix_s + RENEWAL_WINDOW_DAYS * DAY_S
        return SiteStatus(
            name=site.name,
            ailment=site.ailment or heard.ailment or ("certificate_ends" if ends_soon else None),
            certificate_ends_unix_s=ends_unix_s,
            shares_summary=heard.summary is not None,
        )

    return seen.model_copy(update={"sites": tuple(map(of_site, seen.sites))})


def look_confined(config: NodeConfig) -> NetworkStatus:
    """Ask the inner tier, which reaches no more of the machine than in a round. Raises InnerJobFailed."""
    config.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as name:
        inner = ["env", f"TMPDIR={name}", *(config.inner_command or INNER_COMMAND)]
        command = confinement_of(config, Path(name)).command(inner)
        # No log: this process is not confined, and writes nothing where those that are can lay links.
        return InnerProcess(command, config.file, Path(os.devnull), SystemClock()).status(Path(name))


def keep_declaring(config: NodeConfig) -> NoReturn:
    """Declare the node's status until the process is ended."""

    def sign_in() -> Client:
        token = token_of(config, read_key(config.key_file, config.wallet))
        return Client(config.hub_url, token, transport=transport_of(config))

    clock = SystemClock()
    news_folder = config.state_folder / NEWS_FOLDER
    declarer = Declarer(config.address, lambda: look_confined(config), news_folder, sign_in, clock)
    while True:
        declarer.turn()
        clock.sleep(TURN_S)
