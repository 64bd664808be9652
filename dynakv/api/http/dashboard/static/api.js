// The only module that sends requests. It calls the public HTTP API of the node that served the page.

const TIMEOUT_MS = 10_000; // The status takes up to 5 s if another node has just stopped responding.

let token = null;

/** Send this token with all later GET requests. */
export function setToken(value) {
  token = value;
}

/** A failed request. `status` is the HTTP status, or 0 if the node did not respond. */
export class ApiError extends Error {
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

/**
 * Send a GET request and return the decoded JSON response.
 *
 * @param path A path without a leading slash, so that the page also works behind a reverse proxy.
 * @param parameters The query parameters. Those that are `null` or `undefined` are left out.
 * @throws {ApiError} The node did not respond, or responded with an error.
 */
export async function get(path, parameters = {}) {
  const url = new URL(path, document.baseURI);
  for (const [name, value] of Object.entries(parameters)) {
    if (value !== null && value !== undefined) url.searchParams.set(name, value);
  }
  return send("GET", url, token && `Bearer ${token}`);
}

/** Send a POST request without a body and with this Authorization header. Otherwise like `get`. */
export function post(path, authorization) {
  return send("POST", new URL(path, document.baseURI), authorization);
}

async function send(method, url, authorization) {
  // The first header keeps the node from making the browser open its own password dialog.
  const headers = { "X-Requested-With": "fetch", ...(authorization && { authorization }) };
  let response;
  try {
    response = await fetch(url, { method, headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.ok) return await response.json();
  } catch {
    throw new ApiError(`no response from ${url.host}`, 0);
  }
  const problem = await response.json().catch(() => ({}));
  throw new ApiError(problem.detail ?? `HTTP status ${response.status}`, response.status);
}
