// Queues, and one queue with its groups and messages.

import { useState } from 'preact/hooks';
import { request, url, useGet } from '../api.js';
import { Trend } from '../chart.js';
import { about, bytes, clock, count, fromBase64, plural, preview, span } from '../format.js';
import { frame, may } from '../live.js';
import {
  Dialog, Payload, action, asCommand, code, field, figures, filter, findings, form, go, here, hint, href, html, link,
  pending, switches, table, tank,
} from '../ui.js';

export const Queues = ({ query }) => html`<${query.name ? Queue : List} query=${query} />`;

/** @param {import('../live.js').Schemas['QueueRow']} queue */
function outlook({ full_in_ms, empty_in_ms, messages, leased, is_behind }) {
  if (full_in_ms === 0) return 'full';
  if (full_in_ms && messages > leased) return `full in ${span(full_in_ms)}`;
  if (is_behind) return 'falling behind';
  return empty_in_ms ? `empty in ${span(empty_in_ms)}` : 'steady';
}

function List({ query }) {
  const { data, error } = useGet('/overview', { filter: query.filter });
  const create = ({ name, bind }) => request('post', '/queues', {}, { name, definition: { bind: bind ? [bind] : [] } });
  const empty = query.filter ? 'No such queue.' : hint('No queue yet. Try:', "primer pub -t '$queue/jobs' -m hello");
  return html`
    <h1>Queues</h1>
    ${findings(frame().alarms.filter((one) => one.queue))}
    <div class="row">${filter('Name contains')}</div>
    ${table(data?.queues, [
      ['Queue', (one) => [link('queues', one.name), one.is_paused && ' (paused)']],
      ['Messages', (one) => [count(one.messages), ' ', tank(one.fill)], 'right'],
      ['Oldest', (one) => span(one.oldest_ms), 'right'],
      ['In/s', (one) => about(one.in_rate), 'right wide'],
      ['Out/s', (one) => about(one.out_rate), 'right wide'],
      ['Consumers', (one) => count(one.consumers), 'right wide'],
      ['Outlook', outlook, 'right tight'],
    ], { empty, error })}
    ${data?.queues.length === 100 && html`<p class="muted">These are the 100 longest. The filter finds the others.</p>`}
    ${may('administrator') && html`
      <h2>New queue</h2>
      ${form('Create', create, field('Name', 'name', { required: true }), field('Topic filter to collect', 'bind'))}`}
    ${asCommand(['primer', 'queue', 'ls'], url('/queues'))}`;
}

function actions({ name, messages, is_paused }) {
  const post = (path) => () => request('post', path, { name });
  const all = plural(messages, 'message');
  async function sendBack() {
    const { moved, refused, unreadable } = await request('post', '/queues/{name}/move', { name }, {});
    return `${count(moved)} went back, ${count(refused + unreadable)} stay here.`;
  }
  const canReturn = name.startsWith('$dead/') && !name.startsWith('$dead/$log/');
  const remove = () => request('delete', '/queues/{name}', { name }).then(() => location.assign(href('queues')));
  return html`
    <div class="row">
      ${canReturn && action('operator', 'Back to where they came from', sendBack, `Send ${all} back?`)}
      ${is_paused
        ? action('operator', 'Resume deliveries', post('/queues/{name}/resume'))
        : action('operator', 'Pause deliveries', post('/queues/{name}/pause'))}
      ${action('operator', 'Purge', post('/queues/{name}/purge'), `Purge ${all} of ${name}?`)}
      ${action('administrator', 'Delete', remove, `Delete ${name}, with ${all}?`)}
    </div>`;
}

function Queue({ query }) {
  const { name } = query;
  const { data: queue, error } = useGet('/queues/{name}', { name });
  const row = useGet('/overview', { filter: name }).data?.queues.find((one) => one.name === name);
  if (!queue) return html`<h1>${name}</h1>${pending(error)}`;
  const limit = ({ max }) => confirm(`Limit ${name} to ${plural(Number(max), 'message')}?`) &&
    request('put', '/queues/{name}', { name }, { messages_max: Number(max) });
  const isHome = !queue.home || queue.home === frame().node;
  const pace = ({ consumers, pending, leased, waiting, by_key }) => {
    if (!consumers) return 'no consumer';
    if (row?.is_behind && 2 * pending > queue.messages && pending <= leased + waiting) return 'falls behind';
    if (!isHome || queue.is_paused) return isHome ? 'paused' : `see ${queue.home}`;
    if (pending <= leased + waiting) return 'keeps up';
    return by_key ? 'waits for keys or consumers' : 'consumers at their limit';
  };
  return html`
    <h1>${name}</h1>
    <p class="muted">
      ${queue.is_kept ? 'on the disk' : 'in memory only'}${queue.is_paused && ' · paused'}
      ${queue.home && ` · home ${queue.home} · copies at ${queue.copies_at?.join(', ')}`}
      ${queue.dead_letters > 0 && [' · ', link('queues', `$dead/${name}`, plural(queue.dead_letters, 'dead letter'))]}
    </p>
    ${findings(frame().alarms.filter((one) => one.queue === name), false)}
    ${figures([
      ['Messages', count(queue.messages), `of ${about(queue.definition.messages_max)} · ${bytes(queue.bytes)}`],
      ['Oldest', queue.oldest_unix_ms ? span(frame().unix_ms - queue.oldest_unix_ms) : '–'],
      ['In, out', row ? `${about(row.in_rate)}/s, ${about(row.out_rate)}/s` : '–'],
      ['Outlook', row ? outlook(row) : '–'],
    ])}
    ${actions(queue)}
    <h2>Groups</h2>
    ${table(queue.groups, [
      ['Group', (one) => html`${one.name}<small>${pace(one)}</small>`],
      ['Consumers', (one) => count(one.consumers), 'right'],
      ['Unfinished', (one) => count(one.pending), 'right'],
      ['At consumers', (one) => (isHome ? count(one.leased) : '–'), 'right wide'],
      ['Delayed', (one) => count(one.waiting), 'right wide'],
    ], { empty: 'Nobody has consumed from this queue.' })}
    ${row?.clients[0] && html`<p>Consumers: ${row.clients.join(', ')}</p>`}
    ${row?.at_limit[0] && html`<p>At their limit of unacknowledged messages: ${row.at_limit.join(', ')}</p>`}
    <div class="columns">
      <section><h2>Backlog</h2><${Trend} values=${{ waiting: queue.messages, 'at consumers': row?.leased }} /></section>
      <section><h2>Messages a second</h2><${Trend} values=${{ in: row?.in_rate, out: row?.out_rate }} /></section>
    </div>
    <h2>Messages</h2>
    ${may('operator') ? html`<${Messages} query=${query} />` : html`<p class="muted">Operators see the messages.</p>`}
    <h2>Definition</h2>
    <details><summary>All settings</summary><pre>${JSON.stringify(queue.definition, null, 2)}</pre></details>
    ${may('administrator') && form('Change', limit, field('Maximum messages', 'max', { type: 'number', min: 1 }))}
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
    ${form('Filter', (values) => go({ ...values, from: '' }), field('Topic filter', 'topic', { defaultValue: topic }))}
    <div class="row">${switches('from', { '': 'Oldest first', newest: 'Newest first' })}</div>
    ${table(data?.data, [
      ['Time', (one) => clock(one.time_unix_ms), 'tight'],
      ['Topic', (one) => code(one.topic), 'wide'],
      ['Payload', (one) => html`${code(preview(fromBase64(one.payload)))}<small>${death(one.dead)}</small>`],
      ['State', (one) => one.state, 'wide'],
      ['', (one) => action('operator', 'Show', show(one)), 'right'],
    ], { error })}
    ${data?.meta.hasnext && html`<p><a href=${here({ from: data.meta.cursor })}>Next page →</a></p>`}
    ${picked && html`
      <${Dialog} title=${picked.topic} close=${() => pick(null)}>
        <${Payload} data=${fromBase64(picked.payload)} size=${picked.bytes} />
        ${table(facts(picked), [['Field', ([key]) => key], ['Value', ([, one]) => code(one)]])}
      <//>`}`;
}
