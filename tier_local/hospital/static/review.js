// The review of a task. An approval takes two steps, so that it grants exactly the terms that were shown.
import { call, listAll } from "./api.js";
import { action, body, card, choice, describeOwnWait, el, errorNote, facts, field, fill, listWaits, note, stateTag } from "./ui.js";

// The labels of the API's description, by section. Any other is listed under "How it trains".
const SECTIONS = {
  "Who asks, and why": /^(Stage|Asked by|Purpose|Task|Digest)$/,
  "What it reads": /^(Reads|Learns|Column \d+|Subgroups|Positive label|Prompt|System text|Records|Trainer reads|Plugin)$/,
  "What leaves the hospital, and who receives it": /^(Sends|Statistics|Validation|Recipients|Masking|Privacy)$/,
};
const TERMS = /^(Data set|Uses|Rounds|Noise|Days needed|Expires)$/;
const USES = [
  ["train", "Training", "Sends model updates."],
  ["evaluate", "Voting", "Sends the losses of proposed models."],
  ["statistics", "Statistics", "Sends counts."],
  ["validate", "Validation", "Sends a model's results on your patients."],
];

const parseRows = (task) => task.description.map((line) => line.match(/^(.*?):\s*(.*)$/s).slice(1));
const listTerms = (task) => facts(parseRows(task).filter(([label]) => TERMS.test(label)));
const listWarnings = (warnings) => warnings.map((risk) => note("warn", risk.message));

function describe(task) {
  // These come first in their sections, and their absence is worth saying.
  const rows = [...new Map([["Asked by"], ["Purpose", "The author states none."], ["Privacy", "No differential privacy, so no ε."], ...parseRows(task)])];
  const others = rows.filter(([label]) => ![TERMS, ...Object.values(SECTIONS)].some((each) => each.test(label)));
  return [
    Object.entries(SECTIONS).map(([title, labels]) => card(title, body(facts(rows.filter(([label]) => labels.test(label)))))),
    card("How it trains", body(facts(others))),
  ];
}

function describePlugin(plugin, isApproved) {
  const list = (items) => (items.length ? items.map((each) => el("div", each)) : "None");
  return card("Its plugin", body(plugin.warnings.map((text) => note("warn", text)), facts([
    ["Name", plugin.name],
    ["Approved", isApproved ? "Yes" : "No. Your operator must read its source, and approve it."],
    ["Files", list(Object.keys(plugin.files))],
    ["Locked packages", list(Object.keys(plugin.locked))],
  ])));
}

function buildDecision(task, datasets, refresh) {
  const { grant } = task;
  const path = `tasks/${task.spec_digest}`;
  const errors = el("div");
  const panel = el("div.card-body", { tabindex: -1 });
  const show = (...content) => {
    fill(errors);
    fill(panel, content, errors);
    panel.focus();
  };
  const confirm = (content, selector, text, target) =>
    show(content, el("div.actions.field",
      target && action(selector, text, errors, () => call(target, "PUT").then(refresh)),
      el("button.btn", { type: "button", onclick: () => show(form) }, "Back")));

  async function preview() {
    const query = new URLSearchParams(new FormData(form));
    // To the API, no use means all of them.
    if (!query.has("use")) throw new Error("Choose at least one use.");
    const planned = await call(`${path}?${query}`);
    const dataset = datasets.find((each) => each.name === query.get("dataset"));
    confirm([
      el("div.field", listTerms(planned)),
      el("p", dataset ? `The data set has ${dataset.records} records.` : "The data set is new.",
        " The approval also covers records that your operator later registers there for this task."),
      listWarnings(planned.warnings.filter((risk) => !task.warnings.some((known) => known.message === risk.message))),
      planned.conflict && errorNote(`This cannot be approved: ${planned.conflict}`),
    ], "button.btn.btn-primary", "Approve", !planned.conflict && `${path}/approval?${query}`);
  }

  const onsubmit = (event) => {
    event.preventDefault();
    preview().catch((error) => fill(errors, errorNote(error.message)));
  };
  const effect = grant ? "The approval ends, and work stops, even within a round. What was sent cannot be taken back." : "The task gets no records. You can still approve it later.";
  const refuse = () => confirm(el("p", effect), "button.btn.bad", "Refuse the task", `${path}/refusal`);
  const accept = (name, text, hint) => choice("accept_weights", name, grant?.outside_weights?.includes(name), text, hint);
  const names = datasets.map((each) => each.name);
  const form = el("form", { onsubmit },
    field("dataset", "Data set", `A new name${names.length ? `, or one of: ${names.join(", ")}` : ""}.`, { value: grant?.dataset, list: "datasets" }),
    el("datalist", { id: "datasets" }, names.map((value) => el("option", { value }))),
    el("fieldset.field", el("legend", "Uses"), USES.map(([use, ...texts]) => choice("use", use, grant?.uses.includes(use) ?? (!task.is_feasibility || use === "statistics"), ...texts))),
    field("rounds", "Rounds", "Compare with the number that the council signed.", { type: "number", min: 1, value: grant?.rounds ?? task.planned_rounds }),
    field("days", "Days", "From today until the approval expires.", { type: "number", min: 1, value: 90 }),
    el("fieldset.field", el("legend", "Weights that you trust"),
      task.has_base_model && accept("base-model", "The base model", "Needed to run it. Only if you trust its publisher."),
      accept("initial-adapter", "The author's initial adapter", "Only if your site cannot recompute it.")),
    task.noise_peers.length > 0 && el("fieldset.field", el("legend", "Hospitals that you rely on"),
      task.noise_peers.map((name) => choice("rely_on", name, grant?.relies_on?.includes(name), name, "It adds a share of your patients' noise."))),
    el("div.actions.field",
      el("button.btn.btn-primary", "Review the approval"),
      task.state !== "refused" && el("button.btn.bad", { type: "button", onclick: refuse }, "Refuse")));
  fill(panel, form, errors);
  return panel;
}

export async function review({ argument, token, refresh }) {
  if (!/^0x[0-9a-f]{64}$/.test(argument)) throw new Error("This is not the address of a task.");
  const [task, datasets, budget, policy] = await Promise.all([call(`tasks/${argument}`), listAll("datasets"), call("privacy"), call("policy")]);
  const plugin = task.plugin && await call(`plugins/${task.plugin}`).then(
    (found) => describePlugin(found, policy.plugins?.includes(task.plugin)),
    (error) => (error.status === 404 ? null : card("Its plugin", body(errorNote(error.message)))));
  const mayDecide = ["review", "policy"].includes(token.scope);
  const spent = `Each patient has a budget of ε = ${policy.privacy.max_total_epsilon}. The most that one has spent is ${(budget.total?.epsilon ?? 0).toFixed(2)}.`;
  return {
    title: task.name,
    tag: stateTag(task),
    lead: "What this task does with the hospital's records. Its name and all quoted text come from its author.",
    content: el("div.columns",
      el("div", task.warnings.length > 0 && card("Warnings", body(listWarnings(task.warnings))), describe(task), plugin),
      el("div",
        (describeOwnWait(task) || task.waits.length > 0) && card("Waiting for", body(el("div", describeOwnWait(task)), listWaits(task))),
        task.grant && card("Approval", body(listTerms(task))),
        el("div.screen-only", card(task.state === "offered" ? "Decision" : "Change the decision",
          mayDecide ? buildDecision(task, datasets, refresh) : body("To decide here, sign in with a review or a policy token."))),
        card("Budget", body(spent)))),
  };
}
