// Runs the WebAuthn ceremony for forms with `data-passkey`, then submits the form with the credential.
"use strict";
for (const form of document.querySelectorAll("form[data-passkey]")) {
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    const failure = form.querySelector("[role=alert]");
    failure.hidden = true;
    try {
      const optionsJSON = await (await fetch(form.dataset.options)).json();
      const start = form.dataset.passkey === "add" ? SimpleWebAuthnBrowser.startRegistration : SimpleWebAuthnBrowser.startAuthentication;
      form.elements.credential.value = JSON.stringify(await start({ optionsJSON }));
      form.submit();
    } catch {
      failure.hidden = false; // the user cancelled, or the device has no passkey
    }
  });
}
