// Uploads a built task: its task.json and the files that it names. Other files in its folder are never sent.
/* global FormFailure, submitAfter */
"use strict";
(function () {
  async function computeDigest(file) {
    const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", await file.arrayBuffer()));
    return "0x" + [...hash].map((byte) => byte.toString(16).padStart(2, "0")).join("");
  }

  async function store(file, digest) {
    const response = await fetch(`/files/${encodeURIComponent(digest)}`, { method: "PUT", body: file });
    if (response.ok) return;
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    throw new Error(`${file.name}: ${page.querySelector("main [lang]")?.textContent ?? `HTTP ${response.status}`}`);
  }

  submitAfter("form[data-upload]", async (form) => {
    const chosen = [...form.elements.folder.files].filter((file) => file.webkitRelativePath.split("/").length === 2);
    const files = new Map(chosen.map((file) => [file.name, file]));
    const specFile = files.get("task.json");
    if (!specFile) throw new FormFailure("no-spec");
    const spec = JSON.parse(await specFile.text());

    // The hub verifies each digest, and names any file that is missing when the form arrives.
    const named = { "adapter.safetensors": spec.initial_adapter_digest, "probes.jsonl": spec.probes?.digest };
    for (const file of chosen) {
      if (file.name.endsWith(".whl") && (await computeDigest(file)) === spec.plugin) named[file.name] = spec.plugin;
    }
    form.elements.spec.value = named["task.json"] = await computeDigest(specFile);
    form.elements.terms.value = (await files.get("terms.json")?.text()) ?? "";
    for (const [name, digest] of Object.entries(named)) {
      if (digest && files.has(name)) await store(files.get(name), digest);
    }
  });
})();
