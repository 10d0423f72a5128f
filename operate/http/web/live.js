// State that all pages share: the caller, and the frames of the last 15 minutes from one stream of events.

/** @typedef {import('openapi').components['schemas']} Schemas */

const KEPT_MS = 15 * 60_000;
const SILENCE_MS = 6_000;
const TRACE_MS = 10 * 60_000;

export const state = {
  /** @type {Schemas['SignedIn'] | null | undefined} Undefined until the broker has answered. */
  me: undefined,
  /** @type {Schemas['Overview'][]} */
  frames: [],
  /** @type {{frames: Schemas['Overview'][], at: number} | null} */
  paused: null,
  /** @type {{client: string, until: number, lines: any[], leftOut: number} | null} */
  trace: null,
  isStale: false,
  /** Node to which the frames and the requests are narrowed; empty for the whole cluster. */
  node: '',
  /** Number of changes that this page has made. Lists load again after each change. */
  changes: 0,
};

/** @param {Partial<typeof state>} changed */
export function update(changed) {
  Object.assign(state, changed);
  dispatchEvent(new Event('state'));
}

/** Returns the frames up to the shown frame. */
export const past = () => state.paused?.frames.slice(0, state.paused.at + 1) ?? state.frames;

export const frame = () => past().slice(-1)[0];

export const isCluster = () => state.node !== '' || frame().nodes.length + frame().missing.length > 1;

/** Returns true if the pages are narrowed to a node that does not answer. */
export const isNodeSilent = () => frame()?.missing.includes(state.node) ?? false;

export const may = (role) => [role, 'administrator'].includes(state.me?.role);

export const isTracing = () => Date.now() < (state.trace?.until ?? 0);

export function togglePause() {
  update({ paused: state.paused || !frame() ? null : { frames: state.frames, at: state.frames.length - 1 } });
}

export function narrow(node) {
  if (node === state.node) return;
  update({ node, frames: [], paused: null });
  connect();
}

export function startTrace(client) {
  update({ trace: { client, until: Date.now() + TRACE_MS, lines: [], leftOut: 0 } });
  connect();
}

export function endTrace() {
  update({ trace: state.trace && { ...state.trace, until: 0 } });
  connect();
}

let source, timer;

function retry() {
  source?.close();
  clearTimeout(timer);
  timer = setTimeout(connect, 1_000);
  update({ isStale: true });
}

/** A pulled cable ends no stream, so silence counts as a loss. */
function expectNews() {
  clearTimeout(timer);
  timer = setTimeout(retry, SILENCE_MS);
}

/** Opens the stream anew. A hidden tab has no stream, and costs the broker nothing. */
export async function connect() {
  source?.close();
  clearTimeout(timer);
  if (document.hidden) return update({ isStale: true });
  try {
    const response = await fetch('api/v5/me', { signal: AbortSignal.timeout(SILENCE_MS) });
    if (response.status === 401) return update({ me: null, frames: [], paused: null, trace: null, isStale: false });
    if (!response.ok) return retry();
    update({ me: await response.json() });
    listen();
  } catch {
    retry();
  }
}

function listen() {
  const trace = isTracing() ? state.trace : null;
  const watch = `stats,flows${trace ? `,trace:${trace.client}` : ''}`;
  source?.close();
  source = new EventSource(`api/v5/live?${new URLSearchParams({ watch, ...(state.node && { node: state.node }) })}`);
  source.onerror = () => (trace ? endTrace() : retry());
  expectNews();
  const on = (name, take) => source.addEventListener(name, (event) => (expectNews(), take(JSON.parse(event.data))));
  let stats;
  on('ping', () => {});
  on('stats', (data) => (stats = data));
  on('flows', (flows) => {
    const kept = state.frames.filter((old) => old.uptime_ms > stats.uptime_ms - KEPT_MS);
    update({ frames: [...kept, { ...stats, flows }], isStale: false });
  });
  on('trace', ({ lines, left_out }) => {
    if (!trace || !isTracing()) return endTrace();
    trace.lines = [...lines.reverse(), ...trace.lines].slice(0, 500);
    trace.leftOut += left_out;
    update({ trace });
  });
}
