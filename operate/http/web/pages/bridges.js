// Bridges, and one bridge with its lanes, topics and counters.

import { useState } from 'preact/hooks';
import { request, url, useGet } from '../api.js';
import { History } from '../chart.js';
import { creator, editor } from '../definition.js';
import { BRIDGE } from '../fields.js';
import { about, bytes, count, most, plural, span, sum } from '../format.js';
import { frame, may } from '../live.js';
import { alarmList } from '../remedies.js';
import {
  action, asCommand, code, figures, heading, hint, href, html, link, pending, prose, sign, table, tank, trouble,
} from '../ui.js';

/** @typedef {import('../live.js').Schemas['BridgeStatus']} Status */

/** @param {{ bytes: number, max_bytes?: number | null }} lane */
const laneSize = ({ bytes: used, max_bytes }) =>
  max_bytes ? [`${bytes(used)} of ${bytes(max_bytes)} `, tank(used / max_bytes)] : bytes(used);

/** Age up to which a message is on its way, and no backlog. */
const UNDER_WAY_MS = 2_000;

const COUNTERS = {
  sent: 'Sent (including retries)',
  acknowledged: 'Acknowledged by the remote',
  received: 'Received',
  connects: 'Connections opened',
};

/** Counters that are shown only once they have counted something. */
const RARE_COUNTERS = {
  again: 'Resent',
  denied: 'Dropped: denied by ACL',
  looped: 'Skipped: loop detected',
  seen: 'Skipped: already received by another route',
  ring: 'Skipped: returned through a ring of bridges',
  echo: 'Skipped: echo of a sent message',
  unchanged: 'Skipped: retained message unchanged',
  unwanted: 'Skipped: no matching topic filter',
  superseded: 'Skipped: superseded by a newer retained message',
};

export const Bridges = ({ query }) => html`<${query.name ? Bridge : List} query=${query} />`;

const alarms = () => frame().alarms.filter((one) => one.name.startsWith('bridge_'));

/** @param {Status} bridge */
const isDown = ({ state, is_connected }) => !is_connected && ['connecting', 'disconnected', 'standby'].includes(state);

/** @param {Status} bridge */
function condition(bridge) {
  const { state, is_connected, since_ms, node } = bridge;
  if (isDown(bridge)) return html`<span class="warning">▲ disconnected for ${span(since_ms)}</span>`;
  if (state === 'standby') return html`<span class="online">connected on ${node}</span>`;
  if (!is_connected || state === 'paused') return state;
  return html`<span class="online">connected for ${span(since_ms)}</span>`;
}

/** @param {Status} bridge */
function outlook({ backlog, oldest_ms, is_connected, in_rate, out_rate, drain_ms, full_ms }) {
  if (!backlog) return is_connected ? 'caught up' : 'empty';
  if (full_ms === 0) return 'full';
  if (is_connected && (oldest_ms ?? 0) < UNDER_WAY_MS) return 'caught up';
  if (full_ms != null) return `full in ${span(Math.max(full_ms, 1e3))}`;
  if (drain_ms != null) return `empty in ${span(Math.max(drain_ms, 1e3))}`;
  return out_rate > in_rate ? 'draining' : 'waiting';
}

function List() {
  const { data, error } = useGet('/bridges');
  const total = (name) => sum(data?.map((one) => one[name]) ?? []);
  const fullest = most(data, (one) => one.backlog);
  const empty = hint(
    'No bridges yet. Create one here, or add it to primer.toml:',
    '[bridges.office]\naddress = "mqtt://office.example"\nout = [{ topic = "sensors/#" }]',
  );
  return html`
    ${heading('Bridges', 'Forward messages to remote systems, buffering during outages.', creator('bridge', BRIDGE))}
    ${alarmList(alarms())}
    ${data?.[0] && figures([
      ['Connected', `${count(data.filter((one) => one.is_connected).length)} of ${count(data.length)}`],
      ['Backlog', count(total('backlog')), bytes(total('backlog_bytes'))],
      ['Incoming', `${about(total('in_rate'))}/s`, 'queued for forwarding'],
      ['Outgoing', `${about(total('out_rate'))}/s`, 'acknowledged by remotes'],
    ])}
    ${table(data, [
      ['Bridge', (one) => html`${link('bridges', one.name)}<small>${condition(one)}</small>`],
      ['Remote', (one) => code(one.address), 'wide'],
      ['Backlog', (one) => count(one.backlog), 'right'],
      ['Oldest', (one) => span(one.oldest_ms) || '–', 'right'],
      ['In/s', (one) => about(one.in_rate), 'right wide'],
      ['Out/s', (one) => about(one.out_rate), 'right wide'],
      ['Forecast', outlook, 'right'],
    ], { empty, error, key: (one) => one.name })}
    ${fullest && html`<${History} kind="bridge" name=${fullest.name} isNamed />`}
    ${asCommand(['primer', 'bridge', 'ls'], url('/bridges'))}`;
}

/** @param {Status} bridge */
function facts(bridge) {
  const { address, client_id, version, retry_in_ms } = bridge;
  const retry = isDown(bridge) && retry_in_ms != null ? ` · next attempt in ${span(retry_in_ms)}` : '';
  return html`
    ${condition(bridge)}${retry} · ${code(address)}${client_id && ` · client ID ${client_id}`}
    ${version && ` · MQTT\u00a0${version}`}`;
}

/** @param {{bridge: Status & {definition: object}}} props */
function Heading({ bridge }) {
  const { name, state, lanes, is_configured } = bridge;
  const [steps, setSteps] = useState(/** @type {import('../live.js').Schemas['TrialStep'][]} */ ([]));
  const post = (path) => () => request('post', path, { name });
  const letters = sum(lanes.map((lane) => lane.dead_letters));
  async function test() {
    setSteps([]);
    setSteps((await request('post', '/bridges/{name}/test', { name })).steps);
  }
  async function sync() {
    const { queued } = await request('post', '/bridges/{name}/sync', { name });
    return `${plural(queued, 'retained message')} queued.`;
  }
  async function sendBack() {
    const { moved } = await request('post', '/bridges/{name}/retry', { name, dead_letters: true });
    return `${plural(moved, 'dead letter')} requeued.`;
  }
  const remove = () => request('delete', '/bridges/{name}', { name }).then(() => location.assign(href('bridges')));
  const step = ({ is_ok, text, address }, at) => html`
    ${address !== steps[at - 1]?.address && html`<li>${code(address)}</li>`}
    <li class=${is_ok ? 'fine' : 'fault'}>
      ${sign(is_ok ? 'fine' : 'fault')}<div>${prose(text)}</div>
    </li>`;
  const buttons = [
    state === 'paused'
      ? action('operator', 'Resume bridge', post('/bridges/{name}/resume'))
      : action('operator', 'Pause bridge', post('/bridges/{name}/pause')),
    action('operator', 'Retry now', post('/bridges/{name}/retry')),
    action('operator', 'Test connection', test),
    action('operator', 'Sync retained', sync, `Resend all retained messages over ${name}?`),
    letters > 0 && action('operator', 'Retry dead letters', sendBack, `Retry ${plural(letters, 'dead letter')}?`),
    !is_configured && editor('bridge', BRIDGE, bridge),
    !is_configured && action('administrator', 'Delete', remove, `Delete ${name}? Any backlog will be kept as a queue.`),
  ];
  return html`
    ${heading(name, facts(bridge), buttons)}
    <div aria-live="polite">${steps[0] && html`<ul class="findings steps">${steps.map(step)}</ul>`}</div>`;
}

/** @param {Status['counters']} all */
function counters(all) {
  const named = (labels) => Object.entries(labels).map(([key, label]) => [label, count(all[key])]);
  const refused = (who, reasons) =>
    Object.entries(reasons).map(([reason, times]) => [`Rejected ${who}: ${reason.replaceAll('_', ' ')}`, count(times)]);
  return table([
    ...named(COUNTERS),
    ...named(RARE_COUNTERS).filter(([, times]) => times !== '0'),
    ...refused('by the remote', all.refused),
    ...refused('locally', all.refused_here),
    ...(all.held_s >= 1 ? [['Throttled by the rate limit', span(all.held_s * 1e3)]] : []),
  ], [['Since startup', ([label]) => label], ['Count', ([, value]) => value, 'right']]);
}

/** @param {Status['lanes']} all */
function lanes(all) {
  const notes = ({ queue, dropped, expired, dead_letters }) => [
    dropped > 0 && trouble('fault', `${count(dropped)} dropped or rejected (lane full)`),
    expired > 0 && html`<small>${count(expired)} expired</small>`,
    dead_letters > 0 && trouble('warning', link('queues', `$dead/${queue}`, plural(dead_letters, 'dead letter'))),
  ];
  return table(all, [
    ['Queue', (one) => [link('queues', one.queue), notes(one)]],
    ['Priority', (one) => one.priority, 'right wide'],
    ['Messages', (one) => count(one.messages), 'right'],
    ['Size', laneSize, 'right'],
  ], { empty: 'No outgoing topics' });
}

function topics(definition) {
  const rows = ['out', 'in'].flatMap((way) => (definition[way] ?? []).map((one) => ({ way, ...one })));
  const topic = ({ topic, except }) => html`${code(topic)}<small>${except && `except ${except.join(', ')}`}</small>`;
  return table(rows, [
    ['Direction', (one) => one.way, 'tight'],
    ['Source', topic],
    ['Target', (one) => code(one.to ?? one.topic)],
    ['QoS', (one) => one.qos ?? 1, 'right wide'],
  ]);
}

function Bridge({ query: { name, edit } }) {
  const { data: bridge, error } = useGet('/bridges/{name}', { name });
  if (!bridge) return html`<h1>${name}</h1>${pending(error)}`;
  const { ack_ms, in_flight, window } = bridge;
  const own = alarms().filter((alarm) => alarm.bridge === name);
  const isTold = own.some(({ text }) => bridge.error && text.includes(bridge.error));
  const time = ack_ms == null ? '' : `acknowledged in ${about(ack_ms)}\u00a0ms`;
  return html`
    <${Heading} bridge=${bridge} />
    ${edit && bridge.is_configured && html`
      <p class="notice">This bridge is defined in the configuration file. Edit the file and reload the broker.</p>`}
    ${bridge.error && !isTold && html`<p class="muted">Last error: ${bridge.error}</p>`}
    ${alarmList(own, true)}
    ${figures([
      ['Backlog', count(bridge.backlog), bytes(bridge.backlog_bytes)],
      ['Oldest', span(bridge.oldest_ms) || '–'],
      ['Forecast', outlook(bridge)],
      ['Outbox in / out', `${about(bridge.in_rate)}/s, ${about(bridge.out_rate)}/s`],
      ...(bridge.state === 'connected' ? [['In flight', `${count(in_flight)} of ${count(window)}`, time]] : []),
    ])}
    <${History} kind="bridge" name=${name} />
    <h2>Lanes</h2>
    ${lanes(bridge.lanes)}
    <div class="columns">
      <section><h2>Topics</h2>${topics(bridge.definition)}</section>
      <section><h2>Counters</h2>${counters(bridge.counters)}</section>
    </div>
    ${may('administrator') && html`
      <details class="command">
        <summary>Definition${bridge.is_configured && ' (from the configuration file)'}</summary>
        <pre>${JSON.stringify(bridge.definition, null, 2)}</pre>
      </details>`}
    ${asCommand(['primer', 'bridge', 'show', '--', name], url('/bridges/{name}', { name }))}`;
}
