// Clients, and for one client the question why a message does not arrive.

import { request, url, useGet } from '../api.js';
import { course } from '../chart.js';
import { about, bytes, clock, count, plural, span } from '../format.js';
import { endTrace, frame, isCluster, isTracing, startTrace, state } from '../live.js';
import { alarmList, ban } from '../remedies.js';
import {
  action, asCommand, code, field, figures, filter, finding, form, go, heading, hint, html, incidents, link, pending,
  switches, table, trouble,
} from '../ui.js';

const SORTS = { '': 'In', out: 'Out', wait: 'Queued', drops: 'Dropped', name: 'Name' };

export const Clients = ({ query }) => html`<${query.name ? Client : List} query=${query} />`;

/** Draws the messages of a client. The frames have only the busiest publishers. */
function trend(id) {
  const rowIn = (overview) => overview.clients.find((one) => one.id === id);
  return rowIn(frame())?.in_rate > 0 && course((overview) => rowIn(overview)?.in_rate ?? 0);
}

function List({ query }) {
  const { data, error } = useGet('/overview', { sort: query.sort, filter: query.filter });
  const { connected, away } = frame();
  const drops = (one) => one.drop_rate > 0 && trouble('fault', `${about(one.drop_rate)}/s dropped`);
  const empty = query.filter
    ? html`<p>No matching clients. ${link('clients', query.filter, `View the history of ${query.filter}`)}</p>`
    : hint('No clients yet. Connect one:', "primer sub -i panel -t 'demo/#'");
  return html`
    <h1>${plural(connected, 'client')} connected${away > 0 && `, ${count(away)}\u00a0offline`}</h1>
    ${alarmList(frame().alarms.filter((one) => one.client && one.severity === 'fault').slice(0, 1))}
    <div class="row tools">
      ${filter('Filter by client ID')}
      <div class="row" role="group" aria-label="Sort order"><small>Sort by</small>${switches('sort', SORTS)}</div>
    </div>
    ${table(data?.clients, [
      ['Client ID', (one) => [link('clients', one.id), !one.from && ' (offline)', drops(one)]],
      ['Username', (one) => one.user, 'wide'],
      ['Address', (one) => html`<span class="muted">${one.from}${isCluster() && ` on ${one.node}`}</span>`, 'wide'],
      ['Trend', (one) => trend(one.id), 'wide'],
      ['In/s', (one) => about(one.in_rate), 'right'],
      ['Out/s', (one) => about(one.out_rate), 'right'],
      ['Traffic', (one) => `${bytes(one.byte_rate)}/s`, 'right wide'],
      ['Queued', (one) => count(one.waiting), 'right'],
      ['Oldest', (one) => span(one.oldest_ms), 'right wide'],
      ['Idle', (one) => span(one.heard_ms_ago), 'right wide'],
    ], { empty, error })}
    ${data?.clients.length === 100 && html`<p class="muted">Showing the first 100. Use the filter to find others.</p>`}
    ${asCommand(['primer', 'top'], url('/clients', { like_clientid: query.filter }))}`;
}

/** @param {import('../live.js').Schemas['Client']} client */
function facts(client) {
  const since = client.disconnected_at ?? client.connected_at;
  return [
    `${client.connected ? 'connected' : 'offline'}${since ? ` for ${span(frame().unix_ms - Date.parse(since))}` : ''}`,
    client.node !== frame().node && `on ${client.node}`,
    client.ip_address,
    client.username && `user ${client.username}`,
    client.proto_ver && `MQTT ${{ 3: '3.1', 4: '3.1.1', 5: '5' }[client.proto_ver]}`,
    client.is_persistent && 'persistent session',
  ].filter(Boolean).join(' · ');
}

/**
 * Sums up a diagnosis. It makes no claim about any particular step, because the broker decides which steps there are.
 * @param {import('../live.js').Schemas['Why']} why
 */
function verdict({ is_ok, steps }, topic) {
  if (!is_ok) return html`<p>${trouble('fault', 'A check failed.')}</p>`;
  if (steps.some(({ severity }) => severity !== 'fine')) return;
  return topic && html`<p>All checks passed for ${code(topic)}.</p>`;
}

function Client({ query: { name: clientid, topic } }) {
  const { data: client, error } = useGet('/clients/{clientid}', { clientid });
  const subscriptions = useGet('/clients/{clientid}/subscriptions', { clientid }).data ?? [];
  const why = useGet('/why', { client: clientid, topic });
  const steps = why.data?.steps.map((step, at) => finding(step, at, null));
  const trace = state.trace?.client === clientid ? state.trace : null;
  const end = (discard) => () => request('delete', '/clients/{clientid}', { clientid, discard });
  const waiting = plural(client ? client.mqueue_len + client.inflight_cnt : 0, 'message');
  const question = field('Topic to check', 'topic', { defaultValue: topic, placeholder: 'plant/7/temp' });
  const buttons = [
    trace && isTracing()
      ? action('operator', 'Stop trace', endTrace)
      : action('operator', 'Start trace (10 min)', () => startTrace(clientid)),
    client?.connected && action('operator', 'Disconnect', end(false), `Disconnect ${clientid}?`),
    ban(clientid, ''),
    client?.is_persistent &&
      action('operator', 'Delete session', end(true), `Delete the session of ${clientid} and discard ${waiting}?`),
  ];
  return html`
    ${heading(clientid, client ? facts(client) : error && 'no session', buttons)}
    ${form('Diagnose', go, question)}
    ${steps ? html`<ul class="findings steps">${steps}</ul>` : pending(why.error)}
    ${why.data && verdict(why.data, topic)}
    ${client && figures([
      ['Published', count(client.recv_msg)],
      ['Received', count(client.send_msg)],
      ['Queued', count(client.mqueue_len), `${count(client.inflight_cnt)} in flight`],
      ['Dropped', count(client.mqueue_dropped), Object.keys(why.data?.drops ?? {}).join(', ')],
    ])}
    ${trace && html`
      <h2>Packets${trace.leftOut > 0 && ` (${count(trace.leftOut)} omitted due to high volume)`}</h2>
      ${table(trace.lines, [['Time', ([at]) => clock(at), 'tight'], ['Packet', ([, line]) => code(line)]])}`}
    <div class="columns">
      <section><h2>Recent events</h2>${!why.error && incidents(why.data?.incidents)}</section>
      <section>
        <h2>Subscriptions</h2>
        ${table(subscriptions, [['Topic', (one) => code(one.topic)], ['QoS', (one) => one.qos, 'right']])}
      </section>
    </div>
    ${asCommand(['primer', 'why', '--', clientid, topic], url('/why', { client: clientid, topic }))}`;
}
