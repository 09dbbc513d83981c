// Sign-in, navigation and the frame around the pages. The API enforces scopes; pages only hide what it refuses.
import { call, endSession, forgetToken, goToProvider, hasProvider, hasToken, returnFromProvider, saveToken } from "./api.js";
import { datasets } from "./datasets.js";
import { inbox, privacy, site } from "./pages.js";
import { results } from "./results.js";
import { review } from "./review.js";
import { action, body, el, errorNote, field, fill } from "./ui.js";
import { upload } from "./upload.js";
import { withdrawals } from "./withdrawals.js";

const PAGES = new Map([
  ["", { load: inbox, label: "Inbox" }],
  ["tasks", { load: review }],
  ["records", { load: upload }],
  ["datasets", { load: datasets, label: "Data sets" }],
  ["withdrawals", { load: withdrawals, label: "Withdrawals", hiddenFrom: ["review", "read"] }],
  ["privacy", { load: privacy, label: "Budget and egress" }],
  ["results", { load: results, label: "Results", hiddenFrom: ["review"] }],
  ["site", { load: site, label: "Status and pause" }],
]);
const brand = () => el("a.brand", { href: "#/" }, el("img", { src: "/console/mark.svg", width: 28, height: 28, alt: "" }), "Collegium");
let latest = 0;

async function signIn(error) {
  const onsubmit = (event) => {
    event.preventDefault();
    try {
      saveToken(new FormData(event.target).get("token").trim());
      refresh();
    } catch (invalid) {
      fill(errors, errorNote(invalid.message));
    }
  };
  const errors = el("div", error && errorNote(error.message));
  // A token must work even if single sign-on does not.
  const isOffered = await hasProvider().catch(() => false);
  return {
    title: "Hospital console",
    content: el("div.card", body(
      errors,
      isOffered && el("div.field", action("button.btn.btn-primary", "Sign in with your hospital account", errors, goToProvider)),
      el("form", { onsubmit },
        field("token", isOffered ? "Or use an API token" : "API token", "Ask the operator of this hospital's site for one.", { type: "password" }),
        el(isOffered ? "button.btn" : "button.btn.btn-primary", "Sign in")))),
  };
}

function buildSidebar(token, current) {
  const links = [...PAGES].filter(([, page]) => page.label && !page.hiddenFrom?.includes(token.scope));
  const signOut = async () => {
    // The tab forgets the token even if the API cannot revoke it.
    if (token.is_session) await endSession().catch(() => {});
    forgetToken();
    refresh();
  };
  return el("header.side", el("div.side-inner",
    brand(),
    el("nav.main-nav", { "aria-label": "Pages" }, links.map(([name, { label }]) =>
      el("a", { href: `#/${name}`, "aria-current": name === current && "page", onclick: ({ target }) => void (target.hash === location.hash && refresh()) }, label))),
    el("div.user-menu",
      el("div", el("strong", token.name), " ", el("small", token.scope)),
      el("div.actions", el("button.btn.btn-sm", { "data-theme-toggle": true }, "Theme"), el("button.btn.btn-sm", { onclick: signOut }, "Sign out")))));
}

async function refresh(signInError) {
  const number = ++latest;
  const [, name = "", argument] = location.hash.split("/");
  let token, page;
  try {
    token = hasToken() && (await call("token"));
    if (!token) page = await signIn(signInError);
    else page = PAGES.has(name) ? await PAGES.get(name).load({ argument, token, refresh: () => refresh() }) : { title: "Page not found" };
  } catch (error) {
    // What was pasted may be some other secret.
    if (error.status === 401 && number === latest) forgetToken();
    if (error.status === 401) token = null;
    page = error.status === 401
      ? await signIn(new Error("This token is unknown, expired or revoked."))
      : { title: "This page cannot be shown", content: [errorNote(error.message), el("button.btn", { onclick: () => refresh() }, "Try again")] };
  }
  // A slow page must not replace one that was opened after it.
  if (number !== latest) return;
  const head = el("div.head", el("div", el("h1", page.title, " ", page.tag), page.lead && el("p.lead", page.lead)));
  const main = el(token ? "main" : "main.standalone", { tabindex: -1 }, !token && brand(), head, page.content);
  fill(document.body, token ? el("div.frame", buildSidebar(token, name), main) : main);
  document.title = `${page.title} · Collegium`;
  main.focus();
  scrollTo(0, 0);
}

// A printout has the folded sections too.
let unfolded = [];
addEventListener("beforeprint", () => {
  unfolded = [...document.querySelectorAll("details:not([open])")];
  for (const each of unfolded) each.open = true;
});
addEventListener("afterprint", () => unfolded.forEach((each) => (each.open = false)));
addEventListener("hashchange", () => refresh());
returnFromProvider().then(() => refresh(), refresh);
