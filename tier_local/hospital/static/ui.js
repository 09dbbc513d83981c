// Elements with the dashboard's classes. Strings only ever become text nodes: a task's text is untrusted.
import { reword } from "./words.js";

const SHAPES = ["svg", "line", "circle", "text"];
const toNodes = (children) => children.flat(Infinity).filter((child) => child || child === 0);

// Example: el("a.btn", { href: "#/" }, "Inbox"). The attributes are optional; null and false are left out.
export function el(selector, ...children) {
  const [name, ...classes] = selector.split(".");
  const node = SHAPES.includes(name) ? document.createElementNS("http://www.w3.org/2000/svg", name) : document.createElement(name);
  node.classList.add(...classes);
  for (const [key, value] of Object.entries(children[0]?.constructor === Object ? children.shift() : {})) {
    if (typeof value === "function") node[key] = value;
    else if (value !== false && value != null) node.setAttribute(key, value === true ? "" : value);
  }
  node.append(...toNodes(children));
  return node;
}

export const fill = (node, ...children) => node.replaceChildren(...toNodes(children));
export const formatTime = (unixS) => `${new Date(unixS * 1000).toISOString().slice(0, 16).replace("T", " ")} UTC`;
export const formatGib = (bytes) => `${(bytes / 2 ** 30).toFixed(1)} GiB`;
export const formatCount = (count) => count.toLocaleString("en");
export const tag = (text, tone) => el(`span.tag.${tone}`, text);
export const note = (tone, ...content) => el(`div.note.${tone}`, content);
export const errorNote = (message) => el("div.note.bad", { role: "alert" }, reword(message));
export const body = (...content) => el("div.card-body", content);
export const empty = (text) => el("div.card-body.muted", text);
export const card = (title, ...content) => el("section.card", el("div.card-header", el("h2", title)), content);
export const fold = (title, ...content) => el("details.fold", el("summary", title), content);
export const facts = (rows) => el("dl.facts", rows.map(([name, value]) => [el("dt", name), el("dd", value)]));

const CAUSES = {
  decision: "has not decided yet",
  approval_expired: "must renew its approval",
  plugin_not_approved: "has not approved the task's plugin",
  no_records: "has not registered records for the task",
  model_missing: "has not fetched the base model",
  statistics_only: "has approved neither training nor voting",
  outside_hours: "permits no work at this time",
  policy_refused: "has a policy that forbids the work",
  failed: "failed in its last attempt",
  paused: "has paused the work",
  too_many_aborts: "must unpause the task, which paused itself after several aborted rounds in a row",
  not_drawn: "must unpause the task, which paused itself because a round was not drawn in time",
  server_unreachable: "cannot reach its own server",
  work_refused: "has paused the task, because the networks refuse each other's work",
  model_harmed: "has paused the task, because the model is harmed",
  model_trivial: "has paused the task, because the model is not usefully better than the trivial answer",
  too_few_hospitals: "has too few hospitals that are ready",
  hospitals_not_ready: "has approved, and waits for its hospitals",
  hospitals_refused: "cannot take part, because hospitals that it needs have refused",
  too_few_networks: "has too few networks that take part",
  refused: "has refused",
  notice_period: "was admitted too recently to take part",
  no_collateral: "has not deposited enough collateral",
  no_gas: "cannot pay for a round's transactions",
  no_coordinator: "cannot start a round coordinator",
  overdue: "is late with its next step",
  scheduled: "has scheduled a later start",
  not_connected: "cannot be reached",
  undelivered: "has not received the final model",
  working: "is working",
};
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const mayOperate = (token) => ["operate", "policy"].includes(token.scope);
export const isExpired = ({ grant }) => grant !== null && grant.expires_unix_s * 1000 <= Date.now();

// Why this hospital cannot work on the task, even if the task goes on without it.
export const getOwnCause = ({ parts }) => parts[0].waits[0]?.cause;

export function stateTag(task) {
  const { state, round } = task;
  if (state !== "finished" && isExpired(task)) return tag("Expired", "warn");
  const tone = { offered: "live", refused: "neutral", finished: "neutral" }[state] ?? (getOwnCause(task) ? "warn" : "good");
  return tag(state === "in_round" ? `In round ${round}` : capitalize(state), tone);
}

export function describeOwnWait(task) {
  const cause = getOwnCause(task);
  const toStatus = { paused: "Go to Status and pause", failed: "See the site's log" }[task.remedy?.includes("site's log") ? "failed" : cause];
  const remedy = toStatus ? el("a", { href: "#/site" }, toStatus) : task.remedy && el("small", `${capitalize(reword(task.remedy))}.`);
  return cause && cause !== "decision" && [`This hospital ${CAUSES[cause]}. `, remedy];
}

export const listWaits = ({ waits }) => waits.map(({ party, name, cause, since_unix_s: since }) =>
  el("div", `${name ? `${capitalize(party)} ${name}` : `The ${party}`} ${CAUSES[cause]}. `, el("small", `Since ${formatTime(since)}`)));

export function table(label, columns, rows) {
  const head = el("thead", el("tr", columns.map((name) => el("th", { scope: "col" }, name))));
  const lines = rows.map(([first, ...cells]) =>
    el("tr", el("th", { scope: "row" }, first), cells.map((cell, index) => el("td", { "data-label": columns[index + 1] }, cell))));
  return el("div.table-responsive", { tabindex: 0, role: "group", "aria-label": label }, el("table.table.stacks", head, el("tbody", lines)));
}

// A browser cannot point at an invalid field while it is folded away.
function unfold({ target }) {
  for (let section = target.closest("details"); section; section = section.parentElement.closest("details")) section.open = true;
}

export const field = (name, label, hint, attributes, control = "input") =>
  el("div.field",
    el("label.form-label", { for: name }, label),
    el(`${control}.form-control`, { id: name, name, required: true, autocomplete: "off", oninvalid: unfold, "aria-describedby": `${name}-hint`, ...attributes }),
    el("small", { id: `${name}-hint` }, hint));

export const choice = (name, value, checked, text, hint, type = "checkbox") =>
  el("label.choice", el("input", { type, name, value, checked }), el("span", text, el("small", hint)));

// A button that is disabled while `run(report)` runs. Its progress and any failure go into the element `status`.
export function action(selector, text, status, run) {
  const report = (progress) => fill(status, el("div.note.live", { role: "status" }, `${capitalize(progress)} …`));
  const onclick = async ({ currentTarget: button }) => {
    button.disabled = true;
    fill(status);
    await run(report).catch((error) => fill(status, errorNote(error.message)));
    status.querySelector("[role=status]")?.remove();
    button.disabled = false;
  };
  return el(selector, { type: "button", onclick }, text);
}

// A button for what cannot be undone. It first turns into the `effect`, with a second button that runs it.
export function confirmation(text, effect, confirmText, run) {
  const status = el("div");
  const button = el("button.btn.bad", { type: "button", onclick: () => { button.replaceWith(question); question.focus(); } }, text);
  const back = () => { question.replaceWith(button); button.focus(); };
  const question = el("div.confirmation", { tabindex: -1 }, el("p", effect),
    el("div.actions.field", action("button.btn.bad", confirmText, status, run), el("button.btn", { type: "button", onclick: back }, "Back")), status);
  return button;
}
