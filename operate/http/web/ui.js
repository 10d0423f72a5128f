// Parts that all pages use, and the place of a page in the URL: `#/PAGE?NAME=VALUE`.

import htm from 'htm';
import { Fragment, h } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { search } from './api.js';
import { clock, count, hex, quote } from './format.js';
import { icon } from './icons.js';
import { may, state, update } from './live.js';

/** Escapes bidirectional controls, with which a client could disguise its name or reorder the text around it. */
function visible(child) {
  if (Array.isArray(child)) return child.map(visible);
  if (typeof child !== 'string') return child;
  return child.replace(/[\u202a-\u202e\u2066-\u2069]/g, (control) => `\\u{${control.charCodeAt(0).toString(16)}}`);
}

const build = htm.bind((type, props, ...children) => h(type, props, ...children.map(visible)));

/** Gives a template with several roots a key. Otherwise Preact confuses neighbours, and a form loses its text. */
export function html(template, ...values) {
  const roots = build(template, ...values);
  return Array.isArray(roots) ? h(Fragment, { key: template }, roots) : roots;
}

export function place() {
  const [page, query] = location.hash.slice(2).split('?');
  return { page, query: Object.fromEntries(new URLSearchParams(query)) };
}

/** Returns the place of a page. The selected node stays. */
export const href = (page, query = {}) => `#/${page}${search({ node: place().query.node, ...query })}`;

/** Returns the present place with some values changed. */
export const here = (changed) => href(place().page, { ...place().query, ...changed });

export const go = (changed) => location.assign(here(changed));

export const link = (page, name, text = name) => html`<a href=${href(page, { name })}>${text}</a>`;

export const code = (text) => html`<code>${text}</code>`;

/** Shows the `quoted` parts of a sentence as code. */
export const prose = (text) => text.split('`').map((part, at) => (at % 2 ? code(part) : part));

const SIGNS = { fine: '✓', warning: '▲', fault: '✕' };
const SEVERITY_LABELS = { fine: 'OK', warning: 'Warning', fault: 'Error' };

export const sign = (severity) =>
  html`<span role="img" aria-label=${SEVERITY_LABELS[severity]}>${SIGNS[severity]}</span>`;

export const trouble = (severity, text) => html`<small class=${severity}>${SIGNS[severity]} ${text}</small>`;

/** Shows a string, or an error with its hint. */
export const problem = (error) => error && html`
  <p role="alert" class="fault">
    ✕ ${prose(error.message ?? error)}${error.hint && html`<small>Hint: ${prose(error.hint)}</small>`}
  </p>`;

/** Explains an empty page with the command that fills the page. */
export const hint = (text, command) => html`
  <div class="empty">${icon(place().page || 'activity')}<p>${text}</p><pre>${command}</pre></div>`;

/** Shows the title of a page, a line about its subject, and the buttons that act on the subject. */
export const heading = (title, note, ...buttons) => html`
  <div class="heading">
    <div><h1>${title}</h1>${note && html`<p class="muted">${note}</p>`}</div>
    <div class="row actions">${buttons}</div>
  </div>`;

export const requiresRole = (role, subject) => html`<p class="muted">${subject} requires the ${role} role.</p>`;

export const pending = (error) => problem(error) || html`<p class="muted">Loading…</p>`;

/** Keeps a `--` only before a name that looks like an option. */
function commandLine(words) {
  const isNeeded = (word, at) => word !== '--' || words.slice(at + 1).some((name) => name.startsWith('-'));
  return words.filter(isNeeded).map(quote).join(' ');
}

export const asCommand = (words, address) => html`
  <details class="command">
    <summary>CLI and API equivalents</summary>
    <pre>${commandLine(words.filter(Boolean))}${'\n'}curl -u KEY:SECRET ${quote(address)}</pre>
    <small>Add <code>-p PORT</code> and <code>-u USER -P PASSWORD</code> to <code>primer</code> if needed.</small>
  </details>`;

/** Shows pairs of a name and a value, each with an optional note. */
export function figures(all) {
  const one = ([name, value, note]) => html`<div><dt>${name}</dt><dd>${value}<small>${note}</small></dd></div>`;
  return html`<dl class="figures">${all.map(one)}</dl>`;
}

/** @param {import('./live.js').Schemas['Finding']} one */
export const finding = ({ severity, text, nodes, hint }, key, buttons) => html`
  <li key=${key} class=${severity}>
    ${sign(severity)}
    <div>
      ${prose(text.replace(/(\d) (?=[smhd]\b)/g, '$1\u00a0'))}
      <small>${nodes.length > 0 && `on ${nodes.join(', ')}${hint ? ' · ' : ''}`}${prose(hint)}</small>
    </div>
    ${buttons}
  </li>`;

/**
 * The one table. A column has a title, a cell, and classes: `right`, `tight`, and `wide` to leave it out on phones.
 * @template T
 * @param {T[] | undefined} rows
 * @param {[string, (row: T) => unknown, string?][]} columns
 * @param {{empty?: unknown, error?: Error, key?: (row: T) => unknown}} options
 */
export function table(rows, columns, { empty = 'No data', error, key } = {}) {
  if (!rows) return pending(error);
  if (!rows.length) return typeof empty === 'string' ? html`<p class="empty">${empty}</p>` : empty;
  const unnamed = html`<span class="unseen">Action</span>`;
  const cells = (row) => columns.map(([, cell, kind]) => html`<td class=${kind}>${cell(row)}</td>`);
  return html`
    <table class="card">
      <thead><tr>${columns.map(([title, , kind]) => html`<th class=${kind}>${title || unnamed}</th>`)}</tr></thead>
      <tbody>${rows.map((row) => html`<tr key=${key?.(row)}>${cells(row)}</tr>`)}</tbody>
    </table>`;
}

/** Adds repetitions to the newest incident, so that one lasting trouble does not fill a list. */
function merged(all) {
  const first = new Map();
  for (const one of all) {
    const key = [one.kind, one.client, one.user, one.detail, one.from].join();
    first.set(key, { ...(first.get(key) ?? one), count: (first.get(key)?.count ?? 0) + one.count });
  }
  return [...first.values()];
}

const KINDS = { drop: 'dropped', refusal: 'rejected', ending: 'disconnected' };

/** @param {import('./live.js').Schemas['Incident']} one */
const change = (one) => html`
  ${one.count > 1 && `${count(one.count)} × `}${one.detail} ${code(one.topic)}
  <small>changed by ${one.user ?? 'anonymous'}${one.from && ` · ${one.from}`}</small>`;

/** @param {import('./live.js').Schemas['Incident'][] | undefined} all */
export const incidents = (all, rowsMax = Infinity) => table(all && merged(all).slice(0, rowsMax), [
  ['Time', (one) => clock(one.unix_ms), 'tight'],
  ['Event', (one) => one.kind === 'change' ? change(one) : html`
    ${link('clients', one.client, one.client || '(no client ID)')}
    ${` · ${one.count > 1 ? `${count(one.count)} × ` : ''}${KINDS[one.kind]} `}${code(one.topic)}
    <small>${[one.detail, one.from, one.kind === 'refusal' && one.user].filter(Boolean).join(' · ')}</small>`],
], { empty: 'No recent events' });

/** Shows a share from 0 to 1. */
export const meter = (share) => html`<span class="meter" style=${{ '--fill': `${100 * share}%` }} />`;

export const tank = (fill = 0) => html`<span class="tank" style=${{ '--fill': `${fill && 10 + fill * 90}%` }} />`;

export const field = (label, name, more = {}) => html`
  <label>${label}<input name=${name} autocapitalize="off" autocomplete="off" spellcheck=${false} ...${more} /></label>`;

export const choice = (label, name, options) => html`
  <label>${label}<select name=${name}>
    ${options.map((one) => html`<option value=${one}>${one}</option>`)}
  </select></label>`;

/** Shows buttons that set a value in the URL. */
export function switches(name, labels, also = {}) {
  const button = ([value, label]) => html`
    <button aria-pressed=${(place().query[name] ?? '') === value} onClick=${() => go({ [name]: value, ...also })}>
      ${label}
    </button>`;
  return html`<span class="switches">${Object.entries(labels).map(button)}</span>`;
}

/** Shows a field that sets `filter` in the URL while the user types. */
export const filter = (label) => html`
  <input type="search" aria-label=${label} placeholder="${label}…" autocapitalize="off" spellcheck=${false}
    value=${place().query.filter ?? ''}
    onInput=${(event) => location.replace(here({ filter: event.target.value }))} />`;

/** Runs work for the user. The outcome is an error, or the sentence that the work returns. */
export function useWork() {
  const [[isBusy, outcome], set] = useState(/** @type {[boolean, unknown?]} */ ([false]));
  async function run(work) {
    set([true]);
    try {
      const said = await work();
      set([false, typeof said === 'string' && html`<p role="status">${prose(said)}</p>`]);
    } catch (error) {
      set([false, problem(error)]);
    }
    update({ changes: state.changes + 1 });
  }
  return { isBusy, outcome, run };
}

/** Labels of the buttons that destroy data. */
const DESTRUCTIVE = /^(Delete|Remove|Purge)/;

function Action({ label, work, question }) {
  const { isBusy, outcome, run } = useWork();
  const click = () => (!question || confirm(question)) && run(work);
  const kind = DESTRUCTIVE.test(label) ? 'danger' : '';
  return html`<button class=${kind} disabled=${isBusy || state.isStale} onClick=${click}>${label}</button>${outcome}`;
}

/** Shows a button to callers with a role. The question says what the work ends. */
export const action = (role, label, work, question = '') => may(role) && h(Action, { label, work, question });

function Form({ label, work, fields }) {
  const { isBusy, outcome, run } = useWork();
  const submit = (event) => (event.preventDefault(), run(() => work(Object.fromEntries(new FormData(event.target)))));
  return html`
    <form class="row" onSubmit=${submit}>${fields}<button disabled=${isBusy}>${label}</button>${outcome}</form>`;
}

export const form = (label, work, ...fields) => h(Form, { label, work, fields });

export function Dialog({ title, close, children }) {
  const element = useRef(/** @type {HTMLDialogElement | null} */ (null));
  useLayoutEffect(() => element.current?.showModal(), []);
  return html`
    <dialog ref=${element} aria-label=${title} onClose=${close}>
      <form method="dialog" class="row"><h2>${title}</h2><button>Close</button></form>
      ${children}
    </dialog>`;
}

/** Indents JSON without reading the numbers, which would round long integers. Returns nothing for other texts. */
function indented(text) {
  try {
    JSON.parse(text);
  } catch {
    return;
  }
  let depth = 0;
  const line = (step) => `\n${'  '.repeat(Math.min((depth += step), 20))}`;
  return text.replace(/"(?:\\.|[^"\\])*"|[{}[\],:]|\s+/g, (token) => {
    if ('{[,'.includes(token)) return token + line(token === ',' ? 0 : 1);
    if ('}]'.includes(token)) return line(-1) + token;
    return token === ':' ? ': ' : token.trim();
  });
}

export function Payload({ data, size = data.length }) {
  const head = data.subarray(0, 65_536);
  const text = new TextDecoder().decode(head);
  const views = { JSON: indented(text), Text: text, Hex: hex(head) };
  const [view, setView] = useState(views.JSON ? 'JSON' : text.includes('\ufffd') ? 'Hex' : 'Text');
  const button = (name) => html`<button aria-pressed=${name === view} onClick=${() => setView(name)}>${name}</button>`;
  return html`
    <span class="switches">${Object.keys(views).filter((name) => views[name]).map(button)}</span>
    <pre>${views[view] ?? text}</pre>
    <small>${head.length < size && `Showing ${count(head.length)} of `}${count(size)} bytes</small>`;
}
