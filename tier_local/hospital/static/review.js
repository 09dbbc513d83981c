// The review of a task. Its printout is the complete record of the decision.
import { call, find, listAll, runJob } from "./api.js";
import { APPROVAL, buildDecision, listDisclosure, listFacts, listNewWarnings, listWarnings } from "./decision.js";
import { action, body, card, describeOwnWait, el, errorNote, facts, fill, fold, formatTime, getOwnCause, isExpired, listWaits, mayOperate, note, stateTag } from "./ui.js";

const summarize = ({ summary }) => el("dl.summary", Object.entries(summary).map(([question, answer]) => [el("dt", question), el("dd", answer)]));

function listDetails(task) {
  const sections = Object.entries(task.details).filter(([title]) => title !== APPROVAL).map(([title, section]) => fold(title, listFacts(section)));
  return [sections, task.terms.length > 0 && fold("The consortium's terms", el("ul.plain", task.terms.map((text) => el("li", text))))];
}

function describePlugin(plugin, isApproved) {
  const list = (items) => (items.length ? items.map((each) => el("div", each)) : "None");
  return card(`Its plugin, ${plugin.name}`, body(
    plugin.warnings.map((text) => note("warn", text)),
    el("p", isApproved ? "Your hospital has approved it." : "It is not approved. Your operator must read its source, and approve it."),
    fold("Its contents", facts([["Files", list(Object.keys(plugin.files))], ["Locked packages", list(Object.keys(plugin.locked))]]))));
}

function describeDecision(task) {
  const { decided, grant } = task;
  if (!grant && task.state !== "refused") return [["Decision", "None yet"]];
  return [
    ["Decision", grant ? `Approved${task.is_waived ? ", with differential privacy waived" : ""}${isExpired(task) ? ", and expired since" : ""}` : "Refused"],
    ...(decided
      ? [["Decided by", `${decided.principal}, ${decided.role === "host" ? "on the command line" : `with the scope ${decided.role}`}`], ["Decided on", `${formatTime(decided.time_unix_s)}; audit log, row ${decided.audit_row}`]]
      : [["Decided by", "The audit log has no row for it."]]),
  ];
}

function buildLetterhead(task, token) {
  const printed = el("span", token.name);
  // A page can stay open for days.
  window.onbeforeprint = () => fill(printed, `${formatTime(Date.now() / 1000)}, by ${token.name}`);
  return el("div.print-only", card("Record of the decision", body(facts([
    ["Hospital", task.party_name], ["Task's digest", task.spec_digest], ...describeDecision(task), ["Printed", printed],
  ]))));
}

// What an approved task still needs from the operator: its base model, and its data set's records.
function buildPreparation(task, datasets, refresh) {
  const status = el("div");
  if (getOwnCause(task) === "model_missing") {
    const fetchModel = (report) => runJob(report, `tasks/${task.spec_digest}/base-model`, "POST").then(refresh);
    return card("Next step", body(el("div.field", action("button.btn.btn-primary", "Fetch the base model", status, fetchModel)), status));
  }
  const href = `#/records/${task.spec_digest}`;
  return datasets.some((each) => each.name === task.grant.dataset && each.records > 0)
    ? card("Records", body(el("a.btn", { href }, "Replace the records")))
    : card("Next step", body(el("a.btn.btn-primary", { href }, "Upload the records")));
}

export async function review(context) {
  const { argument, token } = context;
  if (!/^0x[0-9a-f]{64}$/.test(argument)) throw new Error("This is not the address of a task.");
  const [task, datasets, policy] = await Promise.all([call(`tasks/${argument}`), listAll("datasets"), call("policy")]);
  const plugin = task.plugin && await find(`plugins/${task.plugin}`).then(
    (found) => found && describePlugin(found, policy.plugins?.includes(task.plugin)),
    (error) => card("Its plugin", body(errorNote(error.message))));
  const waiver = task.grant && task.is_waived && await find(`datasets/${task.grant.dataset}/waiver`);
  const [summary, plan] = [body(), el("div.print-only")];
  const showPlan = (planned, plannedWaiver) => {
    fill(summary, summarize(planned ?? task));
    fill(plan, planned
      ? card("Planned approval, not yet given", body(listFacts(planned.details[APPROVAL]), listNewWarnings(task, planned), plannedWaiver && listDisclosure(plannedWaiver)))
      : !task.grant && el("p", "The task is not approved. To print a planned approval too, first press Review the approval."));
  };
  showPlan(null);
  const mayDecide = ["review", "policy"].includes(token.scope);
  return {
    title: task.name,
    tag: stateTag(task),
    content: el("div.columns.review",
      el("div",
        buildLetterhead(task, token),
        el("section.card", { "aria-label": "Summary" }, summary),
        task.warnings.length > 0 && card("Warnings", body(listWarnings(task.warnings))),
        plugin,
        card("Details", body(listDetails(task), el("small", "The task's name and all quoted text come from its author.")))),
      el("div",
        el("div.screen-only",
          mayOperate(token) && task.grant && task.state !== "finished" && buildPreparation(task, datasets, context.refresh),
          card(task.state === "offered" ? "Decision" : "Change the decision",
            mayDecide ? buildDecision(task, datasets, context, showPlan) : body("To decide here, sign in with the scope review or policy.")),
          (describeOwnWait(task) || task.waits.length > 0) && card("Waiting for", body(el("div", describeOwnWait(task)), listWaits(task))),
          (task.grant || task.state === "refused") && card("Current decision", body(facts(describeDecision(task))))),
        task.grant && card("Approval", body(el("div.field", listFacts(task.details[APPROVAL])), waiver && fold("What the waiver means", listDisclosure(waiver)))),
        plan,
        el("button.btn", { onclick: () => print() }, "Print"))),
  };
}
