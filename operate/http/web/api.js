// Requests to the REST API. The types come from the OpenAPI document.

import { useEffect, useState } from 'preact/hooks';
import { connect, state } from './live.js';

/** @typedef {import('openapi').paths} Paths */
/** @typedef {{[K in keyof Paths as K extends `/api/v5${infer P}` ? P : K & `/things/${string}`]: Paths[K]}} Routes */
/** @typedef {keyof Routes} Path */
/**
 * @template {Path} P
 * @template {string} M
 * @typedef {Routes[P] extends Record<M, {responses: infer R}>
 *   ? R[keyof R & (200 | 201)] extends {content: {'application/json': infer T}} ? T : never : never} Answer
 */

/** Paths that answer for the selected node, if there is one. */
const NARROWED = [
  '/overview', '/live/topics', '/incidents', '/alarms', '/audit', '/monitor', '/store', '/listeners',
  '/bridges', '/rules',
];

/** Error response of the API. The cause is the HTTP status. */
export class ApiError extends Error {
  /** @param {import('./live.js').Schemas['ApiError']} body */
  constructor({ message, hint }, status) {
    super(message, { cause: status });
    this.hint = hint;
  }
}

/** Returns a query string without the empty values. */
export function search(values) {
  const text = String(new URLSearchParams(Object.entries(values).filter(([, value]) => value || value === false)));
  return text && `?${text}`;
}

/** Fills the `{names}` of a path. The other values become the query. */
export function url(path, values = {}) {
  const scope = NARROWED.includes(path) ? { node: state.node } : {};
  const rest = Object.entries({ ...scope, ...values }).filter(([name]) => !path.includes(`{${name}}`));
  const filled = path.replace(/{(\w+)}/g, (_, name) => encodeURIComponent(values[name]));
  const root = path.startsWith('/things/') ? '.' : 'api/v5'; // twins have the paths of AWS
  return new URL(`${root}${filled}${search(Object.fromEntries(rest))}`, location.href).href;
}

/**
 * @template {Path} P
 * @template {'get' | 'post' | 'put' | 'delete'} M
 * @param {M} method
 * @param {P} path
 * @param {object} [body]
 * @returns {Promise<Answer<P, M>>}
 */
export async function request(method, path, values = {}, body) {
  const [headers, signal] = [{ 'content-type': 'application/json' }, AbortSignal.timeout(35_000)];
  const response = await fetch(url(path, values), { method, headers, signal, body: JSON.stringify(body) }).catch(() => {
    throw new Error('unable to reach the broker');
  });
  if (response.status === 401 && state.me) connect();
  const data = response.status === 204 ? null : await response.json();
  if (!response.ok) throw new ApiError(data, response.status);
  return data;
}

/**
 * Loads a resource, and keeps it fresh while somebody looks. Without a connection, the old data stays.
 * @template {Path} P
 * @param {P} path
 * @returns {{data?: Answer<P, 'get'>, error?: ApiError}}
 */
export function useGet(path, values = {}, isWanted = true, intervalMs = 2_000) {
  const key = isWanted ? url(path, values) : '';
  const [last, setLast] = useState({ key: '', result: {} });
  useEffect(() => {
    let timer;
    let isOver = !key;
    async function load(isFirst) {
      if (isOver) return;
      const begun = performance.now();
      if (isFirst || !(document.hidden || state.paused || state.isStale)) {
        const failed = (error) => (error.cause ? { error } : null);
        const result = await request('get', path, values).then((data) => ({ data }), failed);
        if (result && !isOver) setLast({ key, result });
      }
      // A slow answer was work for the broker, so the next request comes later.
      const pause = intervalMs + Math.min(10 * (performance.now() - begun), 6_000);
      if (pause < Infinity) timer = setTimeout(load, pause, false);
    }
    load(true);
    return () => ((isOver = true), clearTimeout(timer));
  }, [key, state.changes]);
  return last.key === key ? last.result : {};
}
