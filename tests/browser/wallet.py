"""A browser wallet (EIP-1193) whose keys stay in the test's process. It is as strict as MetaMask."""

import json
from dataclasses import dataclass, field
from typing import Any

from eth_account import Account
from playwright.sync_api import Page

from contracts.protocol.signatures import derive_address

_PROVIDER = """window.ethereum = {
  async request({ method, params }) {
    const { result, error } = await window.askWallet(method, params ?? []);
    if (error) throw error;
    return result;
  },
};"""
_ANNOUNCEMENTS = """() => {
  const locked = { request: () => Promise.reject({ code: 4001 }) };
  for (const [name, provider] of [["Locked <wallet>", locked], ["Member's wallet", window.ethereum]]) {
    const detail = { info: { uuid: name, name }, provider };
    window.dispatchEvent(new CustomEvent("eip6963:announceProvider", { detail }));
  }
  window.ethereum = locked;
}"""


@dataclass
class Wallet:
    """The wallet's state, which a test changes as its user would.

    Attributes:
        key: That of the connected account.
        chain_id: The active chain.
        chains: The RPC URLs of the chains that the wallet knows, by ID.
        errors: The code with which a method fails, such as 4001 if the user refuses.
        v_offset: What the wallet adds to a signature's last byte. Some hardware wallets add nothing.
        shown: The typed data that the user was shown and has signed.
    """

    key: str
    chain_id: int = 1
    chains: dict[int, list[str]] = field(default_factory=dict)
    errors: dict[str, int] = field(default_factory=dict)
    v_offset: int = 27
    shown: list[dict[str, Any]] = field(default_factory=list)

    def install(self, page: Page) -> None:
        """Give the page this wallet, and reload it."""
        page.expose_function("askWallet", self._respond)
        page.add_init_script(_PROVIDER)
        page.reload()

    def announce_as_second(self, page):
        """Announce this wallet after one that refuses everything and takes `window.ethereum` (EIP-6963)."""
        page.evaluate(_ANNOUNCEMENTS)

    def _respond(self, method: str, params: list[Any]) -> dict[str, Any]:
        account = derive_address(self.key).lower()
        match method, params:
            case _ if method in self.errors:
                return _build_error(self.errors[method], f"{method} failed")
            case "eth_requestAccounts", []:
                return {"result": [account]}
            case "eth_chainId", []:
                return {"result": hex(self.chain_id)}
            case "wallet_addEthereumChain", [{"chainId": chain, "rpcUrls": urls, "nativeCurrency": _}]:
                self.chains[int(chain, 16)] = urls
                return {"result": None}
            case "wallet_switchEthereumChain", [{"chainId": chain}]:
                if int(chain, 16) not in self.chains:
                    return _build_error(4902, "Unrecognized chain ID")
                self.chain_id = int(chain, 16)
                return {"result": None}
            case "eth_signTypedData_v4", [signer, str(text)] if signer == account:
                return self._sign(json.loads(text))
        return _build_error(4200, "Unsupported request")

    def _sign(self, typed_data: dict[str, Any]) -> dict[str, Any]:
        if int(typed_data["domain"]["chainId"]) != self.chain_id:
            return _build_error(-32602, "The provided chainId must match the active chainId")
        self.shown.append(typed_data)
        signed = Account.sign_typed_data(self.key, full_message=typed_data)
        return {"result": f"0x{signed.r:064x}{signed.s:064x}{signed.v - 27 + self.v_offset:02x}"}


def _build_error(code: int, message: str) -> dict[str, Any]:
    return {"error": {"code": code, "message": message}}
