// Support for forms that a script must fill in before they are submitted.
/* exported FormFailure, submitAfter */
"use strict";

/** A failure for which the form has a message, in its element with `data-failure="KIND"`. */
class FormFailure extends Error {
  constructor(kind, detail = "") {
    super(detail);
    this.kind = kind;
  }
}

/** Submits each form that matches `selector` once `fill(form)` has resolved, or else shows why it failed. */
function submitAfter(selector, fill) {
  document.addEventListener("submit", async (event) => {
    const form = event.target;
    if (!form.matches(selector)) return;
    event.preventDefault();
    const busy = form.querySelector("[data-busy]");
    if (!busy.hidden) return;
    form.dispatchEvent(new Event("input", { bubbles: true })); // live updates leave an edited form alone
    for (const each of form.querySelectorAll("[role=alert]")) each.hidden = true;
    busy.hidden = false;
    try {
      await fill(form);
      form.submit();
    } catch (error) {
      const alert = form.querySelector(`[data-failure="${error instanceof FormFailure ? error.kind : "failed"}"]`);
      alert.querySelector("small").textContent = error?.message ?? "";
      alert.hidden = false;
    }
    busy.hidden = true;
  });
}
