// The console's only access to the hospital: its REST API, with the token that this tab keeps.
const TOKEN = "collegium-token";
const ATTEMPT = "collegium-sign-in";
const SESSION = "/console/session";
const NO_RESPONSE = "The hospital's API did not respond. Reload the page to see the current state.";

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;
export function saveToken(secret) {
  // No request could carry other characters.
  if (!/^[!-~]+$/.test(secret)) throw new Error("This is not a token: it has a space, a curly quotation mark or the like. Paste only the token.");
  sessionStorage.setItem(TOKEN, secret);
}
export const forgetToken = () => sessionStorage.removeItem(TOKEN);

// Returns the response, or throws an error with its `status` and `code`. The content is a file or JSON data.
async function send(url, method = "GET", content = undefined) {
  const isJson = content !== undefined && !(content instanceof Blob);
  const response = await fetch(url, {
    method,
    headers: {
      ...(hasToken() && { Authorization: `Bearer ${sessionStorage.getItem(TOKEN)}` }),
      ...(isJson && { "Content-Type": "application/json" }),
    },
    body: isJson ? JSON.stringify(content) : content,
    // Records and models can take long to transfer.
    signal: AbortSignal.timeout(content instanceof Blob || /\/(export\?|withdrawals)/.test(url) ? 3_600_000 : 120_000),
  }).catch(() => {
    throw new Error(content instanceof Blob ? `${NO_RESPONSE} If the file was changed since you chose it, choose it again.` : NO_RESPONSE);
  });
  if (response.ok) return response;
  // A proxy in front of a stopped API responds with a page of its own.
  const { detail, code } = await response.json().catch(() => ({ detail: NO_RESPONSE }));
  throw Object.assign(new Error(detail), { status: response.status, code });
}

const parse = (response) => (response.status === 204 ? null : response.json());
export const call = (path, method, content) => send(`/v1/${path}`, method, content).then(parse);
export const find = (path) => call(path).catch((error) => (error.status === 404 ? null : Promise.reject(error)));

export async function listAll(path, cursor = null) {
  const page = await call(`${path}?limit=200${cursor ? `&cursor=${cursor}` : ""}`);
  return page.next_cursor ? [...page.items, ...(await listAll(path, page.next_cursor))] : page.items;
}

// Starts a long operation, reports its progress, and returns its result. It goes on if the tab is closed.
export async function runJob(report, path, method, content) {
  let job = await call(path, method, content);
  while (job.state === "running") {
    report(job.progress ?? "starting");
    job = await call(`jobs/${job.id}?wait_s=2`);
  }
  if (job.error) throw Object.assign(new Error(job.error.detail), { code: job.error.code });
  return job.result;
}

// A plain link cannot carry the token.
export async function download(path, name) {
  const href = URL.createObjectURL(await (await send(`/v1/${path}`)).blob());
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

export const hasProvider = () => send(SESSION).then(parse).then((methods) => methods.has_provider);
export const endSession = () => send(SESSION, "DELETE");

export async function goToProvider() {
  const { url, secret } = await send(SESSION, "POST").then(parse);
  sessionStorage.setItem(ATTEMPT, JSON.stringify({ secret, hash: location.hash }));
  location.assign(url);
}

// Finishes a sign-in, if this tab has started one and the provider has sent it back.
export async function returnFromProvider() {
  const { code, state, iss } = Object.fromEntries(new URLSearchParams(location.search));
  if (state === undefined) return;
  const attempt = JSON.parse(sessionStorage.getItem(ATTEMPT));
  sessionStorage.removeItem(ATTEMPT);
  history.replaceState(null, "", `/${attempt?.hash ?? ""}`);
  if (!attempt || !code) throw new Error("The sign-in was cancelled, or started in another tab. Try again.");
  saveToken((await send(SESSION, "PUT", { secret: attempt.secret, code, state, iss }).then(parse)).secret);
}
