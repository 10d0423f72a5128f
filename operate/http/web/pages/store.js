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

/** @param {import('../live.js').Schemas['NodeShare'][]} nodes */
function byNode(nodes) {
  const rows = nodes.flatMap(({ name, store }) => (store ? [{ name, ...store }] : []));
  if (rows.length < 2) return;
  rows.sort((a, b) => b.written_today_bytes - a.written_today_bytes);
  const writing = (name) => course((one) => one.nodes.find((node) => node.name === name)?.store?.write_rate ?? 0);
  return html`
    <h2>${rows[0].name} writes most</h2>
    ${table(rows, [
      ['Node', (one) => html`<a href=${here({ node: one.name })}>${one.name}</a>`],
      ['Trend', (one) => writing(one.name), 'wide'],
      ['Writing', (one) => `${bytes(one.write_rate)}/s`, 'right'],
      ['Today', (one) => bytes(one.written_today_bytes), 'right'],
      ['Files', (one) => `${bytes(one.file_bytes)} of ${bytes(one.limit_bytes)}`, 'right wide'],
    ])}`;
}

/** Shows a share from 0 to 1 as a number and a bar. */
const percent = (share) => html`${count(100 * share)} %${meter(share)}`;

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
    'Messages that a publisher waited for',
    'One page for each sync. Spared by QoS 0, and by subscribers that are online and answer within 20 ms.',
  ],
  state: ['Sessions, subscriptions and QoS 2', 'Spared by clients that stay connected, and by QoS 1.'],
  unawaited: [
    'QoS 0, acknowledgements, presence, and copies for other nodes',
    'Copies are synced at once, and the rest every storage.sync_interval.',
  ],
  checkpoints: ['Checkpoints', 'Messages that are still needed move from the journal to the files.'],
  cleaning: ['Cleaning', 'Old messages move out of files that are nearly empty.'],
  logs: ['Files of logs', 'Records are compressed into the files of their log.'],
};

const byBytes = (causes) =>
  causes.filter((one) => one.written_bytes > 0).sort((a, b) => b.written_bytes - a.written_bytes);

const ONLY_TOGETHER = 'A node also writes copies for other nodes, so only the page for all nodes has this estimate.';

const byFlow = (frames, rate) => html`
  <small>Estimated from the ${span(frame().uptime_ms - frames[0].uptime_ms + 1e3)} that this tab has watched.</small>
  ${table(shares(frames), [
    ['Flow', ({ flow }) => html`${code(flow.topic)}<small>from ${flow.publishers.join(', ')}</small>`],
    ['Goes to', ({ flow }) => [...flow.queues, ...flow.subscribers].join(', ') || 'retained or delayed', 'wide'],
    ['Share', (one) => percent(one.rate / rate), 'right share'],
    ['A day', (one) => bytes(one.rate * 86_400), 'right'],
  ], { empty: 'No message has gone to the disk.' })}`;

function downloadBackup() {
  Object.assign(document.createElement('a'), { href: url('/backup'), download: '' }).click();
  return 'Your browser shows the progress. `primer restore` takes the file.';
}

export function Store() {
  const { alarms, nodes } = frame();
  const frames = past().map((one) => ({ ...one, store: storeOf(one) })).filter((one) => one.store);
  const now = storeOf(frame());
  const store = useGet('/store', {}, Boolean(now)).data;
  if (!now) {
    const text = 'Nothing wears the disk, and a restart loses all messages. To keep them:';
    return html`<h1>Messages are in memory only</h1>${hint(text, 'primer serve --data DIR')}`;
  }
  const rate = sum(frames.map((one) => one.store?.write_rate)) / frames.length;
  const budget = now.daily_budget_bytes > 0 && `, of a budget of ${bytes(now.daily_budget_bytes)}`;
  const title = `${bytes(now.written_today_bytes)} written today${budget || ''}`;
  const backup = action('administrator', 'Download a backup', downloadBackup);
  return html`
    ${heading(title, nodes.length > 1 && `by ${nodes.length} nodes together`, backup)}
    ${alarmList(alarms.filter(({ name }) => name === 'store' || name === 'disk'), true)}
    ${budget && rate * 86_400 > now.daily_budget_bytes && html`
      <p class="notice warning">▲ At this pace, the budget lasts ${span((1e3 * now.daily_budget_bytes) / rate)}.</p>`}
    ${figures([
      ['Writing', `${bytes(rate)}/s`, `${bytes(rate * 86_400)} a day`],
      ['Commits', `${about(now.commit_rate)}/s`, store && `99 % within ${about(store.commit_p99_us / 1e3)} ms`],
      ['Messages on the disk', bytes(now.live_bytes), 'before compression'],
      ['Files', bytes(now.file_bytes), `of ${bytes(now.limit_bytes)}`],
      ...(now.full_in_ms === null ? [] : [['The disk lasts', span(now.full_in_ms), 'at the present rate']]),
      ...(store?.flash_wear_percent ? [['Life of the eMMC', `${store.flash_wear_percent} %`, 'used, at most']] : []),
    ])}
    ${store?.is_gathering && html`
      <p>
        The store gathers messages to stay within its budget.
        <small>Sensors wait up to 150 ms longer for an acknowledgement. Publishers that wait for it do not.</small>
      </p>`}
    ${byNode(nodes)}
    <h2>What causes the writes</h2>
    ${table(byBytes(store?.causes ?? []), [
      ['Cause', ({ cause }) => html`${CAUSES[cause][0]}<small>${CAUSES[cause][1]}</small>`],
      ['Share', (one) => percent(one.written_bytes / (store?.written_bytes ?? 1)), 'right share'],
      ['Since the start', (one) => bytes(one.written_bytes), 'right'],
    ], { empty: 'Nothing was written.' })}
    <h2>For whose messages</h2>
    ${state.node ? html`<p class="empty">${ONLY_TOGETHER}</p>` : byFlow(frames, rate)}
    ${asCommand(['primer', 'top', 'store'], url('/store'))}`;
}
