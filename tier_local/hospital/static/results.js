// The final models: how they do on this hospital's patients, and their download.
import { call, download, find, listAll, runJob } from "./api.js";
import { linkTask } from "./pages.js";
import { action, body, capitalize, card, choice, confirmation, el, errorNote, facts, field, fold, formatCount, note, table } from "./ui.js";

const MODELS = { base: "Before training", alone: "Trained here alone", shared: "Shared model", personalized: "Personalized here" };
// Each metric's name, and 1 if higher is better, -1 if lower is.
const METRICS = {
  loss_nats: ["Loss", -1], accuracy: ["Accuracy", 1], f1: ["F1", 1], precision: ["Precision", 1], recall: ["Recall", 1],
  chrf: ["chrF", 1], rouge_l: ["ROUGE-L", 1], supported_numbers: ["Supported numbers", 1],
  exact_match: ["Exact match", 1], valid_json: ["Valid JSON", 1], auroc: ["AUROC", 1], auprc: ["AUPRC", 1],
  c_index: ["C-index", 1], brier: ["Brier score", -1], mse: ["Mean squared error", -1], mae: ["Mean absolute error", -1],
  oe_ratio: ["Observed / expected"], calibration_slope: ["Calibration slope"],
};
const nameMetric = (metric) => METRICS[metric]?.[0] ?? metric;
const hasInterval = ({ low, high }) => low !== null && high !== null;
const format = (each) =>
  each.value === null ? "–" : each.value.toFixed(3) + (hasInterval(each) ? ` [${each.low.toFixed(3)}, ${each.high.toFixed(3)}]` : "");

function judge({ difference }, metric) {
  const direction = METRICS[metric]?.[1];
  if (!direction || !hasInterval(difference)) return "These records cannot show whether the shared model is better than training alone.";
  if (difference.low <= 0 && difference.high >= 0) return "The shared model and training alone do not differ beyond chance.";
  return `The shared model is ${difference.low * direction > 0 ? "better" : "worse"} than training alone.`;
}

function judgeTrivial({ description, metric, metrics, verdicts }) {
  const verdict = `The shared model is ${verdicts.shared} than ${description}: ${nameMetric(metric)} ${metrics[metric].toFixed(3)}.`;
  return verdicts.shared === "better" ? el("p", verdict) : note("warn", verdict);
}

// A forest plot: one row for each model, with a dashed line at the value of training alone.
function plot(result, metric) {
  const rows = Object.entries(result.models).map(([model, metrics]) => [model, metrics[metric]]).filter(([, each]) => each.value !== null);
  const ends = rows.flatMap(([, each]) => (hasInterval(each) ? [each.low, each.value, each.high] : [each.value]));
  const [low, high] = [Math.min(...ends), Math.max(...ends)];
  const x = (value) => `${high > low ? 6 + (88 * (value - low)) / (high - low) : 50}%`;
  const alone = x(result.models[result.reference][metric].value);
  const draw = ([model, each]) => [
    el("span", MODELS[model]),
    el(`svg.${model === "shared" ? "live" : "neutral"}`, { "aria-hidden": "true" },
      el("line.reference", { x1: alone, x2: alone, y1: 0, y2: "100%" }),
      hasInterval(each) && el("line", { x1: x(each.low), x2: x(each.high), y1: "50%", y2: "50%" }),
      el("circle", { cx: x(each.value), cy: "50%", r: 6 })),
    el("span.num", format(each)),
  ];
  const ticks = [...new Set([low, (low + high) / 2, high])].map((value) => el("text", { x: x(value), y: 16 }, value.toFixed(2)));
  const direction = { 1: "; higher is better", "-1": "; lower is better" }[METRICS[metric]?.[1]] ?? "";
  const patients = result.patients ? ` of ${formatCount(result.patients)} patients` : "";
  return el("figure.comparison",
    el("div", rows.map(draw), el("span"), el("svg.axis", { "aria-hidden": "true" }, ticks)),
    el("figcaption.muted", `${nameMetric(metric)} on ${formatCount(result.records)} test records${patients}${direction}. Lines are 95% confidence intervals.`));
}

function compare(result) {
  const metrics = Object.keys(result.models[result.reference]);
  const main = metrics.find((metric) => result.models[result.reference][metric].value !== null);
  const rows = metrics.map((metric) => [nameMetric(metric), ...Object.values(result.models).map(({ [metric]: each }) =>
    [format(each), each.difference && el("small", `Δ ${format(each.difference)}`)]),
    result.trivial?.metrics[metric]?.toFixed(3) ?? "–"]);
  const list = (texts) => texts.length > 0 && el("ul.plain.muted", texts.map((text) => el("li", `${capitalize(text)}.`)));
  return [
    result.trivial && judgeTrivial(result.trivial),
    main && [el("p.lead", judge(result.models.shared[main], main)), plot(result, main)],
    list([...result.notes, ...result.relaxed_rules.map((rule) => `relaxed: ${rule}`)]),
    fold("All metrics, and their differences (Δ) from training alone",
      table("Comparison", ["Metric", ...Object.keys(result.models).map((model) => MODELS[model]), "Trivial answer"], rows),
      list(Object.entries(result.calibrations).map((entry) => entry.join(": ")))),
  ];
}

// The site cannot read the chain, so the staff bring the model's digest from the dashboard.
function askForDigest(task) {
  const digest = field(`digest-${task.spec_digest}`, "The model's digest on the hub's dashboard",
    "Copy it from the model's page there. The site compares it with the model that your network delivered.", { spellcheck: "false" });
  const trust = choice("trust_network", "true", false, "Trust my network instead", "It could have delivered another model.");
  const readQuery = () => {
    const value = digest.querySelector("input").value.trim().toLowerCase();
    if (!value && trust.querySelector("input").checked) return "trust_network=true";
    if (!/^(0x)?[0-9a-f]{64}$/.test(value)) throw new Error("Enter the model's digest, which has 64 digits and letters, or choose to trust your network.");
    return `model_digest=${value}`;
  };
  return { fields: [digest, trust], readQuery };
}

function describeModels(task, model, result, { token, refresh }) {
  const path = `tasks/${task.spec_digest}`;
  const status = el("div");
  const isAllowed = token.scope === "policy";
  const isOutdated = model && result && result.adapter_digests.shared !== model.digest;
  const { fields, readQuery } = askForDigest(task);
  const save = (selector, text, adapter, name) => action(selector, text, status, async (report) => {
    const address = `${path}/export?adapter=${adapter}`;
    await runJob(report, adapter === "consortium" ? `${address}&${readQuery()}` : address, "POST");
    report("downloading");
    await download(address, `${task.name}-${name}.zip`);
  });
  const saveOwn = (text, adapter) => save("button.btn", text, adapter, `${task.party_name}-${adapter}`);
  const personalize = async (report) => runJob(report, `${path}/personalization?${readQuery()}`, "POST").then(refresh);
  const mayCompare = isAllowed && task.grant && model && (!result || isOutdated);
  return [
    model && [
      el("h3", "The consortium's model"),
      el("p", model.protection),
      fold("The model's digest", facts([["As your network delivered it", el("code", model.digest)]])),
      isAllowed && fields,
      isAllowed && el("div.field", save("button.btn.btn-primary", "Download the consortium's model", "consortium", "consortium")),
    ],
    (result || mayCompare) && el("h3", "Your hospital's own models"),
    isOutdated && note("warn", "These are built on another model than the network has last delivered."),
    result && [
      el("p", "They were fitted to your records without noise, so no differential privacy covers them. Protect them like the records. "
        + "Your shared model is the consortium's, adjusted to your patients."),
      compare(result),
      isAllowed && el("div.actions.field", saveOwn("Download your adjusted model", "shared"), saveOwn("Download your personalized model", "personalized")),
    ],
    mayCompare && el("div.field",
      action("button.btn", "Compare with training alone", status, personalize),
      el("small", "The comparison trains on your records for about as long as the task did. Nothing is sent.")),
    status,
    isAllowed
      ? el("div.actions.spaced", confirmation("Delete the models", "The consortium's model and your own ones are deleted from this site.",
        `Delete the models of ${task.name}`, () => call(`${path}/model`, "DELETE").then(refresh)))
      : el("p.muted", "Comparing, downloading and deleting need the scope policy."),
  ];
}

async function describeResult(task, tasks, context) {
  const title = linkTask(tasks, task.spec_digest);
  try {
    const [model, result] = await Promise.all(["model", "comparison"].map((part) => find(`tasks/${task.spec_digest}/${part}`)));
    return (model || result) && card(title, body(describeModels(task, model, result, context)));
  } catch (error) {
    return card(title, body(errorNote(error.message)));
  }
}

export async function results(context) {
  const tasks = await listAll("tasks");
  const cards = await Promise.all(tasks.map((task) => describeResult(task, tasks, context)));
  return {
    title: "Results",
    lead: "The consortium's final models, and how they do on this hospital's test records.",
    content: cards.some(Boolean) ? cards : note("neutral", "A model appears here when its task has finished."),
  };
}
