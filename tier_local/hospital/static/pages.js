// Each page reads the API, and returns its title, its lead and its content.
import { call, listAll } from "./api.js";
import { action, body, card, describeOwnWait, el, empty, facts, fold, formatCount, formatGib, formatTime, listWaits, mayOperate, note, stateTag, table } from "./ui.js";

const PROBLEMS = {
  not_connected: "The site is not connected to its network.",
  not_running: "The site's service is not running.",
  no_certificate: "The site has no certificate from its network yet.",
  paused: "The site is paused, and refuses all work.",
  invalid_policy: "The site's policy is invalid.",
  disk_full: "The disk is full, so the site cannot work.",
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
const TERMS = [
  ["ε (epsilon)", "The most that results can reveal about one patient, in the worst case. Smaller protects better. It grows with each result that leaves, and the site refuses work that would exceed the limit."],
  ["δ (delta)", "Roughly, the chance that this limit does not hold. 1e-5 is one in 100,000."],
  ["Steps left", "The training steps that the task may still take here before its ε is spent."],
  ["Highest total", "The ε of the patient who took part in the most private work. A patient's budget never renews."],
];

export function linkTask(tasks, digest) {
  // An author can give two tasks the same name.
  const short = el("small", digest.slice(0, 10));
  const name = tasks.find((task) => task.spec_digest === digest)?.name;
  return name ? [el("a", { href: `#/tasks/${digest}` }, name), " ", short] : short;
}

const listProblems = (status) => [...status.problems, ...(status.warnings ?? [])].map((code) => note("warn", PROBLEMS[code] ?? code));

export async function inbox({ token }) {
  const [tasks, status, policy] = await Promise.all([listAll("tasks"), call("status"), call("policy")]);
  const waived = Object.keys(policy.datasets).filter((name) => policy.datasets[name].privacy_waived);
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
      status.problems.includes("paused") && mayOperate(token) && el("p", el("a.btn.btn-primary", { href: "#/site" }, "Resume the site")),
      waived.length > 0 && note("warn", `Differential privacy is waived for ${waived.join(", ")}. `, el("a", { href: "#/datasets" }, "See or revoke the waiver")),
      card("Waiting for a decision", offers.length ? el("ul.rows", offers) : empty("No task is waiting.")),
      decided.length > 0 && card("Decided", table("Decided tasks", ["Task", "State", "Waiting for", "Data set", "Expires"], decided)),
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
      accounts.length > 0 && card("What the numbers mean", body(facts(TERMS))),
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
  const log = token.scope === "review" ? null : await call("log?limit=20").catch(() => null);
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
        mayOperate(token)
          ? action(isPaused ? "button.btn.btn-primary" : "button.btn.bad", isPaused ? "Resume the site" : "Pause the site", errors, toggle)
          : el("p.muted", "Pausing and resuming need an operate or a policy token."))),
      log?.lines.length > 0 && card("The site's log", body(fold("Why the site last refused or failed", log.lines.toReversed().map((line) => el("p.log", line)))))),
  };
}
