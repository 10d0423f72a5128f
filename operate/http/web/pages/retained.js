// Tree of the retained messages, one level at a time.

import { request, url, useGet } from '../api.js';
import { bytes, fromBase64, preview, span } from '../format.js';
import { frame, may } from '../live.js';
import {
  Payload, action, asCommand, code, filter, here, hint, href, html, link, pending, switches, table, trouble,
} from '../ui.js';

/** Topics of commands. A device carries out a retained command again at each connect. */
const COMMAND = /(^|\/)(cmnd|cmd|command|set)(\/|$)/;

const level = (prefix, text) => html`<a href=${href('topics', { view: 'retained', prefix })}>${code(text)}</a>`;

export const views = () => switches('view', { '': 'Live', retained: 'Retained' }, { prefix: '', from: '', name: '' });

/** @param {import('../live.js').Schemas['Retained']} one */
function origin(one) {
  const age = one.publish_at ? `${span(frame().unix_ms - Date.parse(one.publish_at))} ago` : 'age unknown';
  return html`
    <small>${age}${one.from_clientid && ` by ${one.from_clientid}`} · QoS ${one.qos} · ${bytes(one.bytes)}</small>
    ${COMMAND.test(one.topic) && trouble('warning', 'possible command: redelivered on every reconnect')}`;
}

const value = (one) => one.payload && code(` = ${preview(fromBase64(one.payload))}`);

function remove({ topic }) {
  const work = () => request('delete', '/mqtt/retainer/message/{topic}', { topic });
  return !topic.startsWith('$SYS/') && action('operator', 'Delete', work, `Delete the retained message on ${topic}?`);
}

function Message({ topic }) {
  const { data, error } = useGet('/mqtt/retainer/message/{topic}', { topic });
  return html`
    <h1>${topic}</h1>
    ${data
      ? html`${origin(data)}<${Payload} data=${fromBase64(data.payload)} /><p>${remove(data)}</p>`
      : pending(error)}`;
}

function Tree({ prefix = '', from, part }) {
  const tree = useGet('/mqtt/retainer/tree', { prefix, from }, !part).data;
  const found = useGet('/mqtt/retainer/messages', { like_topic: part }, Boolean(part)).data;
  const levels = prefix.split('/').slice(0, -1);
  const path = levels.map((name, at) => [' › ', level(`${levels.slice(0, at + 1).join('/')}/`, `${name}/`)]);
  const hasLevels = tree?.prefixes.some((one) => one !== '$SYS/');
  const first = hint('No retained messages yet. Publish one:', 'primer pub -r -t demo/lamp -m on');
  const none = part || prefix ? 'No matching messages' : first;
  return html`
    <h1>Retained messages</h1>
    <div class="row tools">${filter('Filter by topic')}${views()}</div>
    ${prefix && !part && html`<p>${level('', 'All topics')}${path}</p>`}
    ${tree && table(tree.prefixes, [['Level', (one) => level(one, one.slice(prefix.length))]], { empty: null })}
    ${table(part ? found?.data : tree?.messages, [
      ['Message', (one) => [link('topics', one.topic, code(one.topic)), value(one), origin(one)]],
      ['', remove, 'right'],
    ], { empty: hasLevels ? null : none, key: (one) => one.topic })}
    ${tree?.next && html`<p><a href=${here({ from: tree.next })}>Next page →</a></p>`}
    ${found?.meta.hasnext && html`<p class="muted">Showing the first 100 results.</p>`}
    ${asCommand(['primer', 'sub', '-v', '--retained-only', '-t', `${prefix}#`],
      part ? url('/mqtt/retainer/messages', { like_topic: part }) : url('/mqtt/retainer/tree', { prefix }))}`;
}

export function Retained({ query }) {
  if (query.name && may('operator')) return html`<${Message} topic=${query.name} />`;
  return html`<${Tree} prefix=${query.prefix} from=${query.from} part=${query.filter ?? query.name} />`;
}
