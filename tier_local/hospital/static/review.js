// The review of a task. An approval takes two steps, so that it grants exactly the terms that were shown.
import { call, find, listAll, runJob } from "./api.js";
import { action, body, card, choice, describeOwnWait, el, errorNote, facts, field, fill, fold, formatCount, getOwnCause, listWaits, note, stateTag } from "./ui.js";

const APPROVAL = "The approval";
const MAX_PRINTED_ROWS = 30;
const USES = [
  ["train", "Training", "Sends changes to the model."],
  ["evaluate", "Voting", "Judges other networks' proposals."],
  ["statistics", "Statistics", "Sends counts."],
  ["validate", "Validation", "Sends a model's results on your patients."],
];
const OUTSIDE_START = "Your site cannot recompute the weights with which this task starts, and crafted ones could copy records into an update. "
  + "If you trust the author, go back and accept the initial adapter under More options.";

const listFacts = (section) => facts(Object.entries(section));
const listWarnings = (warnings) => warnings.map((risk) => note("warn", risk.message));
const summarize = ({ summary }) => el("dl.summary", Object.entries(summary).map(([question, sentence]) => [el("dt", question), el("dd", sentence)]));
const screenOnly = (content) => el("div.screen-only", content);
// A section that would take the printout beyond two pages. One line there says that it is missing.
const foldUnprinted = (title, content) => [screenOnly(fold(title, content)), el("p.print-only", el("strong", title), ": not printed; see the console.")];

function listDetails(task) {
  const sections = Object.entries(task.details).filter(([title]) => title !== APPROVAL).map(([title, section]) =>
    (Object.keys(section).length > MAX_PRINTED_ROWS ? foldUnprinted : fold)(title, listFacts(section)));
  return [sections, task.terms.length > 0 && foldUnprinted("The consortium's terms", el("ul.plain", task.terms.map((text) => el("li", text))))];
}

function describePlugin(plugin, isApproved) {
  const list = (items) => (items.length ? items.map((each) => el("div", each)) : "None");
  return card(`Its plugin, ${plugin.name}`, body(
    plugin.warnings.map((text) => note("warn", text)),
    el("p", isApproved ? "Your hospital has approved it." : "It is not approved. Your operator must read its source, and approve it."),
    foldUnprinted("Its contents", facts([["Files", list(Object.keys(plugin.files))], ["Locked packages", list(Object.keys(plugin.locked))]]))));
}

function chooseDataset(task, datasets) {
  const options = new Map([[task.default_dataset, `New: ${task.default_dataset}`]]);
  for (const { name, records } of datasets) options.set(name, `${name} (${formatCount(records)} records)`);
  return el("div.field",
    el("label.form-label", { for: "dataset" }, "Data set"),
    el("select.form-control", { id: "dataset", name: "dataset" }, [...options].map(([value, text]) => el("option", { value }, text))),
    el("small", "A new data set gets its records after the approval."));
}

function listChoices(task, datasets) {
  const { grant } = task;
  const accept = (name, text, hint) => choice("accept_weights", name, grant?.outside_weights?.includes(name), text, hint);
  return [
    chooseDataset(task, datasets),
    task.has_base_model && accept("base-model", "I trust the base model's publisher", "A crafted model could copy records into what is sent."),
    task.noise_peers.length > 0 && el("fieldset.field", el("legend", "Hospitals that you rely on"),
      task.noise_peers.map((name) => choice("rely_on", name, grant?.relies_on?.includes(name), name, "It adds a share of your patients' noise."))),
    fold("More options",
      el("fieldset.field", el("legend", "Uses"), USES.map(([use, ...texts]) => choice("use", use, grant?.uses.includes(use) ?? (!task.is_feasibility || use === "statistics"), ...texts))),
      field("rounds", "Rounds", "Compare with the number that the council signed.", { type: "number", min: 1, value: grant?.rounds ?? task.planned_rounds }),
      field("days", "Days", "From today until the approval expires.", { type: "number", min: 1, value: 90 }),
      accept("initial-adapter", "I trust the author's initial adapter", "Only needed if your site cannot recompute it.")),
  ];
}

const listNewWarnings = (task, planned) => listWarnings(planned.warnings.filter((risk) => !task.warnings.some((known) => known.message === risk.message)));

// `showPlan` makes the five sentences and the printout describe a planned approval, or with null the current state.
function buildDecision(task, datasets, { token, refresh }, showPlan) {
  const path = `tasks/${task.spec_digest}`;
  const status = el("div");
  const panel = el("div.card-body", { tabindex: -1 });
  const show = (...content) => {
    fill(status);
    fill(panel, content, status);
    panel.focus();
  };
  const goBack = () => {
    showPlan(null);
    show(form);
  };
  const confirm = (content, selector, text, run) =>
    show(content, el("div.actions.field", run && action(selector, text, status, run), el("button.btn", { type: "button", onclick: goBack }, "Back")));

  async function offerWaiver(dataset) {
    const waiver = await call(`datasets/${dataset}/waiver`);
    const mayWaive = token.scope === "policy";
    confirm([
      errorNote(`This cannot be approved unless the hospital waives differential privacy for ${dataset}.${mayWaive ? "" : " That needs the scope policy."}`),
      waiver.disclosure.map((text) => el("p", text.replace(/^- /, ""))),
    ], "button.btn.bad", "Waive differential privacy",
    mayWaive && (() => call(`datasets/${dataset}/waiver`, "PUT", { disclosure_digest: waiver.disclosure_digest }).then(preview)));
  }

  async function preview() {
    const query = new URLSearchParams(new FormData(form));
    // To the API, no use means all of them.
    if (!query.has("use")) throw new Error("Choose at least one use.");
    const runsModel = task.has_base_model && query.getAll("use").some((use) => use !== "statistics");
    if (runsModel && !query.getAll("accept_weights").includes("base-model")) throw new Error("The task can run only if you trust its base model's publisher.");
    const planned = await call(`${path}?${query}`);
    showPlan(planned);
    if (planned.needs_waiver) return offerWaiver(query.get("dataset"));
    const dataset = datasets.find((each) => each.name === query.get("dataset"));
    const approve = (report) => runJob(report, `${path}/approval?${query}`, "PUT").then(refresh,
      (error) => Promise.reject(error.code === "outside_initial_adapter" ? new Error(OUTSIDE_START) : error));
    confirm([
      el("div.field", listFacts(planned.details[APPROVAL])),
      planned.details[APPROVAL].Forecast && el("div.field",
        action("button.btn", "Time a round", status, (report) => runJob(report, `${path}/forecast?${query}`, "POST").then(preview))),
      el("p", dataset ? `The data set has ${formatCount(dataset.records)} records.` : "The data set is new.",
        " The approval also covers records that your operator later registers there for this task.",
        task.terms.length > 0 && " It accepts the consortium's terms too."),
      listNewWarnings(task, planned),
      planned.conflict && errorNote(`This cannot be approved: ${planned.conflict}`),
    ], "button.btn.btn-primary", "Approve", !planned.conflict && approve);
  }

  const onsubmit = (event) => {
    event.preventDefault();
    preview().catch((error) => fill(status, errorNote(error.message)));
  };
  const effect = task.grant ? "The approval ends, and work stops, even within a round. What was sent cannot be taken back." : "The task gets no records. You can still approve it later.";
  const refuse = () => confirm(el("p", effect), "button.btn.bad", "Refuse the task", () => call(`${path}/refusal`, "PUT").then(refresh));
  const form = el("form", { onsubmit },
    listChoices(task, datasets),
    el("div.actions.field",
      el("button.btn.btn-primary", "Review the approval"),
      task.state !== "refused" && el("button.btn.bad", { type: "button", onclick: refuse }, "Refuse")));
  fill(panel, form, status);
  return panel;
}

// What an approved task still needs from the operator: its base model, and its data set's first records.
function buildPreparation(task, datasets, { token, refresh }) {
  const path = `tasks/${task.spec_digest}`;
  const status = el("div");
  const fetchModel = (report) => runJob(report, `${path}/base-model`, "POST");
  if (getOwnCause(task) === "model_missing") {
    return card("Next step", body(el("div.field", action("button.btn.btn-primary", "Fetch the base model", status, (report) => fetchModel(report).then(refresh))), status));
  }
  if (task.state !== "approved" || datasets.some((each) => each.name === task.grant.dataset)) return null;

  async function upload(report) {
    const values = new FormData(form);
    if (!values.get("records").name) throw new Error("Choose a file.");
    // The check needs the model's tokenizer.
    if (task.has_base_model) await fetchModel(report);
    report("uploading");
    const query = new URLSearchParams({ register: true, one_row_per_person: values.has("single") });
    const { usable, rejected, warnings, identifiers, forecast } = await runJob(report, `${path}/dataset?${query}`, "POST", values.get("records"));
    const found = Object.keys(identifiers ?? {});
    fill(form,
      note("good", `${formatCount(usable)} records are registered as ${task.grant.dataset}.`),
      forecast && el("p", `Forecast: ${forecast}.`),
      [...rejected.map((each) => `${formatCount(each.records)} rejected: ${each.reason}`), ...warnings].map((text) => note("warn", text)),
      found.length > 0 && note("warn", `The records seem to contain direct identifiers, which a model may memorize: ${found.join(", ")}.`),
      el("button.btn", { type: "button", onclick: refresh }, "Done"));
  }

  const form = el("form.card-body",
    field("records", "Records", "JSON, CSV, Excel, Parquet or zipped images. They stay on the hospital's machine.", { type: "file" }),
    token.scope === "policy" && choice("single", "true", false, "No person has several rows", "Needed if the file has no patient column."),
    el("div.field", action("button.btn.btn-primary", "Upload the records", status, upload)),
    status);
  return card("Next step", form);
}

export async function review(context) {
  const { argument, token } = context;
  if (!/^0x[0-9a-f]{64}$/.test(argument)) throw new Error("This is not the address of a task.");
  const [task, datasets, policy] = await Promise.all([call(`tasks/${argument}`), listAll("datasets"), call("policy")]);
  const plugin = task.plugin && await find(`plugins/${task.plugin}`).then(
    (found) => found && describePlugin(found, policy.plugins?.includes(task.plugin)),
    (error) => card("Its plugin", body(errorNote(error.message))));
  const [summary, plan] = [body(), el("div.print-only")];
  const showPlan = (planned) => {
    fill(summary, summarize(planned ?? task));
    fill(plan, planned
      ? card("Planned approval, not yet given", body(listFacts(planned.details[APPROVAL]), listNewWarnings(task, planned)))
      : !task.grant && el("p", "The task is not approved. To print a planned approval too, first press Review the approval."));
  };
  showPlan(null);
  const mayDecide = ["review", "policy"].includes(token.scope);
  const mayPrepare = ["operate", "policy"].includes(token.scope);
  return {
    title: task.name,
    tag: stateTag(task),
    content: el("div.columns.review",
      el("div",
        el("section.card", { "aria-label": "Summary" }, summary),
        task.warnings.length > 0 && card("Warnings", body(listWarnings(task.warnings))),
        plugin,
        card("Details", body(listDetails(task), el("small", "The task's name and all quoted text come from its author.")))),
      el("div",
        screenOnly([
          mayPrepare && task.grant && buildPreparation(task, datasets, context),
          card(task.state === "offered" ? "Decision" : "Change the decision",
            mayDecide ? buildDecision(task, datasets, context, showPlan) : body("To decide here, sign in with the scope review or policy.")),
          (describeOwnWait(task) || task.waits.length > 0) && card("Waiting for", body(el("div", describeOwnWait(task)), listWaits(task))),
        ]),
        task.grant && card("Approval", body(listFacts(task.details[APPROVAL]))),
        plan,
        el("button.btn", { onclick: () => print() }, "Print"))),
  };
}
