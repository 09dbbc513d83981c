// What a page does between two answers of the server: it stays current, and shows times in its reader's zone.
// All pages work without this file; passkeys and the chart have their own.
"use strict";
(function () {
  const MIN_PAUSE_MS = 1000; // between two readings, however much happens
  const AGE_MS = 20000; // times left go stale without any event
  const RETRY_MS = 3000;

  // --- done to a page before it is shown, and to its next state before that is merged in

  const locale = navigator.languages.find((each) => each.startsWith(document.documentElement.lang)) || document.documentElement.lang;
  const day = { day: "numeric", month: "short", year: "numeric" };
  const minute = { hour: "2-digit", minute: "2-digit" };

  function prepare(root) {
    const now = new Date();
    const isPaper = root.querySelector(".paper") !== null; // is read on another day
    for (const element of root.querySelectorAll("time[datetime]")) {
      const when = new Date(element.dateTime);
      const form = element.dataset.form;
      const options = form === "day" ? { ...day } : { ...day, ...minute, second: form === "second" ? "2-digit" : undefined };
      if (!isPaper && when.getFullYear() === now.getFullYear()) delete options.year;
      element.textContent = when.toLocaleString(locale, options);
    }
    // On a phone a row is a block, and each cell needs its column's name.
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

  // --- small helps

  document.addEventListener("click", (event) => {
    if (event.target.closest("[data-print]")) window.print();
    const button = event.target.closest("[data-copy]");
    if (!button) return;
    const toast = document.querySelector("[data-toast]");
    const byHand = () => window.prompt("", button.dataset.copy); // plain http has no clipboard
    if (!navigator.clipboard) return byHand();
    navigator.clipboard.writeText(button.dataset.copy).then(() => {
      toast.textContent = toast.dataset.toast;
      window.setTimeout(() => (toast.textContent = ""), 2000);
    }, byHand);
  });

  // A file's text goes into a field, so that the form is like any other.
  document.addEventListener("change", async (event) => {
    const into = event.target.dataset.readInto;
    if (into && event.target.files.length) document.getElementById(into).value = await event.target.files[0].text();
  });

  window.addEventListener("beforeprint", () => document.querySelectorAll(".paper details").forEach((each) => (each.open = true)));

  // --- staying current

  const status = document.querySelector("[data-live]");
  if (!status) return;
  const main = document.querySelector("main");
  let stream = null;
  let timer = 0;
  let isReading = false;
  let isStale = false;
  let hasTyped = false;

  main.addEventListener("input", () => (hasTyped = true));

  function show(state) {
    if (status.dataset.live === state) return;
    status.dataset.live = state;
    for (const each of status.children) each.hidden = each.dataset.state !== state;
  }

  const keeping = {
    morphStyle: "innerHTML",
    callbacks: {
      // What the reader has opened, and typed, is theirs.
      beforeAttributeUpdated: (name) => name !== "open",
      beforeNodeMorphed(before, after) {
        if (before.id && before.id === after.id && before.matches("[data-chart]")) {
          before.dataset.chart = after.dataset.chart;
          return false;
        }
        return !(hasTyped && before.nodeName === "FORM" && before.id === after.id);
      },
    },
  };

  async function read() {
    isStale = true;
    if (isReading || document.hidden) return;
    isReading = true;
    isStale = false;
    window.clearTimeout(timer);
    let pause = AGE_MS;
    try {
      const answer = await fetch(window.location.href, { signal: AbortSignal.timeout(AGE_MS) });
      if (answer.status === 401 && !hasTyped) return window.location.reload();
      if (!answer.ok) throw answer;
      const next = new DOMParser().parseFromString(await answer.text(), "text/html");
      prepare(next);
      Idiomorph.morph(main, [...next.querySelector("main").childNodes], keeping);
      document.dispatchEvent(new CustomEvent("page-changed"));
      if (stream === null || stream.readyState === EventSource.CLOSED) listen();
      else if (stream.readyState === EventSource.OPEN) show("live");
    } catch (error) {
      show(error.status === 401 ? "ended" : "lost");
      pause = error.status === 401 || error.status === 429 ? AGE_MS : RETRY_MS;
    }
    timer = window.setTimeout(read, pause);
    window.setTimeout(() => {
      isReading = false;
      if (isStale) read();
    }, MIN_PAUSE_MS);
  }

  function listen() {
    stream = new EventSource("/stream");
    stream.onopen = stream.onmessage = read;
    stream.onerror = () => {
      if (status.dataset.live !== "ended") show("lost");
      window.clearTimeout(timer);
      timer = window.setTimeout(read, RETRY_MS);
    };
  }

  // A browser has few connections to one host: a tab that nobody looks at gives its own back.
  document.addEventListener("visibilitychange", () => (document.hidden ? stream?.close() : read()));
  window.addEventListener("pagehide", () => stream?.close());
  if (!document.hidden) listen();
})();
