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

const SORTS = { '': 'In', out: 'Out', wait: 'Waiting', drops: 'Drops', name: 'Name' };

export const Clients = ({ query }) => html`<${query.name ? Client : List} query=${query} />`;

/** Draws the messages of a client. The frames have only the busiest publishers. */
function trend(id) {
  const rowIn = (overview) => overview.clients.find((one) => one.id === id);
  return rowIn(frame())?.in_rate > 0 && course((overview) => rowIn(overview)?.in_rate ?? 0);
}

function List({ query }) {
  const { data, error } = useGet('/overview', { sort: query.sort, filter: query.filter });
  const drops = (one) => one.drop_rate > 0 && trouble('fault', `${about(one.drop_rate)}/s dropped`);
  const empty = query.filter
    ? html`<p>No such client now. ${link('clients', query.filter, `What became of ${query.filter}?`)}</p>`
    : hint('No client is here. Connect one:', "primer sub -i panel -t 'demo/#'");
  return html`
    <h1>${plural(frame().connected, 'client')} connected${frame().away > 0 && `, ${count(frame().away)}\u00a0away`}</h1>
    ${alarmList(frame().alarms.filter((one) => one.client && one.severity === 'fault').slice(0, 1))}
    <div class="row tools">
      ${filter('Name contains')}
      <div class="row" role="group" aria-label="Order"><small>Sort by</small>${switches('sort', SORTS)}</div>
    </div>
    ${table(data?.clients, [
      ['Client', (one) => [link('clients', one.id), !one.from && ' (away)', drops(one)]],
      ['User', (one) => one.user, 'wide'],
      ['From', (one) => html`<span class="muted">${one.from}${isCluster() && ` at ${one.node}`}</span>`, 'wide'],
      ['Trend', (one) => trend(one.id), 'wide'],
      ['In/s', (one) => about(one.in_rate), 'right'],
      ['Out/s', (one) => about(one.out_rate), 'right'],
      ['Traffic', (one) => `${bytes(one.byte_rate)}/s`, 'right wide'],
      ['Waiting', (one) => count(one.waiting), 'right'],
      ['Oldest', (one) => span(one.oldest_ms), 'right wide'],
      ['Silent for', (one) => span(one.heard_ms_ago), 'right wide'],
    ], { empty, error })}
    ${data?.clients.length === 100 && html`<p class="muted">These are the first 100. The filter finds the others.</p>`}
    ${asCommand(['primer', 'top'], url('/clients', { like_clientid: query.filter }))}`;
}

/** @param {import('../live.js').Schemas['Client']} client */
function facts(client) {
  const since = client.disconnected_at ?? client.connected_at;
  return [
    `${client.connected ? 'connected' : 'away'}${since ? ` for ${span(frame().unix_ms - Date.parse(since))}` : ''}`,
    client.node !== frame().node && `at ${client.node}`,
    client.ip_address,
    client.username && `user ${client.username}`,
    client.proto_ver && `MQTT ${{ 3: '3.1', 4: '3.1.1', 5: '5' }[client.proto_ver]}`,
    client.is_persistent && 'persistent session',
  ].filter(Boolean).join(' · ');
}

function Client({ query: { name: clientid, topic } }) {
  const { data: client, error } = useGet('/clients/{clientid}', { clientid });
  const subscriptions = useGet('/clients/{clientid}/subscriptions', { clientid }).data ?? [];
  const why = useGet('/why', { client: clientid, topic });
  const steps = why.data?.steps.map((step, at) => finding(step, at, null));
  const trace = state.trace?.client === clientid ? state.trace : null;
  const end = (discard) => () => request('delete', '/clients/{clientid}', { clientid, discard });
  const waiting = plural(client ? client.mqueue_len + client.inflight_cnt : 0, 'message');
  const question = field('Why does it not get', 'topic', { defaultValue: topic, placeholder: 'plant/7/temp' });
  const buttons = [
    trace && isTracing()
      ? action('operator', 'End the trace', endTrace)
      : action('operator', 'Trace 10 min', () => startTrace(clientid)),
    client?.connected && action('operator', 'Disconnect', end(false), `Disconnect ${clientid}?`),
    ban(clientid, ''),
    client?.is_persistent &&
      action('operator', 'End the session', end(true), `End the session of ${clientid}, and drop ${waiting}?`),
  ];
  return html`
    ${heading(clientid, client ? facts(client) : error && 'no session', buttons)}
    ${form('Ask', go, question)}
    ${steps ? html`<ul class="findings steps">${steps}</ul>` : pending(why.error)}
    ${topic && why.data?.arrives && html`<p>A message to ${code(topic)} would arrive now.</p>`}
    ${client && figures([
      ['Published', count(client.recv_msg)],
      ['Received', count(client.send_msg)],
      ['Waiting', count(client.mqueue_len), `and ${count(client.inflight_cnt)} unacknowledged`],
      ['Dropped', count(client.mqueue_dropped), Object.keys(why.data?.drops ?? {}).join(', ')],
    ])}
    ${trace && html`
      <h2>Packets${trace.leftOut > 0 && `, without ${count(trace.leftOut)} that came too fast`}</h2>
      ${table(trace.lines, [['Time', ([at]) => clock(at), 'tight'], ['Packet', ([, line]) => code(line)]])}`}
    <div class="columns">
      <section><h2>Lately</h2>${!why.error && incidents(why.data?.incidents)}</section>
      <section>
        <h2>Subscriptions</h2>
        ${table(subscriptions, [['Filter', (one) => code(one.topic)], ['QoS', (one) => one.qos, 'right']])}
      </section>
    </div>
    ${asCommand(['primer', 'why', '--', clientid, topic], url('/why', { client: clientid, topic }))}`;
}
