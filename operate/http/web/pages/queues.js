// Queues, and one queue with its groups and messages.

import { useState } from 'preact/hooks';
import { request, url, useGet } from '../api.js';
import { History, course } from '../chart.js';
import { creator, editor } from '../definition.js';
import { QUEUE } from '../fields.js';
import { about, bytes, clock, count, fromBase64, plural, preview, span, sum } from '../format.js';
import { frame, may } from '../live.js';
import { alarmList, sendBack } from '../remedies.js';
import {
  Dialog, Payload, action, asCommand, code, field, figures, filter, form, go, heading, here, hint, href, html, link,
  pending, requiresRole, switches, table, tank, trouble,
} from '../ui.js';

export const Queues = ({ query }) => html`<${query.name ? Queue : List} query=${query} />`;

/** Number of messages from which a queue has a backlog, and not just a few long jobs. */
const BACKLOG_MIN = 10;

/**
 * A worker with a large window holds its whole backlog, so the messages at consumers count too.
 * @param {import('../live.js').Schemas['QueueRow']} queue
 */
const isFallingBehind = ({ is_behind, full_in_ms, messages }) => is_behind || (full_in_ms && messages >= BACKLOG_MIN);

const ofLimit = (limit) => (limit ? `of ${about(limit)} · ` : '');

/** @param {import('../live.js').Schemas['QueueRow']} queue */
function outlook(queue) {
  const { full_in_ms, empty_in_ms, messages, leased } = queue;
  if (full_in_ms === 0) return 'full';
  if (full_in_ms && messages > leased) return `full in ${span(full_in_ms)}`;
  if (isFallingBehind(queue)) return 'falling behind';
  return empty_in_ms ? `empty in ${span(empty_in_ms)}` : 'steady';
}

function List({ query }) {
  const { data, error } = useGet('/overview', { filter: query.filter });
  const total = (name) => sum(data?.queues.map((one) => one[name]) ?? []);
  const length = (name) => course((one) => one.queues.find((queue) => queue.name === name)?.messages);
  const hasFrames = (name) => frame().queues.some((one) => one.name === name);
  const empty = query.filter
    ? 'No matching queues'
    : hint('No queues yet. Publish to a queue to create it:', "primer pub -t '$queue/jobs' -m hello");
  return html`
    ${heading('Queues', 'Hold messages until a consumer acknowledges them.', creator('queue', QUEUE))}
    ${alarmList(frame().alarms.filter((one) => one.queue))}
    ${data?.queues[0] && figures([
      ['Queued', count(total('messages'))],
      ['Incoming', `${about(total('in_rate'))}/s`],
      ['Outgoing', `${about(total('out_rate'))}/s`],
      ['Consumers', count(total('consumers'))],
    ])}
    <div class="row">${filter('Filter by name')}</div>
    ${table(data?.queues, [
      ['Queue', (one) => [link('queues', one.name), one.is_paused && ' (paused)']],
      ['Trend', (one) => hasFrames(one.name) && length(one.name), 'wide'],
      ['Messages', (one) => [count(one.messages), ' ', tank(one.fill)], 'right'],
      ['Oldest', (one) => span(one.oldest_ms), 'right'],
      ['In/s', (one) => about(one.in_rate), 'right wide'],
      ['Out/s', (one) => about(one.out_rate), 'right wide'],
      ['Consumers', (one) => count(one.consumers), 'right wide'],
      ['Forecast', outlook, 'right tight'],
    ], { empty, error })}
    ${data?.queues.length === 100 && html`<p class="muted">Showing the 100 longest. Use the filter to find others.</p>`}
    ${data?.queues[0] && html`<${History} kind="queue" name=${data.queues[0].name} isNamed />`}
    ${asCommand(['primer', 'queue', 'ls'], url('/queues'))}`;
}

function actions(queue) {
  const { name, messages, is_paused } = queue;
  const post = (path) => () => request('post', path, { name });
  const all = plural(messages, 'message');
  const remove = () => request('delete', '/queues/{name}', { name }).then(() => location.assign(href('queues')));
  return [
    sendBack(name),
    is_paused
      ? action('operator', 'Resume delivery', post('/queues/{name}/resume'))
      : action('operator', 'Pause delivery', post('/queues/{name}/pause')),
    editor('queue', QUEUE, queue),
    action('operator', 'Purge', post('/queues/{name}/purge'), `Purge ${all} from ${name}?`),
    action('administrator', 'Delete', remove, `Delete ${name} and its ${all}?`),
  ];
}

function Queue({ query }) {
  const { name } = query;
  const { data: queue, error } = useGet('/queues/{name}', { name });
  const row = useGet('/overview', { filter: name }).data?.queues.find((one) => one.name === name);
  if (!queue) return html`<h1>${name}</h1>${pending(error)}`;
  const isLeader = !queue.leader || queue.leader === frame().node;
  // Only the leader knows the leases. Its row in the overview has their sum, which is enough for a single group.
  const leasedOf = (group) => {
    if (isLeader) return group.leased;
    return queue.groups.length === 1 ? row?.leased : undefined;
  };
  const pace = (group) => {
    const { consumers, pending, waiting, by_key } = group;
    const leased = leasedOf(group);
    if (!consumers) return 'no consumers';
    if (queue.is_paused) return 'paused';
    const isHeldUp = leased !== undefined && pending > leased + waiting;
    if (isHeldUp) return by_key ? 'waiting for keys or consumers' : 'consumers at capacity';
    const ownsBacklog = 2 * pending > queue.messages;
    if (ownsBacklog && row && isFallingBehind(row)) return 'falling behind';
    return leased === undefined ? '' : 'keeping up';
  };
  const facts = html`
    ${queue.is_durable ? 'durable' : 'in memory only'}${queue.is_paused && ' · paused'}
    ${queue.leader && ` · leader ${queue.leader} · replicas on ${queue.copies_at?.join(', ')}`}
    ${queue.dead_letters > 0 && [' · ', link('queues', `$dead/${name}`, plural(queue.dead_letters, 'dead letter'))]}`;
  return html`
    ${heading(name, facts, actions(queue))}
    ${alarmList(frame().alarms.filter((one) => one.queue === name), true)}
    ${figures([
      ['Messages', count(queue.messages), `${ofLimit(queue.definition.max_messages)}${bytes(queue.bytes)}`],
      ['Oldest', queue.oldest_unix_ms ? span(frame().unix_ms - queue.oldest_unix_ms) : '–'],
      ['In / out', row ? `${about(row.in_rate)}/s, ${about(row.out_rate)}/s` : '–'],
      ['Forecast', row ? outlook(row) : '–'],
    ])}
    <${History} kind="queue" name=${name} />
    <h2>Consumer groups</h2>
    ${table(queue.groups, [
      ['Group', (one) => html`${one.name}<small>${pace(one)}</small>`],
      ['Consumers', (one) => count(one.consumers), 'right'],
      ['Pending', (one) => count(one.pending), 'right'],
      ['Unacked', (one) => leasedOf(one)?.toLocaleString('en') ?? '–', 'right wide'],
      ['Delayed', (one) => count(one.waiting), 'right wide'],
    ], { empty: 'No consumer groups' })}
    <small>${row?.clients[0] && `Consumers: ${row.clients.join(', ')}`}</small>
    ${row?.at_limit[0] && trouble('warning', `Consumers at their in-flight limit: ${row.at_limit.join(', ')}`)}
    <h2>Messages</h2>
    ${may('operator') ? html`<${Messages} query=${query} />` : requiresRole('operator', 'Viewing messages')}
    <details class="command">
      <summary>Definition</summary>
      <pre>${JSON.stringify(queue.definition, null, 2)}</pre>
    </details>
    ${asCommand(['primer', 'queue', 'browse', '--', name], url('/queues/{name}/messages', { name }))}`;
}

function Messages({ query: { name, from, topic } }) {
  const { data, error } = useGet('/queues/{name}/messages', { name, from, topic, payload_max: 256 });
  const [picked, pick] = useState(/** @type {any} */ (null));
  const show = (one) => async () => {
    const page = await request('get', '/queues/{name}/messages', { name, from: String(one.position), limit: 1 });
    pick(page.data.find(({ position }) => position === one.position) ?? one);
  };
  const death = (dead) => dead && `${dead.reason} after ${plural(dead.deliveries, 'delivery', 'deliveries')}`;
  const readable = ([key, value]) => (key.endsWith('_unix_ms') ? [key.split('_')[0], clock(value)] : [key, value]);
  const facts = ({ payload, text, topic, bytes, headers = [], dead, ...rest }) =>
    [...Object.entries({ ...rest, ...dead }).map(readable), ...headers];
  return html`
    <div class="row tools">
      ${form('Filter', (asked) => go({ ...asked, from: '' }), field('Topic filter', 'topic', { defaultValue: topic }))}
      ${switches('from', { '': 'Oldest first', newest: 'Newest first' })}
    </div>
    ${table(data?.data, [
      ['Time', (one) => clock(one.time_unix_ms), 'tight'],
      ['Topic', (one) => code(one.topic), 'wide'],
      ['Payload', (one) => html`${code(preview(fromBase64(one.payload)))}<small>${death(one.dead)}</small>`],
      ['State', (one) => one.state, 'wide'],
      ['', (one) => action('operator', 'View', show(one)), 'right'],
    ], { error })}
    ${data?.meta.hasnext && html`<p><a href=${here({ from: data.meta.cursor })}>Next page →</a></p>`}
    ${picked && html`
      <${Dialog} title=${picked.topic} close=${() => pick(null)}>
        <${Payload} data=${fromBase64(picked.payload)} size=${picked.bytes} />
        ${table(facts(picked), [['Field', ([key]) => key], ['Value', ([, one]) => code(one)]])}
      <//>`}`;
}
