// One topic of the live tree: its last message, and a chart of the numbers in it.

import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { request, useGet } from '../api.js';
import { Chart, VALUES_MAX } from '../chart.js';
import { bytes, count, fromBase64 } from '../format.js';
import { code, go, html, link, problem, switches, table } from '../ui.js';

/** @typedef {{time: number, fields: Map<string, unknown>}} Message */
/** @typedef {{last: import('../live.js').Schemas['SampledMessage'], rates: number[], messages: Message[]}} Seen */

/** Separator of the fields of a chart in the address of the page. */
const SEPARATOR = '|';
const PAGES_MAX = 20;
const LIVE_POINTS_MAX = 3_600;

/**
 * Returns the values in a JSON payload by their paths. A bare value is called `value`, and other payloads have none.
 * @returns {Map<string, unknown>}
 */
export function fieldsOf(text) {
  const flatten = (value, path) => (value instanceof Object
    ? Object.entries(value).flatMap(([key, inner]) => flatten(inner, [...path, key]))
    : [[path.join('.') || 'value', value]]);
  try {
    return new Map(flatten(JSON.parse(text ?? ''), []));
  } catch {
    return new Map();
  }
}

/** Returns true if a topic filter matches a topic (MQTT 5.0, section 4.7). */
function matches(filter, topic) {
  const wanted = filter.split('/');
  const levels = topic.split('/');
  const hasLength = wanted.at(-1) === '#' ? levels.length >= wanted.length - 1 : levels.length === wanted.length;
  return hasLength && wanted.every((level, at) => ['#', '+', levels[at]].includes(level));
}

/** Reads the messages of a topic from a log, beginning at an age such as `1h`. */
async function readLog(name, topic, age) {
  const messages = [];
  let from = age;
  for (let pages = 0; pages < PAGES_MAX && from; pages += 1) {
    const page = await request('get', '/logs/{name}/records', { name, topic, from, limit: 1000, payload_max: 1024 });
    for (const record of page.records) {
      const text = new TextDecoder().decode(fromBase64(record.payload));
      messages.push({ time: record.time_unix_ms, fields: fieldsOf(text) });
    }
    from = page.next < page.end && String(page.next);
  }
  return { messages, isCut: Boolean(from), error: '' };
}

function useLog(name, topic, age) {
  const nothing = { messages: /** @type {Message[]} */ ([]), isCut: false, error: '' };
  const [past, setPast] = useState(nothing);
  useEffect(() => {
    if (!name) return;
    let isWanted = true;
    readLog(name, topic, age)
      .catch((error) => ({ ...nothing, error }))
      .then((read) => isWanted && setPast(read));
    return () => (isWanted = false);
  }, [name, age]);
  return past;
}

/** @param {{seen: Seen, paths: string[], age?: string}} props */
export function Plot({ seen, paths, age = '15m' }) {
  const { topic } = seen.last;
  const logs = useGet('/logs', { limit: 1000 }, true, Infinity).data?.data;
  const keepsTopic = (one) => one.definition.bind?.some((filter) => matches(filter, topic));
  const log = logs?.find(keepsTopic)?.name;
  const past = useLog(log, topic, age);
  const live = useRef(seen.messages);
  live.current = [...new Set([...live.current, ...seen.messages])].slice(-LIVE_POINTS_MAX);
  const newer = past.isCut ? [] : live.current.filter(({ time }) => time > (past.messages.at(-1)?.time ?? 0));
  const number = ({ fields }, path) => (Number.isFinite(fields.get(path)) ? fields.get(path) : null);
  const points = [...past.messages, ...newer].filter((one) => paths.some((path) => number(one, path) != null));
  points.sort((a, b) => a.time - b.time);
  const lines = Object.fromEntries(paths.map((path) => [path, points.map((one) => number(one, path))]));
  const source = log && html`
    ${switches('age', { '': '15 min', '1h': '1 h', '1d': '24 h' })}
    <small>
      ${past.isCut && 'First '}${count(past.messages.length)} records from log ${link('logs', log)}
    </small>`;
  return html`
    <${Chart} key=${paths.join()} times=${points.map(({ time }) => time)} lines=${lines} isMeasurement />
    ${problem(past.error)}
    <div class="row">
      ${source || html`<small>Record this topic in a ${link('logs', '', 'log')} to chart its history.</small>`}
    </div>`;
}

/** @param {{seen: Seen, query: Record<string, string>, pin: (topic: string, paths: string[]) => void}} props */
export function Topic({ seen, query, pin }) {
  const element = useRef(document.body);
  useLayoutEffect(() => void element.current.scrollIntoView({ block: 'nearest' }), []);
  const { last } = seen;
  const fields = [...fieldsOf(last.text)];
  const numbers = fields.filter(([, value]) => Number.isFinite(value)).map(([path]) => path);
  const paths = query.field?.split(SEPARATOR).slice(-VALUES_MAX) ?? numbers.slice(0, 1);
  const toggle = (path) => {
    const chosen = paths.includes(path) ? paths.filter((other) => other !== path) : [...paths, path];
    go({ field: chosen.join(SEPARATOR) });
  };
  const shown = ([path, value]) => (Number.isFinite(value)
    ? html`<button aria-pressed=${paths.includes(path)} onClick=${() => toggle(path)}>${value}</button>`
    : code(JSON.stringify(value)));
  const payload = html`<pre>${last.text ?? 'Viewing payloads requires the operator role.'}</pre>`;
  return html`
    <section class="topic card" ref=${element}>
      <h2>${last.topic}</h2>
      <small>
        ${last.client && html`by ${link('clients', last.client)} · `}
        QoS ${last.qos} · ${bytes(last.bytes)}${last.retain && ' · retained'}
      </small>
      ${paths.length > 0 && last.text != null && html`
        <${Plot} seen=${seen} paths=${paths} age=${query.age} />
        <div class="row"><button onClick=${() => pin(last.topic, paths)}>Pin chart</button></div>`}
      ${table(fields, [['Field', ([path]) => code(path)], ['Value', shown, 'right']], { empty: payload })}
      ${fields.length > 0 && html`<details><summary>Payload</summary>${payload}</details>`}
    </section>`;
}
