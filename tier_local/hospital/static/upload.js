// The upload of a task's records. A file is checked first, and registered exactly as it was checked.
import { call, listAll, runJob } from "./api.js";
import { buildMapping } from "./mapping.js";
import { action, body, capitalize, card, choice, el, errorNote, facts, field, fill, fold, formatCount, note, table } from "./ui.js";
import { reword } from "./words.js";

const COLUMNS = "Columns, labels and units";

export function describeReport({ usable, withdrawn, rejected, warnings, identifiers }) {
  const total = rejected.reduce((sum, each) => sum + each.records, usable + withdrawn);
  const rows = rejected.map(({ reason, records, first }) => [reword(reason), formatCount(records), first.join(", ") + (records > first.length ? ", …" : "")]);
  if (withdrawn > 0) rows.push(["consent was withdrawn", formatCount(withdrawn), "–"]);
  const found = Object.entries(identifiers).map(([kind, count]) => `${kind} (${formatCount(count)})`);
  return [
    el("p.lead", `${formatCount(usable)} of ${formatCount(total)} records are usable.`),
    rows.length > 0 && el("div.field", table("Records that are left out", ["Left out because", "Records", "Where"], rows)),
    warnings.map((text) => note("warn", reword(text))),
    found.length > 0 && note("warn", `The records seem to contain direct identifiers, which a model may memorize: ${found.join(", ")}.`),
  ];
}

function describePreview({ problem, report, formats, columns, patients, labels, revoked, extended }, tasks) {
  const nameTasks = (text) => text.replace(/0x[0-9a-f]{64}/g, (digest) => `${tasks.find((each) => each.spec_digest === digest)?.name ?? ""} ${digest.slice(0, 10)}`.trim());
  const list = (entries, join) => Object.entries(entries).map((entry) => el("div", join(...entry)));
  return [
    problem && errorNote(`These records cannot be registered: ${nameTasks(problem.detail)}`),
    report && [
      describeReport(report),
      el("div.field", facts([
        ["File", `${report.files.join(", ")} (${formats.join("; ")})`],
        ["Columns", list(columns, (role, names) => (role === names.join() ? role : `${role}: ${names.join(", ")}`))],
        ["Patients", patients === null ? "No patient column" : formatCount(patients)],
        ...(Object.keys(labels).length > 0 ? [["Labels", list(labels, (label, count) => `${label}: ${formatCount(count)}`)]] : []),
      ])),
    ],
    revoked.map((text) => note("warn", `This ends ${nameTasks(text)}.`)),
    extended.map((text) => note("neutral", `${capitalize(nameTasks(text))} will cover these records.`)),
  ];
}

function listReplacements(dataset, mayReplace) {
  if (!mayReplace) return note("warn", "An approval is about particular patients, so replacing the records with others needs the scope policy.");
  const option = (...texts) => choice("replacement", texts[0], false, texts[1], texts[2], "radio");
  return (dataset.privacy_waived || dataset.tasks.length > 1) && el("fieldset.field", el("legend", "The file has"),
    option("refresh", "A later export of the same patients", "All approvals and any waiver carry over."),
    option("revoke_others", "Other patients", "Any waiver and the other tasks' approvals end."));
}

export async function upload({ argument, token }) {
  if (!/^0x[0-9a-f]{64}$/.test(argument)) throw new Error("This is not the address of a task.");
  const path = `tasks/${argument}`;
  const [task, datasets, tasks] = await Promise.all([call(path), listAll("datasets"), listAll("tasks")]);
  if (!task.grant) throw new Error("A task gets records only once it is approved.");
  const stored = datasets.find((each) => each.name === task.grant.dataset && each.records > 0);
  const [status, result, columns, names] = [el("div"), el("div"), el("div"), el("datalist", { id: "found-columns" })];
  let mapping, listedFile, hasModel = !task.has_base_model, edits = 0;

  function readFile() {
    const [file] = form.elements.records.files;
    if (!file) throw new Error("Choose a file.");
    return file;
  }

  // The assignments stay when another file is chosen.
  async function listColumns() {
    const file = readFile();
    if (file === listedFile) return;
    const { wanted, found } = await call(`${path}/dataset-columns?${new URLSearchParams({ file_name: file.name })}`, "POST", file);
    fill(names, found.map((value) => el("option", { value })));
    fill(columns, el("p", `${file.name} has: ${found.join(", ")}.`), (mapping ??= buildMapping(wanted)).content);
    listedFile = file;
  }
  const showColumns = () => assignments.open && listColumns().catch((error) => (mapping ? columns.firstChild.replaceWith(errorNote(error.message)) : fill(columns, errorNote(error.message))));

  async function register(file, query, report) {
    report("uploading");
    const done = await runJob(report, `${path}/dataset?${query}&register=true`, "POST", file);
    form.closest(".card").remove();
    fill(result, card("Registered", body(
      note("good", `${formatCount(done.usable)} records are registered as ${task.grant.dataset}.`),
      describeReport(done),
      done.forecast && el("p", `Forecast: ${done.forecast}.`),
      el("a.btn.btn-primary", { href: `#/tasks/${argument}` }, "Done"))));
  }

  async function check(report) {
    fill(result);
    if (!form.reportValidity()) return;
    const [file, values, checkedEdits] = [readFile(), new FormData(form), edits];
    const query = new URLSearchParams({ file_name: file.name, one_row_per_person: values.has("single"), mapping: mapping?.toToml(values) ?? "" });
    if (values.has("replacement")) query.set(values.get("replacement"), true);
    // The check needs the model's tokenizer.
    hasModel ||= await runJob(report, `${path}/base-model`, "POST");
    report("uploading");
    const preview = await runJob(report, `${path}/dataset-preview?${query}`, "POST", file);
    if (edits !== checkedEdits) throw new Error("The form was changed during the check. Check the file again.");
    const progress = el("div");
    fill(result, card("Result of the check", body(
      describePreview(preview, tasks),
      !preview.problem && [
        el("p", stored ? `They replace the ${formatCount(stored.records)} records of ${stored.name}.` : "Nothing is stored yet. Once they are registered, the task can use them."),
        el("div.field", action("button.btn.btn-primary", stored ? "Replace the records" : "Register the records", progress, (tell) => register(file, query, tell))),
      ],
      progress)));
    result.scrollIntoView({ block: "nearest" });
  }

  const assignments = Object.assign(fold(COLUMNS, names, columns), { ontoggle: showColumns });
  const oninput = () => {
    edits += 1;
    fill(result);
  };
  const form = el("form.card-body", { oninput, onsubmit: (event) => event.preventDefault() },
    field("records", "Records", "JSON, CSV, Excel, Parquet or zipped images. They stay on the hospital's machine.", { type: "file", required: false, onchange: showColumns }),
    token.scope === "policy" && choice("single", "true", stored?.one_row_per_person, "No person has several rows", "Needed if the file has no patient column."),
    stored && listReplacements(stored, token.scope === "policy"),
    assignments,
    el("div.field", action("button.btn.btn-primary", "Check the file", status, check)),
    status);
  return {
    title: `Records for ${task.name}`,
    lead: `The data set ${task.grant.dataset} has ${stored ? formatCount(stored.records) : "no"} records.`,
    content: el("div.narrow", card("File", form), result),
  };
}
