// The decision about a task. An approval takes two steps, so that it grants exactly the terms that were shown.
import { call, runJob } from "./api.js";
import { action, choice, el, errorNote, facts, field, fill, fold, formatCount, formatTime, isExpired, note } from "./ui.js";

export const APPROVAL = "The approval";
const [DEFAULT_DAYS, MAX_DAYS, MAX_ROUNDS] = [90, 730, 1000];
const USES = [
  ["train", "Training", "Sends changes to the model."],
  ["evaluate", "Voting", "Judges other networks' proposals."],
  ["statistics", "Statistics", "Sends counts."],
  ["validate", "Validation", "Sends a model's results on your patients."],
];
const OUTSIDE_START = "Your site cannot recompute the weights with which this task starts, and crafted ones could copy records into an update. "
  + "If you trust the author, go back and accept the initial adapter under More options.";

export const listFacts = (section) => facts(Object.entries(section));
export const listWarnings = (warnings) => warnings.map((risk) => note("warn", risk.message));
export const listNewWarnings = (task, planned) => listWarnings(planned.warnings.filter((risk) => !task.warnings.some((known) => known.message === risk.message)));
export const listDisclosure = (waiver) => waiver.disclosure.map((text) => el("p", text.replace(/^- /, "")));

function chooseDataset(task, datasets) {
  const options = new Map([[task.default_dataset, `New: ${task.default_dataset}`]]);
  for (const { name, records, privacy_waived: isWaived } of datasets) options.set(name, `${name} (${formatCount(records)} records${isWaived ? ", privacy waived" : ""})`);
  return el("div.field",
    el("label.form-label", { for: "dataset" }, "Data set"),
    el("select.form-control", { id: "dataset", name: "dataset" }, [...options].map(([value, text]) => el("option", { value }, text))),
    el("small", "A new data set gets its records after the approval."));
}

function chooseDays(task) {
  const limits = { type: "number", min: 1, max: MAX_DAYS };
  if (isExpired(task)) return field("days", "Days", "The approval has expired. Enter for how long to renew it.", limits);
  const hint = task.grant ? `From today. If empty, the approval still expires on ${formatTime(task.grant.expires_unix_s)}.` : "From today until the approval expires.";
  return field("days", "Days", hint, { ...limits, required: !task.grant, value: !task.grant && DEFAULT_DAYS });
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
      field("rounds", "Rounds", "Compare with the number that the council signed.", { type: "number", min: 1, max: MAX_ROUNDS, value: grant?.rounds ?? task.planned_rounds }),
      chooseDays(task),
      accept("initial-adapter", "I trust the author's initial adapter", "Only needed if your site cannot recompute it.")),
  ];
}

function readChoices(task, form) {
  const query = new URLSearchParams(new FormData(form));
  if (!query.has("use")) throw new Error("Choose at least one use.");
  const runsModel = task.has_base_model && query.getAll("use").some((use) => use !== "statistics");
  if (runsModel && !query.getAll("accept_weights").includes("base-model")) throw new Error("The task can run only if you trust its base model's publisher.");
  // The API keeps what is left out, and takes an empty value for an empty list.
  if (!query.get("days")) query.delete("days");
  for (const [list, granted] of [["accept_weights", task.grant?.outside_weights], ["rely_on", task.grant?.relies_on]]) {
    // What the form does not offer, nobody has unticked.
    const offered = [...form.querySelectorAll(`[name=${list}]`)].map((each) => each.value);
    for (const value of granted ?? []) if (!offered.includes(value)) query.append(list, value);
    if (!query.has(list)) query.set(list, "");
  }
  return query;
}

const describeChanges = ({ changes }) =>
  (Object.keys(changes).length > 0 ? el("div.note.live.changes", el("p", el("strong", "What this changes")), listFacts(changes)) : note("neutral", "The terms of the approval stay as they are."));

// `showPlan` makes the summary and the printout describe a planned approval, or with null the current state.
export function buildDecision(task, datasets, { token, refresh }, showPlan) {
  const path = `tasks/${task.spec_digest}`;
  const seen = `decision_digest=${task.decision_digest}`;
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
  const showConflict = () => show(
    errorNote("Somebody else has decided about this task since you opened it. Their decision stands, and yours was not stored."),
    el("button.btn.btn-primary", { type: "button", onclick: refresh }, "Show the current decision"));
  const settle = (decision) => decision.then(refresh, (error) => {
    if (error.code === "decided_meanwhile") return showConflict();
    throw error.code === "outside_initial_adapter" ? new Error(OUTSIDE_START) : error;
  });

  async function preview() {
    const query = readChoices(task, form);
    const planned = await call(`${path}?${query}`);
    if (planned.decision_digest !== task.decision_digest) return showConflict();
    const name = query.get("dataset");
    const waiver = planned.needs_waiver && await call(`datasets/${name}/waiver`);
    const mayApprove = waiver ? token.scope === "policy" : !planned.conflict;
    const records = datasets.find((each) => each.name === name)?.records;
    const approve = (report) => settle(runJob(report, `${path}/approval?${query}&${seen}${waiver ? `&disclosure_digest=${waiver.disclosure_digest}` : ""}`, "PUT"));
    showPlan(planned, waiver);
    confirm([
      task.grant && describeChanges(planned),
      el("div.field", listFacts(planned.details[APPROVAL])),
      planned.details[APPROVAL].Forecast && el("div.field",
        action("button.btn", "Time a round", status, (report) => runJob(report, `${path}/forecast?${query}`, "POST").then(preview))),
      el("p", records ? `The data set has ${formatCount(records)} records.` : "The data set has no records yet.",
        " The approval also covers records that your operator later registers there for this task.",
        task.terms.length > 0 && " It accepts the consortium's terms too."),
      listNewWarnings(task, planned),
      waiver
        ? [errorNote(`This cannot be approved unless the hospital waives differential privacy for ${name}.${mayApprove ? "" : " That needs the scope policy."}`), listDisclosure(waiver)]
        : planned.conflict && errorNote(`This cannot be approved: ${planned.conflict}`),
    ], ...(waiver ? ["button.btn.bad", "Waive differential privacy and approve"] : ["button.btn.btn-primary", "Approve"]), mayApprove && approve);
  }

  const onsubmit = (event) => {
    event.preventDefault();
    preview().catch((error) => fill(status, errorNote(error.message)));
  };
  const effect = task.grant
    ? "The approval ends, and work stops, even within a round. What was sent cannot be taken back. A delivered model stays."
    : "The task gets no records. You can still approve it later.";
  const refuse = () => confirm(el("p", effect), "button.btn.bad", "Refuse the task", () => settle(call(`${path}/refusal?${seen}`, "PUT")));
  const form = el("form", { onsubmit },
    listChoices(task, datasets),
    el("div.actions.field",
      el("button.btn.btn-primary", "Review the approval"),
      task.state !== "refused" && el("button.btn.bad", { type: "button", onclick: refuse }, "Refuse")));
  fill(panel, form, status);
  return panel;
}
