// Withdrawals of consent. The page shows their effects first, and erases only on confirmation.
import { call, listAll } from "./api.js";
import { linkTask } from "./pages.js";
import { action, body, card, el, facts, field, fill, formatCount, formatTime, note, table } from "./ui.js";

function describe(report, tasks) {
  const rounds = report.rounds.map((each) => [linkTask(tasks, each.task_digest), each.round, each.use, formatCount(each.records), formatTime(each.time_unix_s)]);
  const fate = report.is_withdrawn ? "are erased" : "will be erased too";
  return [
    el("div.field", facts([
      ["Patients", formatCount(report.patients)],
      ...Object.entries(report.records_by_dataset).map(([name, count]) => [`Records in ${name}`, formatCount(count)]),
    ])),
    report.patients_not_found > 0 && note("warn", `The site knows no record of ${formatCount(report.patients_not_found)} of these patients. Check the identifiers; later uploads leave them out either way.`),
    report.identical_records_kept > 0 && el("p", `${formatCount(report.identical_records_kept)} records of other patients have the same content, and stay. If one person has several identifiers, withdraw each.`),
    report.blocked_datasets.map((name) => note("warn", `${name} names no patients, so their records there cannot be found. After a withdrawal, no task can use it until you replace it with a file that has a patient column.`)),
    report.personalized_tasks.map((digest) => note("warn", "Your hospital's own models for ", linkTask(tasks, digest), ` were built with these records, and ${fate}. The consortium's model stays.`)),
    rounds.length > 0 ? el("div.field", table("Rounds that used the records", ["Task", "Round", "Use", "Records", "Time"], rounds)) : el("p", "No round has used their records."),
  ];
}

const describeNotices = ({ notices }) => notices.length > 0 && [
  el("p", "A model that was trained on them does not forget. Ask your network's operator to run this, which names no patient:"),
  notices.map((each) => el("p", el("code", `collegium node withdraw --task ${each.task_digest} --round ${each.parent_digest} --records ${each.records}`))),
];

export async function withdrawals() {
  const tasks = await listAll("tasks");
  const [status, result] = [el("div"), el("div")];

  async function erase(patients) {
    const report = await call("withdrawals", "POST", { patients });
    form.reset();
    fill(result, card("Withdrawn", body(
      note("good", `${formatCount(report.records_erased)} records are erased, and later uploads leave these patients out. Delete them from your own exports too, and back up the site.`),
      describe(report, tasks),
      describeNotices(report))));
  }

  async function preview() {
    const text = form.elements.patients.value;
    const patients = text.split("\n").filter((line) => line.trim());
    if (patients.length === 0) throw new Error("Enter at least one identifier.");
    const [report, progress] = [await call("withdrawals", "POST", { patients, dry_run: true }), el("div")];
    if (text !== form.elements.patients.value) return;
    fill(result, card("What this would do", body(
      describe(report, tasks),
      el("p", "A withdrawal cannot be undone."),
      el("div.field", action("button.btn.bad", "Withdraw and erase", progress, () => erase(patients))),
      progress)));
  }

  const onchange = async ({ target: { files: [file] } }) => file && (form.elements.patients.value = await file.text());
  const form = el("form.card-body", { oninput: () => fill(result), onsubmit: (event) => event.preventDefault() },
    field("patients", "Patients' identifiers", "One per line, as in your exports. The site keeps only keyed hashes.", { rows: 5, spellcheck: "false" }, "textarea"),
    field("list", "Or a text file of them", "Such as a whole opt-out list.", { type: "file", required: false, onchange }),
    el("div.field", action("button.btn.btn-primary", "Show the effects", status, preview)),
    status);
  return {
    title: "Withdrawals",
    lead: "Erase the records of patients who have withdrawn their consent.",
    content: el("div.narrow", card("Patients", form), result),
  };
}
