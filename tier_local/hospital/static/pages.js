// Each page reads the API, and returns its title, its lead and its content.
import { call, listAll } from "./api.js";
import { action, body, card, describeOwnWait, el, empty, facts, formatCount, formatGib, formatTime, getOwnCause, listWaits, note, stateTag, table, tag } from "./ui.js";

const PROBLEMS = {
  not_connected: "The site is not connected to its network.",
  not_running: "The site's service is not running.",
  no_certificate: "The site has no certificate from its network yet.",
  paused: "The site is paused, and refuses all work.",
  invalid_policy: "The site's policy is invalid.",
  low_disk: "The disk is almost full.",
  low_memory: "The memory is almost used up.",
  gpu_unknown: "The GPU does not respond to nvidia-smi.",
  low_privacy_budget: "Some patients' privacy budget is almost spent.",
  privacy_budget_unknown: "The privacy budget cannot be read, or must be recovered.",
  wrong_clock: "This machine's clock differs from the consortium's time. Synchronize it with NTP.",
};
const EVENTS = {
  egress: (entry) => [`Sent to ${entry.recipient}`,
    el("small", entry.payloads.map((each) => `${each.kind.replaceAll("_", " ")} (${formatCount(each.size_bytes)} bytes)`).join(", "))],
  training: (entry) => (entry.steps ? `Started ${entry.steps} training steps` : "Started training again"),
  privacy: (entry) => [`Charged the budget (${entry.use})`, el("small", `The task's ε is now ${entry.task_total.epsilon.toFixed(2)}`)],
  retry: () => "Reused a charge under which nothing was sent",
  unmasking: (entry) => `Let the server unmask a sum over ${entry.cohort.join(", ")}`,
};

export function linkTask(tasks, digest) {
  // An author can give two tasks the same name.
  const short = el("small", digest.slice(0, 10));
  const name = tasks.find((task) => task.spec_digest === digest)?.name;
  return name ? [el("a", { href: `#/tasks/${digest}` }, name), " ", short] : short;
}

const listProblems = (status) => [...status.problems, ...(status.warnings ?? [])].map((code) => note("warn", PROBLEMS[code] ?? code));

export async function inbox() {
  const [tasks, status] = await Promise.all([listAll("tasks"), call("status")]);
  const decided = tasks.filter((task) => task.state !== "offered").map((task) => [
    linkTask(tasks, task.spec_digest),
    [stateTag(task), el("div", describeOwnWait(task))],
    task.waits.length ? listWaits(task) : "–",
    ...(task.grant ? [task.grant.dataset, formatTime(task.grant.expires_unix_s)] : ["–", "–"]),
  ]);
  const offers = tasks.filter((task) => task.state === "offered").map(({ spec_digest: digest, name, is_feasibility: isCount }) => el("li",
    el("div.grow", el("strong", linkTask(tasks, digest)), isCount && el("div.muted", "Asks only for counts.")),
    el("a.btn.btn-primary", { href: `#/tasks/${digest}`, "aria-label": `Review ${name}` }, "Review")));
  return {
    title: "Inbox",
    lead: `The tasks that the network ${status.network} has offered to ${status.name}.`,
    content: [
      listProblems(status),
      card("Waiting for a decision", offers.length ? el("ul.rows", offers) : empty("No task is waiting.")),
      decided.length > 0 && card("Decided", table("Decided tasks", ["Task", "State", "Waiting for", "Data set", "Expires"], decided)),
    ],
  };
}

export async function datasets() {
  const [found, tasks] = await Promise.all([listAll("datasets"), listAll("tasks")]);
  const describeCheck = (check) => [
    ["Checked", `${formatTime(check.time_unix_s)}, for ${check.task_name}`],
    ["Stored columns", check.columns.join(", ") || "Text"],
    ["Rejected rows", formatCount(check.rejected_rows)],
    ["Dictionary warnings", formatCount(check.warnings)],
  ];
  const waiting = tasks.filter((task) => getOwnCause(task) === "no_records");
  return {
    title: "Data sets",
    lead: found.length ? "What is registered, and which tasks use it. Counts include withdrawn records." : "No data set is registered.",
    content: [
      waiting.map((task) => note("warn", `${task.name ?? task.spec_digest} is approved for ${task.grant.dataset}, which has no records yet.`)),
      found.map((each) => card(each.name, body(facts([
        ["Records", formatCount(each.records)],
        ["Patients", [each.patients ? formatCount(each.patients) : "No patient column", each.one_row_per_person && "; declared as one row per person"]],
        ["Differential privacy", each.privacy_waived ? tag("Waived", "warn") : tag("Required", "good")],
        ["Tasks", each.tasks.length ? each.tasks.map((digest) => el("div", linkTask(tasks, digest))) : "None"],
        ...(each.check ? describeCheck(each.check) : [["Checked", "The site has no check of these files."]]),
      ])))),
    ],
  };
}

export async function privacy({ argument: cursor }) {
  const query = new URLSearchParams({ newest_first: true, ...(cursor && { cursor }) });
  const [budget, log, tasks] = await Promise.all([call("privacy"), call(`egress?${query}`), listAll("tasks")]);
  const spent = (each) => `${each.epsilon.toFixed(2)} of ${each.max_epsilon} per ${each.unit}`;
  const accounts = budget.tasks.map((each) => [linkTask(tasks, each.digest), each.dataset, spent(each), each.delta.toExponential(), each.steps_left]);
  const events = log.items.map(({ number, entry }) => [number, formatTime(entry.time_unix_s), linkTask(tasks, entry.task_digest), EVENTS[entry.kind]?.(entry) ?? entry.kind]);
  return {
    title: "Budget and egress",
    lead: budget.total ? `The highest total over all private tasks is ε = ${spent(budget.total)}.` : "No private task has spent any budget.",
    content: [
      budget.needs_recovery && note("bad", "These values come from a backup. Private tasks are refused until the budget is recovered."),
      budget.unprotected_releases > 0 && note("warn", `${budget.unprotected_releases} result(s) were sent without differential privacy. No ε covers them.`),
      accounts.length > 0 && card("Budget by task", table("Budget by task", ["Task", "Data set", "ε spent", "δ", "Steps left"], accounts)),
      card("Egress log",
        events.length ? table("Egress log", ["Row", "Time", "Task", "Event"], events) : empty("The log is empty."),
        log.next_cursor && el("div.card-footer", el("a", { href: `#/privacy/${log.next_cursor}` }, "Older rows"))),
    ],
  };
}

function describeResources({ disk, memory, gpus, epsilon, clock_ahead_s: aheadS }) {
  const free = (each) => `${formatGib(each.free_bytes)} of ${formatGib(each.total_bytes)} free`;
  const clock = Math.abs(aheadS) <= 2 ? "Agrees with" : `${Math.abs(aheadS)} s ${aheadS > 0 ? "ahead of" : "behind"}`;
  return card("Resources", body(facts([
    ["Disk", free(disk)],
    ["Memory", free(memory)],
    ["GPU", gpus?.length ? gpus.map((each) => el("div", `${each.name}: ${free(each)}`)) : gpus ? "None in use" : "Unknown"],
    ["Privacy budget", epsilon ? `ε = ${epsilon.spent.toFixed(2)} of ${epsilon.limit} spent` : "Unknown"],
    ["Clock", aheadS === null ? "Not compared yet" : `${clock} the consortium's time`],
  ])));
}

export async function site({ token, refresh }) {
  // Pausing must stay possible when the status cannot be read.
  const status = await call("status").catch((error) => ({ problems: [error.message] }));
  const isPaused = status.problems.includes("paused");
  const errors = el("div");
  const toggle = async () => {
    const { problems } = await call("pause", isPaused ? "DELETE" : "PUT");
    if (problems.includes("invalid_installation")) errors.append(note("warn", PROBLEMS.paused));
    else await refresh();
  };
  return {
    title: "Status and pause",
    lead: status.problems.length ? "The site cannot take part in rounds." : `The site is connected to ${status.network}.`,
    content: el("div.narrow", listProblems(status), status.connection?.detail && note("neutral", status.connection.detail),
      status.resources && describeResources(status.resources),
      card("Pause", body(
        el("p", "A pause stops all work, even within a round. Approvals stay as they are."),
        errors,
        ["operate", "policy"].includes(token.scope)
          ? action(isPaused ? "button.btn.btn-primary" : "button.btn.bad", isPaused ? "Resume the site" : "Pause the site", errors, toggle)
          : el("p.muted", "Pausing and resuming need an operate or a policy token.")))),
  };
}
