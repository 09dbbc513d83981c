// A form with `data-passkey` asks the browser for a passkey's answer, and is then sent like any other.
"use strict";
for (const form of document.querySelectorAll("form[data-passkey]")) {
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const failure = form.querySelector("[role=alert]");
    failure.hidden = true;
    try {
      const optionsJSON = await (await fetch(form.dataset.options)).json();
      const ask = form.dataset.passkey === "add" ? SimpleWebAuthnBrowser.startRegistration : SimpleWebAuthnBrowser.startAuthentication;
      form.elements.answer.value = JSON.stringify(await ask({ optionsJSON }));
      form.submit();
    } catch (error) {
      failure.hidden = false; // cancelled, or this device has none
    }
  });
}
