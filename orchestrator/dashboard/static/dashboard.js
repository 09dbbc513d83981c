// Progressive enhancements: live updates, local times, copy and print buttons.
// Pages work without this file. Passkeys, wallets and uploads have their own scripts.
"use strict";
(function () {
  const MIN_INTERVAL_MS = 1000; // minimum time between refreshes
  const POLL_MS = 20000; // refresh even without events, to keep countdowns current
  const RETRY_MS = 3000;

  // --- Post-processing, applied on load and to each refreshed page before it is merged in

  const locale = navigator.languages.find((each) => each.startsWith(document.documentElement.lang)) || document.documentElement.lang;
  const day = { day: "numeric", month: "short", year: "numeric" };
  const minute = { hour: "2-digit", minute: "2-digit" };

  function prepare(root) {
    const now = new Date();
    const isPrintable = root.querySelector(".printable") !== null; // printed reports always show the year
    for (const element of root.querySelectorAll("time[datetime]")) {
      const when = new Date(element.dateTime);
      const form = element.dataset.form;
      const options = form === "day" ? { ...day } : { ...day, ...minute, second: form === "second" ? "2-digit" : undefined };
      if (!isPrintable && when.getFullYear() === now.getFullYear()) delete options.year;
      element.textContent = when.toLocaleString(locale, options);
    }
    // On small screens rows are stacked, so each cell needs its column's name as a label.
    for (const table of root.querySelectorAll("table.stacks")) {
      const names = [...table.tHead.rows[0].cells].map((cell) => cell.textContent.trim());
      for (const row of table.tBodies[0].rows) {
        [...row.cells].forEach((cell, column) => {
          if (column && (cell.firstElementChild || cell.textContent.trim())) cell.dataset.label = names[column];
        });
      }
    }
  }

  prepare(document);

  // --- Buttons and inputs

  document.addEventListener("click", (event) => {
    if (event.target.closest("[data-print]")) window.print();
    const button = event.target.closest("[data-copy]");
    if (!button) return;
    const toast = document.querySelector("[data-toast]");
    const copyManually = () => window.prompt("", button.dataset.copy); // the Clipboard API requires HTTPS
    if (!navigator.clipboard) return copyManually();
    navigator.clipboard.writeText(button.dataset.copy).then(() => {
      toast.textContent = toast.dataset.toast;
      window.setTimeout(() => (toast.textContent = ""), 2000);
    }, copyManually);
  });

  // Copy a selected file into a text field, so that the form needs no multipart encoding.
  document.addEventListener("change", async (event) => {
    const into = event.target.dataset.readInto;
    if (into && event.target.files.length) document.getElementById(into).value = await event.target.files[0].text();
  });

  window.addEventListener("beforeprint", () => document.querySelectorAll(".printable details").forEach((each) => (each.open = true)));

  // --- Live updates

  const status = document.querySelector("[data-live]");
  if (!status) return;
  const main = document.querySelector("main");
  let stream = null;
  let timer = 0;
  let isRefreshing = false;
  let isStale = false;
  let hasTyped = false;

  main.addEventListener("input", () => (hasTyped = true));

  function show(state) {
    if (status.dataset.live === state) return;
    status.dataset.live = state;
    for (const each of status.children) each.hidden = each.dataset.state !== state;
  }

  const morphOptions = {
    morphStyle: "innerHTML",
    callbacks: {
      // Preserve open <details> elements and forms that the user has edited.
      beforeAttributeUpdated: (name) => name !== "open",
      beforeNodeMorphed: (before, after) => !(hasTyped && before.nodeName === "FORM" && before.id === after.id),
    },
  };

  async function refresh() {
    isStale = true;
    if (isRefreshing || document.hidden) return;
    isRefreshing = true;
    isStale = false;
    window.clearTimeout(timer);
    let delay = POLL_MS;
    try {
      const response = await fetch(window.location.href, { signal: AbortSignal.timeout(POLL_MS) });
      if (response.status === 401 && !hasTyped) return window.location.reload();
      if (!response.ok) throw response;
      const next = new DOMParser().parseFromString(await response.text(), "text/html");
      prepare(next);
      Idiomorph.morph(main, [...next.querySelector("main").childNodes], morphOptions);
      if (stream === null || stream.readyState === EventSource.CLOSED) listen();
      else if (stream.readyState === EventSource.OPEN) show("live");
    } catch (error) {
      show(error.status === 401 ? "ended" : "lost");
      delay = error.status === 401 || error.status === 429 ? POLL_MS : RETRY_MS;
    }
    timer = window.setTimeout(refresh, delay);
    window.setTimeout(() => {
      isRefreshing = false;
      if (isStale) refresh();
    }, MIN_INTERVAL_MS);
  }

  function listen() {
    stream = new EventSource("/stream");
    stream.onopen = stream.onmessage = refresh;
    stream.onerror = () => {
      if (status.dataset.live !== "ended") show("lost");
      window.clearTimeout(timer);
      timer = window.setTimeout(refresh, RETRY_MS);
    };
  }

  // Browsers limit connections per host, so hidden tabs close their event stream.
  document.addEventListener("visibilitychange", () => (document.hidden ? stream?.close() : refresh()));
  window.addEventListener("pagehide", () => stream?.close());
  if (!document.hidden) listen();
})();
