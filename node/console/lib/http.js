/** Requests to the admin API, and their errors. */

import { queryString } from './router.js';

/** @import { Method } from '../types.js' */
/** @import { Params } from './router.js' */

/**
 * What a request or its handler throws.
 *
 * @typedef {Error & Partial<ApiError>} Failure
 */

/** The largest `limit` that a list accepts. */
export const MAX_PAGE_SIZE = 1_000;

const READ_TIMEOUT_MS = 10_000;
const WRITE_TIMEOUT_MS = 30_000;
const STALE_MEMORY_MS = 5_000;

let lastStaleResponse = -Infinity;

export class ApiError extends Error {
  /**
   * @param {number} status The HTTP status, or 0 if there was no response.
   * @param {string} message
   * @param {?string} [hint]
   * @param {Api.Code} [code]
   */
  constructor(status, message, hint, code) {
    super(message);
    this.status = status;
    this.hint = hint;
    this.code = code;
    /** Whether the node cannot confirm the key, and so shows only the cluster's health. */
    this.needsQuorum = code === 'no_quorum';
    /**
     * Set if the request would discard messages, and is accepted only with `force`.
     *
     * @type {Maybe<Api.Discards>}
     */
    this.discards = null;
  }
}

/** Whether the node has recently responded with data that it could not confirm to be current. */
export function sawStaleResponse() {
  return performance.now() - lastStaleResponse < STALE_MEMORY_MS;
}

/**
 * Encodes a parameter of a path. Its type is the placeholder by which `Path` finds the endpoint.
 *
 * @param {string | number} value
 */
export function segment(value) {
  return /** @type {'{}'} */ (encodeURIComponent(value));
}

/**
 * A browser resolves `.` and `..`, even if they are encoded. A proxy may also decode the slashes
 * within a name first. Names that devices choose therefore belong in the query.
 *
 * @param {string} path
 */
function hasDotSegment(path) {
  const segments = decodeURIComponent(path).split(/[/\\]/);
  return segments.some((part) => part === '.' || part === '..');
}

/**
 * Sends a request, and returns the JSON of the response, or null if it has none.
 *
 * @param {Method} method
 * @param {string} path
 * @param {{key?: ?string, query?: Params, body?: unknown, signal?: AbortSignal}} [options]
 */
export async function request(method, path, { key, query, body, signal } = {}) {
  if (hasDotSegment(path)) {
    const message = 'a request for a name with the segment `.` or `..` could reach another object';
    throw new ApiError(400, message, 'use the command line on a node');
  }

  /** @type {Record<string, string>} */
  const headers = {};
  if (key) headers.Authorization = `Bearer ${key}`;
  if (['post', 'patch'].includes(method)) headers['Content-Type'] = 'application/json';
  const timeout = AbortSignal.timeout(method === 'get' ? READ_TIMEOUT_MS : WRITE_TIMEOUT_MS);

  let response, text;
  try {
    response = await fetch(`api/v1/${path}${queryString(query)}`, {
      method: method.toUpperCase(),
      headers,
      body: JSON.stringify(body),
      cache: 'no-store',
      signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
    });
    text = await response.text();
  } catch {
    const message = timeout.aborted ? 'the node did not respond in time' : 'cannot reach the node';
    throw new ApiError(0, message, 'check that it is running, or open the console of another node');
  }

  if (response.headers.has('Quorate-Stale')) lastStaleResponse = performance.now();
  const isJson = response.headers.get('Content-Type')?.includes('json');
  const json = isJson && text ? JSON.parse(text) : null;
  if (response.ok) return json;
  /** @type {?Api.Problem} */
  const problem = json;
  const message = problem?.error ?? `the request failed with HTTP status ${response.status}`;
  const error = new ApiError(response.status, message, problem?.hint, problem?.code);
  error.discards = problem?.discards;
  throw error;
}
