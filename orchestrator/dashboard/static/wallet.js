// Asks a browser wallet (EIP-1193) for a council member's signature of a governance action (EIP-712).
/* global FormFailure, submitAfter */
"use strict";
(function () {
  const USER_REJECTED = 4001;

  // Wallets announce themselves (EIP-6963). An older one only sets `window.ethereum`.
  const announced = new Map();
  let wallet;

  function showChoice() {
    for (const select of document.querySelectorAll("[data-wallets] select")) {
      for (const [uuid, { info }] of announced) {
        if (![...select.options].some((option) => option.value === uuid)) select.add(new Option(info.name, uuid));
      }
      const choice = select.closest("[data-wallets]");
      if (choice.hidden && announced.size > 1) choice.hidden = false;
    }
  }

  window.addEventListener("eip6963:announceProvider", ({ detail }) => {
    announced.set(detail.info.uuid, detail);
    showChoice();
  });
  window.dispatchEvent(new Event("eip6963:requestProvider"));
  // Live updates replace the form.
  new MutationObserver(showChoice).observe(document.body, { childList: true, subtree: true });

  async function request(method, ...params) {
    try {
      return await wallet.request({ method, params });
    } catch (error) {
      throw error?.code === USER_REJECTED ? new FormFailure("refused") : error;
    }
  }

  async function chooseMember(unsigned) {
    const accounts = await request("eth_requestAccounts");
    const member = accounts.find((account) => unsigned.toLowerCase().split(" ").includes(account.toLowerCase()));
    if (!member) throw new FormFailure("account", accounts.join(", "));
    return member;
  }

  // Wallets sign only for their active chain. `rpcUrl` is given if the hub runs the chain itself.
  async function switchChain(id, rpcUrl) {
    const chainId = `0x${BigInt(id).toString(16)}`;
    if (BigInt(await request("eth_chainId")) === BigInt(id)) return;
    try {
      await request("wallet_switchEthereumChain", { chainId }).catch(async (error) => {
        // Wallets differ in the code with which they report an unknown chain.
        if (error instanceof FormFailure || !rpcUrl) throw error;
        const nativeCurrency = { name: "Gas", symbol: "GAS", decimals: 18 };
        await request("wallet_addEthereumChain", { chainId, chainName: "Collegium", rpcUrls: [rpcUrl], nativeCurrency });
        await request("wallet_switchEthereumChain", { chainId });
      });
    } catch (error) {
      throw error instanceof FormFailure ? error : new FormFailure("chain", error?.message);
    }
  }

  submitAfter("form[data-typed-data]", async (form) => {
    wallet = announced.get(form.querySelector("[data-wallets] select").value)?.provider ?? window.ethereum;
    if (!wallet) throw new FormFailure("missing");
    const { typedData, unsigned, rpcUrl } = form.dataset;
    const member = await chooseMember(unsigned);
    await switchChain(JSON.parse(typedData).domain.chainId, rpcUrl);
    const signature = (await request("eth_signTypedData_v4", member, typedData)).toLowerCase();
    form.elements.member.value = member;
    // Some hardware wallets end a signature with v = 0 or 1, where the contract expects 27 or 28.
    form.elements.signature.value = signature.replace(/^(0x.{128})0([01])$/, (_, rs, v) => rs + (27 + Number(v)).toString(16));
  });
})();
