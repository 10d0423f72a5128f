// Wear of the disk: how much is written, why, and for whose messages.

import { url, useGet } from '../api.js';
import { course } from '../chart.js';
import { about, bytes, count, span, sum } from '../format.js';
import { frame, past, state } from '../live.js';
import { alarmList } from '../remedies.js';
import { action, asCommand, code, figures, heading, here, hint, html, meter, table } from '../ui.js';

/** Returns the sums of the stores of the nodes in a frame, and the time until the first one is full. */
export function storeOf({ nodes }) {
  const stores = nodes.map(({ store }) => store).filter(Boolean);
  const total = (name) => [name, sum(stores.map((one) => one[name]))];
  const forecasts = stores.flatMap((one) => one.full_in_ms ?? []);
  const soonest = ['full_in_ms', forecasts.length > 0 ? Math.min(...forecasts) : null];
  return stores[0] && Object.fromEntries([...Object.keys(stores[0]).map(total), soonest]);
}

/** @param {import('../live.js').Schemas['NodeStats'][]} nodes */
function byNode(nodes) {
  const rows = nodes.flatMap(({ name, store }) => (store ? [{ name, ...store }] : []));
  if (rows.length < 2) return;
  rows.sort((a, b) => b.written_today_bytes - a.written_today_bytes);
  const writing = (name) => course((one) => one.nodes.find((node) => node.name === name)?.store?.write_rate);
  return html`
    <h2>Writes by node</h2>
    ${table(rows, [
      ['Node', (one) => html`<a href=${here({ node: one.name })}>${one.name}</a>`],
      ['Trend', (one) => writing(one.name), 'wide'],
      ['Write rate', (one) => `${bytes(one.write_rate)}/s`, 'right'],
      ['Today', (one) => bytes(one.written_today_bytes), 'right'],
      ['Disk usage', (one) => `${bytes(one.file_bytes)} of ${bytes(one.limit_bytes)}`, 'right wide'],
    ])}`;
}

/** Shows a share from 0 to 1 as a number and a bar. */
const percent = (share) => html`${count(100 * share)}%${meter(share)}`;

/** Divides the written bytes among the stored flows: payloads by size, and the cost of commits by number. */
function shares(frames) {
  const all = new Map();
  for (const { flows, store } of frames) {
    const stored = flows.filter((flow) => flow.is_stored && flow.rate > 0);
    const part = (flow, name) => flow[name] / (sum(stored.map((one) => one[name])) || 1);
    const overhead = Math.max(0, store.write_rate - store.payload_rate);
    for (const flow of stored) {
      const rate = store.payload_rate * part(flow, 'byte_rate') + overhead * part(flow, 'rate');
      all.set(flow.topic, { flow, rate: (all.get(flow.topic)?.rate ?? 0) + rate / frames.length });
    }
  }
  return [...all.values()].filter(({ rate }) => rate > 0).sort((a, b) => b.rate - a.rate).slice(0, 20);
}

/** Name of each cause of writes, and what an operator can do about it. */
const CAUSES = {
  messages: [
    'Messages synced before acknowledgment',
    'Each sync writes at least one page. Not needed for QoS 0, or if online subscribers acknowledge within 20 ms.',
  ],
  state: ['Session, subscription and QoS 2 state', 'To reduce these writes, keep clients connected and use QoS 1.'],
  unawaited: [
    'QoS 0 messages, acknowledgments, presence and replication',
    'Replicated data is synced immediately. Other data is synced periodically (storage.sync_interval).',
  ],
  checkpoints: ['Checkpoints', 'Pending messages are moved from the journal to segment files.'],
  cleaning: ['Compaction', 'Remaining messages are moved out of nearly empty segment files.'],
  logs: ['Logs', 'Records are compressed and written to each log’s own files.'],
};

const byBytes = (causes) =>
  causes.filter((one) => one.written_bytes > 0).sort((a, b) => b.written_bytes - a.written_bytes);

const ONLY_TOGETHER = 'Select "All nodes" to see this estimate. A single node’s writes include replicated data.';

/** A forecast beyond a year comes from a few messages in flight, not from a trend. */
const FORECAST_MAX_MS = 365 * 864e5;

const byFlow = (frames, rate) => html`
  <small>Estimated from the last ${span(frame().uptime_ms - frames[0].uptime_ms + 1e3)} of traffic.</small>
  ${table(shares(frames), [
    ['Flow', ({ flow }) => html`${code(flow.topic)}<small>from ${flow.publishers.join(', ')}</small>`],
    ['Destination', ({ flow }) => [...flow.queues, ...flow.subscribers].join(', ') || 'retained or delayed', 'wide'],
    ['Share', (one) => percent(one.rate / rate), 'right share'],
    ['Per day', (one) => bytes(one.rate * 86_400), 'right'],
  ], { empty: 'No messages written to disk yet' })}`;

function downloadBackup(query, notice) {
  Object.assign(document.createElement('a'), { href: url('/backup', query), download: '' }).click();
  return `Download started. ${notice}`;
}

const downloadWithSecrets = () => downloadBackup({},
  'Keep the file private, because it contains keys and passwords. To rebuild the site, use `primer restore`.');

const downloadWithoutSecrets = () => downloadBackup({ without_secrets: true },
  'The file has no CA or configuration, so devices will need a new ca.crt if you restore it.');

export function Store() {
  const { alarms, nodes } = frame();
  const frames = past().map((one) => ({ ...one, store: storeOf(one) })).filter((one) => one.store);
  const now = storeOf(frame());
  const store = useGet('/store', {}, Boolean(now)).data;
  if (!now) {
    const text = 'Messages are kept in memory and will be lost on restart. To store them on disk, run:';
    return html`<h1>Persistence is disabled</h1>${hint(text, 'primer serve --data DIR')}`;
  }
  const rate = sum(frames.map((one) => one.store?.write_rate)) / frames.length;
  const budget = now.daily_budget_bytes > 0 && ` (budget ${bytes(now.daily_budget_bytes)})`;
  const title = `${bytes(now.written_today_bytes)} written today${budget || ''}`;
  const isFilling = now.full_in_ms !== null && now.full_in_ms < FORECAST_MAX_MS;
  const backup = action('administrator', 'Download backup', downloadWithSecrets);
  const redacted = action('administrator', 'Download without secrets', downloadWithoutSecrets);
  return html`
    ${heading(title, nodes.length > 1 && `Total for ${nodes.length} nodes`, backup, redacted)}
    ${alarmList(alarms.filter(({ name }) => name === 'store' || name === 'disk'), true)}
    ${budget && rate * 86_400 > now.daily_budget_bytes && html`
      <p class="notice warning">
        ▲ At the current rate, the daily write budget lasts only ${span((1e3 * now.daily_budget_bytes) / rate)}.
      </p>`}
    ${figures([
      ['Write rate', `${bytes(rate)}/s`, `${bytes(rate * 86_400)} per day`],
      ['Commits', `${about(now.commit_rate)}/s`, store && `p99 latency ${about(store.commit_p99_us / 1e3)} ms`],
      ['Stored messages', bytes(now.live_bytes), 'before compression'],
      ['Disk usage', bytes(now.file_bytes), `of ${bytes(now.limit_bytes)}`],
      ...(isFilling ? [['Disk full in', span(now.full_in_ms), 'at the current rate']] : []),
      ...(store?.flash_wear_percent ? [['eMMC wear', `≤ ${store.flash_wear_percent}%`, 'of rated lifetime']] : []),
    ])}
    ${store?.is_gathering && html`
      <p>
        Commits are being delayed to stay within the daily write budget.
        <small>Acknowledgments take up to 150 ms longer, except for publishers that block on them.</small>
      </p>`}
    ${byNode(nodes)}
    <h2>Writes by cause</h2>
    ${table(byBytes(store?.causes ?? []), [
      ['Cause', ({ cause }) => html`${CAUSES[cause][0]}<small>${CAUSES[cause][1]}</small>`],
      ['Share', (one) => percent(one.written_bytes / (store?.written_bytes ?? 1)), 'right share'],
      ['Since startup', (one) => bytes(one.written_bytes), 'right'],
    ], { empty: 'No writes yet' })}
    <h2>Writes by topic</h2>
    ${state.node ? html`<p class="empty">${ONLY_TOGETHER}</p>` : byFlow(frames, rate)}
    ${asCommand(['primer', 'top', 'store'], url('/store'))}`;
}
