// Live tree of the topics. The broker reports the last seconds, and the page remembers what it has seen.

import { useMemo, useRef, useState } from 'preact/hooks';
import { url, useGet } from '../api.js';
import { sparkline } from '../chart.js';
import { about, bytes, cut, plural, span, sum } from '../format.js';
import { icon } from '../icons.js';
import { frame } from '../live.js';
import { asCommand, code, filter, here, hint, html, problem, table } from '../ui.js';
import { Retained, views } from './retained.js';
import { Plot, Topic, fieldsOf } from './topic.js';

const TOPICS_MAX = 2_000;
const ROWS_MAX = 300;
/** Number of messages and of rates that each topic keeps. */
const HISTORY_MAX = 40;
/** Number of fields of a payload that a row shows. */
const PAIRS_MAX = 3;
/** Number of topics from which a branch begins closed. */
const CROWD = 30;

/** @typedef {import('./topic.js').Seen} Seen */

/**
 * Adds an answer to the topics seen so far. Forgets those that have been silent for longest.
 * @param {Map<string, Seen>} seen
 * @param {import('../live.js').Schemas['LiveTopics']} answer
 */
function remember(seen, { topics: rows, unix_ms }) {
  for (const { last, rate } of rows) {
    const known = seen.get(last.topic) ?? { last: null, rates: [], messages: [] };
    const message = () => ({ time: unix_ms - last.age_ms, fields: fieldsOf(last.text) });
    // A topic without a rate comes from the retained store, which knows no exact time.
    const isKnown = rate ? known.last?.at_ms === last.at_ms : known.last && known.last.text === last.text;
    const messages = isKnown ? known.messages : [...known.messages, message()];
    seen.delete(last.topic);
    seen.set(last.topic, { last, rates: known.rates, messages: messages.slice(-HISTORY_MAX) });
  }
  const rates = new Map(rows.map(({ last, rate }) => [last.topic, rate]));
  for (const [topic, one] of seen) {
    one.rates = [...one.rates, rates.get(topic) ?? 0].slice(-HISTORY_MAX);
    if (seen.size > TOPICS_MAX) seen.delete(topic);
  }
}

const { compare } = new Intl.Collator('en', { numeric: true });

/**
 * Returns the rows for topics that begin with `prefix`. A level with only one topic below it gets no row of its own.
 * @param {Seen[]} topics
 * @returns {{path: string, label: string, depth: number, topics: Seen[], isOpen?: boolean}[]}
 */
function rowsOf(topics, opened, prefix = '', depth = 0) {
  const levels = new Map();
  for (const one of topics) {
    const label = one.last.topic.slice(prefix.length).replace(/\/[^]*/, '/');
    if (!levels.has(label)) levels.set(label, []);
    levels.get(label).push(one);
  }
  return [...levels].sort(([a], [b]) => compare(a, b)).flatMap(([label, below]) => {
    if (below.length === 1) {
      const path = below[0].last.topic;
      return [{ path, label: path.slice(prefix.length) || '(empty level)', depth, topics: below }];
    }
    const path = prefix + label;
    const isOpen = opened[path] ?? below.length < CROWD;
    return [{ path, label, depth, topics: below, isOpen }, ...(isOpen ? rowsOf(below, opened, path, depth + 1) : [])];
  });
}

/** @param {Seen[]} topics */
function value([{ last }, ...others]) {
  if (others.length) return html`<small>${plural(others.length + 1, 'topic')}</small>`;
  if (last.text == null) return bytes(last.bytes);
  const fields = [...fieldsOf(last.text)];
  if (fields.length === 0 || fields[0][0] === 'value') return code(cut(last.text, 32));
  const pair = ([path, one]) => html`
    <span class="pair"><span class="muted">${cut(path.split('.').pop(), 16)}</span> ${cut(String(one), 16)} </span>`;
  return [fields.slice(0, PAIRS_MAX).map(pair), fields.length > PAIRS_MAX && '…'];
}

/**
 * Draws the first number of the payloads, or else the rate.
 * @param {Seen} topic
 */
function course({ messages, rates }) {
  const numbers = messages.map(({ fields }) => [...fields.values()].find(Number.isFinite)).filter(Number.isFinite);
  return numbers.length > 1 ? sparkline(numbers) : sparkline(rates, 0);
}

/** @param {Seen[]} topics */
function pace(topics) {
  if (topics.some(({ rates }) => rates.at(-1))) {
    return `${about(sum(topics.map(({ rates }) => sum(rates) / rates.length)))}/s`;
  }
  return `${span(frame().unix_ms - Math.max(...topics.map(({ messages }) => messages.at(-1)?.time ?? 0)))} ago`;
}

/** Returns the fields of the pinned charts by topic, which the browser keeps, and a function that sets or ends a pin. */
function usePins() {
  const [pins, setPins] = useState(() => new Map(JSON.parse(localStorage.getItem('pins') ?? '[]')));
  const pin = (topic, paths) => {
    const changed = [...new Map(pins).set(topic, paths)].filter(([, fields]) => fields);
    localStorage.setItem('pins', JSON.stringify(changed));
    setPins(new Map(changed));
  };
  return { pins, pin };
}

function Tree({ query }) {
  const { data, error } = useGet('/live/topics', { filter: query.filter, limit: 1000 }, true, 1_000);
  const seen = useRef(/** @type {Map<string, Seen>} */ (new Map())).current;
  useMemo(() => data && remember(seen, data), [data]);
  const [opened, setOpened] = useState({});
  const part = query.filter?.toLowerCase() ?? '';
  const topics = [...seen.values()].filter(({ last }) => last.topic.toLowerCase().includes(part));
  const rows = rowsOf(topics, opened);
  const branch = ({ path, label, isOpen }) => html`
    <button aria-expanded=${isOpen} onClick=${() => setOpened({ ...opened, [path]: !isOpen })}>${label}</button>`;
  const leaf = ({ path, label }) => html`
    <a href=${here({ topic: path, field: '' })} aria-current=${path === query.topic}>${label}</a>`;
  const name = (row) => html`
    <div class="level" style=${{ '--depth': Math.min(row.depth, 8) }}>${('isOpen' in row ? branch : leaf)(row)}</div>`;
  const { pins, pin } = usePins();
  const pinned = ([topic, paths]) => html`
    <section class="topic card" key=${topic}>
      <div class="row"><h2>${topic}</h2><button onClick=${() => pin(topic, null)}>Unpin</button></div>
      <${Plot} seen=${seen.get(topic) ?? { last: { topic }, messages: [] }} paths=${paths} age=${query.age} />
    </section>`;
  const empty = hint('No active topics. Publish a test message:', 'primer pub -t demo/temperature -m 21.5');
  return html`
    <h1>${plural(topics.length, 'active topic')}</h1>
    <div class="row tools">${filter('Filter by topic')}${views()}</div>
    ${problem(error)}
    <div class="tree pins">${[...pins].filter(([topic]) => topic.toLowerCase().includes(part)).map(pinned)}</div>
    <div class="tree">
      <section>
        ${table(rows.slice(0, ROWS_MAX), [
          ['Topic', name],
          ['Last value', (row) => value(row.topics)],
          ['Trend', (row) => row.topics.length === 1 && course(row.topics[0]), 'wide'],
          ['Rate', (row) => pace(row.topics), 'right'],
        ], { empty, key: (row) => `${row.depth} ${row.path}` })}
        <small>
          ${rows.length > ROWS_MAX && `Showing the first ${ROWS_MAX} rows. Collapse a branch or use the filter. `}
          ${data?.is_estimate && 'Some topics are not shown. Use the filter to narrow the list.'}
        </small>
      </section>
      ${seen.has(query.topic)
        ? html`<${Topic} key=${query.topic} seen=${seen.get(query.topic)} query=${query} pin=${pin} />`
        : rows[0] && html`
          <div class="topic empty wide">
            ${icon('activity')}<p>Select a topic to view its payload and chart its numeric fields.</p>
          </div>`}
    </div>
    ${asCommand(['primer', 'sub', '-v', '-t', query.topic ?? '#'], url('/live/topics'))}`;
}

export const Topics = ({ query }) => html`<${query.view || query.name ? Retained : Tree} query=${query} />`;
