// Logs, and one log with its replicas, groups and records.

import { useState } from 'preact/hooks';
import { request, url, useGet } from '../api.js';
import { History } from '../chart.js';
import { creator, editor } from '../definition.js';
import { LOG } from '../fields.js';
import { bytes, clock, count, fromBase64, most, plural, preview, span, sum } from '../format.js';
import { frame, may } from '../live.js';
import { alarmList } from '../remedies.js';
import {
  Dialog, Payload, action, asCommand, choice, code, field, figures, form, go, heading, here, hint, href, html, link,
  pending, requiresRole, switches, table, trouble,
} from '../ui.js';

const PAGE = 20;
const START = 'offset, time or age (1h)';

export const Logs = ({ query }) => html`<${query.name ? Log : List} query=${query} />`;

const age = (time) => (time ? span(Math.max(0, frame().unix_ms - time)) : '–');

const largestLag = (groups) => Math.max(0, ...groups.map(({ lag }) => lag));

/** @param {import('../live.js').Schemas['Log']} log */
function state({ is_blocked, outbox_bytes }) {
  const waiting = outbox_bytes > 0 && trouble('warning', `${bytes(outbox_bytes)} in the outbox`);
  return [is_blocked && trouble('fault', 'unavailable'), ' ', waiting];
}

function List() {
  const { data, error } = useGet('/logs', { limit: 1000 });
  const total = (name) => sum(data?.data.map((one) => one[name]) ?? []);
  const groups = data?.data.flatMap((one) => one.groups) ?? [];
  const largest = most(data?.data, (one) => one.bytes);
  const empty = hint('No logs yet. Create one that records all topics:', "primer log create all --bind '#'");
  return html`
    ${heading('Logs', 'Store message history that clients can replay.', creator('log', LOG))}
    ${alarmList(frame().alarms.filter((one) => one.name.startsWith('log_')))}
    ${data?.data[0] && figures([
      ['Records', count(total('messages'))],
      ['Size', bytes(total('bytes'))],
      ['Consumer groups', count(groups.length)],
      ['Max lag', count(largestLag(groups))],
    ])}
    ${table(data?.data, [
      ['Log', (one) => [link('logs', one.name), state(one)]],
      ['Topics', (one) => code([one.definition.bind].flat().join(', ')), 'wide'],
      ['Records', (one) => count(one.messages), 'right'],
      ['Size', (one) => bytes(one.bytes), 'right wide'],
      ['Oldest', (one) => age(one.first_unix_ms), 'right'],
      ['Max lag', (one) => count(largestLag(one.groups)), 'right wide'],
      ['Replicas', (one) => one.replicas.filter(({ is_up, missing }) => is_up && !missing).length, 'right'],
    ], { empty, error })}
    ${largest && html`<${History} kind="log" name=${largest.name} isNamed />`}
    ${asCommand(['primer', 'log', 'ls'], url('/logs'))}`;
}

function Log({ query }) {
  const { name } = query;
  const { data: log, error } = useGet('/logs/{name}', { name });
  if (!log) return html`<h1>${name}</h1>${pending(error)}`;
  const { max_age, max_bytes } = log.definition;
  const remove = () => request('delete', '/logs/{name}', { name }).then(() => location.assign(href('logs')));
  const title = (group) => (group.topic ? `${group.name} (${group.topic})` : group.name);
  const place = (group) => ({ name, group: group.name, topic: group.topic });
  const reset = ({ group, to }) => confirm(`Reset group ${group} to ${to}?`) &&
    request('put', '/logs/{name}/groups/{group}', place(log.groups.find((one) => title(one) === group)), { to });
  const forget = (group) => () => request('delete', '/logs/{name}/groups/{group}', place(group));
  const dead = log.dead_letters > 0 && link('queues', `$dead/$log/${name}`, plural(log.dead_letters, 'dead letter'));
  const mode = ({ at_most_once, by_key }) => `at ${at_most_once ? 'most' : 'least'} once${by_key ? ', by key' : ''}`;
  const replica = (one) => one.node + (one.is_up ? '' : ' (down)') + (one.missing ? ` (${one.missing} behind)` : '');
  const buttons = [
    editor('log', LOG, log),
    action('administrator', 'Delete', remove, `Delete ${name} and its ${plural(log.messages, 'record')}?`),
  ];
  return html`
    ${heading(name, html`Replicas: ${log.replicas.map(replica).join(' → ')} ${state(log)} ${dead}`, buttons)}
    ${alarmList(frame().alarms.filter((one) => one.log === name), true)}
    ${figures([
      ['Records', count(log.messages), `from offset ${log.first_offset}`],
      ['Size', bytes(log.bytes), `of ${bytes(max_bytes)}`],
      ['Oldest', age(log.first_unix_ms), max_age === 'never' ? '' : `retention ${max_age}`],
      ['Newest', age(log.last_unix_ms)],
    ])}
    <${History} kind="log" name=${name} />
    <h2>Consumer groups</h2>
    ${table(log.groups, [
      ['Group', (one) => html`${title(one)}<small>${mode(one)}</small>`],
      ['Consumers', (one) => count(one.consumers), 'right'],
      ['Offset', (one) => one.offset, 'right wide'],
      ['Lag', (one) => count(one.lag), 'right'],
      ['', (one) => action('administrator', 'Delete', forget(one), `Delete group ${title(one)}?`), 'right'],
    ], { empty: 'No consumer groups' })}
    ${may('administrator') && log.groups[0] && form('Reset offset', reset,
      choice('Group', 'group', log.groups.map(title)),
      field('Position', 'to', { required: true, placeholder: START }))}
    <h2>Records</h2>
    ${may('operator') ? html`<${Records} query=${query} />` : requiresRole('operator', 'Viewing records')}
    <details class="command">
      <summary>Definition</summary>
      <pre>${JSON.stringify(log.definition, null, 2)}</pre>
    </details>
    ${asCommand(['primer', 'log', 'read', '--', name], url('/logs/{name}/records', { name }))}`;
}

function Records({ query: { name, topic, after, since, ...query } }) {
  const from = query.from || (topic ? '1h' : ''); // the newest records of one topic can be anywhere
  const isLast = from === 'last';
  const page = { name, topic, limit: PAGE, payload_max: 256 };
  const since_unix_ms = since ? Number(since) : undefined;
  const range = useGet('/logs/{name}/records', { ...page, from, since_unix_ms, last: !from }, !isLast);
  const last = useGet('/logs/{name}/last', { ...page, after }, isLast);
  const { data, error } = isLast ? last : range;
  const next = isLast
    ? last.data?.records.length === PAGE && { after: last.data.after }
    : from && range.data && range.data.next < range.data.end && { from: range.data.next, since: range.data.since_unix_ms ?? '' };
  const [picked, pick] = useState(/** @type {any} */ (null));
  const show = (one) => async () => {
    const { records } = await request('get', '/logs/{name}/records', { name, from: String(one.offset), limit: 1 });
    pick(records.find(({ offset }) => offset === one.offset) ?? one);
  };
  const facts = picked && [
    ['offset', picked.offset], ['time', clock(picked.time_unix_ms)], ['publisher', picked.publisher ?? '–'],
    ...picked.headers,
  ];
  return html`
    <div class="row tools">
      ${form('Search', (values) => go({ ...values, after: '', since: '' }),
        field('From', 'from', { placeholder: START }),
        field('Topic filter', 'topic', { defaultValue: topic }))}
      ${switches('from', { '': 'Newest', earliest: 'Oldest', last: 'Latest per topic' }, { after: '', since: '' })}
      <a class="button" href=${url('/logs/{name}/csv', { name, topic, from })} download=${`${name}.csv`}>
        Export CSV
      </a>
    </div>
    ${table(from ? data?.records : data && [...data.records].reverse(), [
      ['Offset', (one) => one.offset, 'tight wide'],
      ['Time', (one) => clock(one.time_unix_ms), 'tight'],
      ['Record', (one) => html`${code(preview(fromBase64(one.payload)))}<small>${one.topic}</small>`],
      ['', (one) => action('operator', 'View', show(one)), 'right'],
    ], { error })}
    ${next && html`<p><a href=${here(next)}>Next page →</a></p>`}
    ${picked && html`
      <${Dialog} title=${picked.topic} close=${() => pick(null)}>
        <${Payload} data=${fromBase64(picked.payload)} size=${picked.bytes} />
        ${table(facts, [['Field', ([key]) => key], ['Value', ([, one]) => code(one)]])}
      <//>`}`;
}
