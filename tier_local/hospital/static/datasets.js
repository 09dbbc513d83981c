// The data sets: their records, their protection and the reasons why rows were left out.
import { call, find, listAll } from "./api.js";
import { linkTask } from "./pages.js";
import { body, card, confirmation, el, facts, fold, formatCount, formatTime, getOwnCause, mayOperate, note, tag } from "./ui.js";
import { describeReport } from "./upload.js";

const linkUpload = (digest, text) => el("a.btn", { href: `#/records/${digest}` }, text);

function listActions({ name, records, tasks: digests, privacy_waived: isWaived }, tasks, refresh) {
  const nameTask = (digest) => tasks.find((task) => task.spec_digest === digest)?.name ?? digest.slice(0, 10);
  const verb = records > 0 ? "Replace" : "Upload";
  const ends = digests.length > 0 ? ` The approvals of ${digests.map(nameTask).join(", ")} end.` : "";
  return el("div.actions.spaced",
    digests.map((digest) => linkUpload(digest, `${verb} the records${digests.length > 1 ? ` for ${nameTask(digest)}` : ""}`)),
    isWaived && confirmation("Revoke the waiver", "Work without differential privacy stops, even within a round. What was sent cannot be taken back.",
      "Require differential privacy", () => call(`datasets/${name}/waiver`, "DELETE").then(refresh)),
    records > 0 && confirmation("Delete", `The site's copy of these records is deleted, with any waiver.${ends}`,
      `Delete ${name}`, () => call(`datasets/${name}?revoke_tasks=${digests.length > 0}`, "DELETE").then(refresh)));
}

async function describeDataset(dataset, tasks, { token, refresh }) {
  const { name, records, patients, check } = dataset;
  // A report points to single rows, which a reviewer does not need.
  const report = check && token.scope !== "review" && await find(`datasets/${name}/report`);
  const checked = check
    ? [["Checked", `${formatTime(check.time_unix_s)}, for ${check.task_name}`], ["Stored columns", check.columns.join(", ") || "Text"],
      ["Rejected rows", formatCount(check.rejected_rows)], ["Warnings", formatCount(check.warnings)]]
    : [["Checked", "The site has no check of these files."]];
  return card(name, body(
    el("div.field", facts([
      ["Records", records > 0 ? formatCount(records) : "None yet"],
      ...(records > 0 ? [["Patients", [patients ? formatCount(patients) : "No patient column", dataset.one_row_per_person && "; declared as one row per person"]]] : []),
      ["Differential privacy", dataset.privacy_waived ? tag("Waived", "warn") : tag("Required", "good")],
      ["Tasks", dataset.tasks.length ? dataset.tasks.map((digest) => el("div", linkTask(tasks, digest))) : "None"],
      ...(records > 0 ? checked : []),
    ])),
    report && fold(`The check of ${report.files.join(", ")}`, describeReport(report)),
    mayOperate(token) && listActions(dataset, tasks, refresh)));
}

export async function datasets(context) {
  const [found, tasks] = await Promise.all([listAll("datasets"), listAll("tasks")]);
  const waiting = tasks.filter((task) => getOwnCause(task) === "no_records");
  return {
    title: "Data sets",
    lead: found.length ? "What is registered, and which tasks use it." : "No data set is registered.",
    content: [
      waiting.map((task) => note("warn", `${task.name ?? task.spec_digest} is approved for ${task.grant.dataset}, which has no records yet. `,
        mayOperate(context.token) && el("a", { href: `#/records/${task.spec_digest}` }, "Upload them"))),
      await Promise.all(found.map((each) => describeDataset(each, tasks, context))),
    ],
  };
}
