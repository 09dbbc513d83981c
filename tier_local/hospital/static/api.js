// The console's only access to the hospital: its REST API, with the token that this tab keeps.
const KEY = "collegium-token";

export const hasToken = () => sessionStorage.getItem(KEY) !== null;
export const saveToken = (secret) => sessionStorage.setItem(KEY, secret);
export const forgetToken = () => sessionStorage.removeItem(KEY);

// Returns the response's JSON, or throws an error with its `status`.
export async function call(path, method = "GET") {
  const response = await fetch(`/v1/${path}`, {
    method,
    headers: { Authorization: `Bearer ${sessionStorage.getItem(KEY)}` },
    // An approval can recompute a model's initial adapter.
    signal: AbortSignal.timeout(method === "GET" ? 120_000 : 900_000),
  }).catch(() => {
    throw new Error("The hospital's API did not respond. Reload the page to see the current state.");
  });
  const body = response.status === 204 ? null : await response.json();
  if (!response.ok) throw Object.assign(new Error(body.detail), { status: response.status });
  return body;
}

export async function listAll(path, cursor = null) {
  const page = await call(`${path}?limit=200${cursor ? `&cursor=${cursor}` : ""}`);
  return page.next_cursor ? [...page.items, ...(await listAll(path, page.next_cursor))] : page.items;
}
