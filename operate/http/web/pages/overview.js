// Troubles first, then six figures, the traffic, the busiest clients, and what has happened.

import { url, useGet } from '../api.js';
import { course, perSecond, timeline } from '../chart.js';
import { about, bytes, count, plural, span, sum } from '../format.js';
import { frame, past } from '../live.js';
import { alarmList } from '../remedies.js';
import { asCommand, figures, hint, html, link, switches, table } from '../ui.js';
import { History } from './history.js';
import { storeOf } from './store.js';

/** Averages over some frames, because most devices publish less often than once a second. */
function busiest(frames) {
  const rows = frames.flatMap(({ clients }) => clients.filter((one) => one.in_rate > 0));
  const mean = (id, name) => sum(rows.filter((one) => one.id === id).map((one) => one[name])) / frames.length;
  return [...new Set(rows.map(({ id }) => id))]
    .map((id) => ({ id, in_rate: mean(id, 'in_rate'), byte_rate: mean(id, 'byte_rate') }))
    .sort((a, b) => b.in_rate - a.in_rate)
    .slice(0, 7);
}

const TRAFFIC = {
  in: (point) => perSecond(point.received, point),
  out: (point) => perSecond(point.sent, point),
  dropped: (point) => perSecond(point.dropped, point),
};

export function Overview({ query }) {
  const now = frame();
  const points = useGet('/monitor', { latest: query.range ? 86_400 : 3_600 }).data ?? [];
  const isOld = now.uptime_ms > 864e5;
  const day = useGet('/monitor', { latest: 86_400 }, isOld).data ?? [];
  const dropped = isOld ? sum(day.map((one) => one.dropped)) : now.dropped;
  const store = storeOf(now);
  const budget = store?.daily_budget_bytes;
  return html`
    <h1>${now.alarms.length ? plural(now.alarms.length, 'active alarm') : 'No active alarms'}</h1>
    ${alarmList(now.alarms)}
    ${figures([
      ['Clients', count(now.connected), `${count(now.away)} offline`],
      ['Incoming', `${about(now.in_rate)}/s`, course((one) => one.in_rate)],
      ['Outgoing', `${about(now.out_rate)}/s`, course((one) => one.out_rate)],
      ['Queued', count(now.waiting), 'in sessions and queues'],
      ['Dropped or rejected', about(dropped), `in the last ${span(Math.min(now.uptime_ms, 864e5))}`],
      store
        ? ['Disk writes today', bytes(store.written_today_bytes), budget ? `of ${bytes(budget)}` : '']
        : ['Disk writes today', '–', 'in memory only'],
    ])}
    <div class="history">
      ${switches('range', { '': '1 h', day: '24 h' })}
      <h2>Message rate (per second)</h2>
      ${timeline(points, TRAFFIC)}
    </div>
    <h2>Top publishers</h2>
    ${table(busiest(past().slice(-30)), [
      ['Client ID', (one) => link('clients', one.id)],
      ['Messages', (one) => `${about(one.in_rate)}/s`, 'right'],
      ['Traffic', (one) => `${bytes(one.byte_rate)}/s`, 'right'],
    ], { empty: hint('No active publishers. Publish a test message:', 'primer pub -t demo -m hello') })}
    <${History} query=${query} />
    ${asCommand(['primer', 'top'], url('/overview'))}`;
}
