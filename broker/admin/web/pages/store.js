// Wear of the disk: how much is written, for whose messages, and what `gather` would spare.

import { url, useGet } from '../api.js';
import { about, bytes, count, span, sum } from '../format.js';
import { frame, past } from '../live.js';
import { asCommand, code, figures, findings, hint, html, table } from '../ui.js';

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

const isWorthGathering = ({ gather_ms, commits, gathered_bytes, written_bytes }) =>
  gather_ms < 1_000 && commits > 20 && gathered_bytes < 0.8 * written_bytes;

export function Store() {
  const [{ store: now, alarms, uptime_ms }, frames] = [frame(), past()];
  const store = useGet('/store', {}, Boolean(now)).data;
  if (!now) {
    const text = 'Nothing wears the disk, and a restart loses all messages. To keep them:';
    return html`<h1>Messages are in memory only</h1>${hint(text, 'primer serve --data DIR')}`;
  }
  const rate = sum(frames.map((one) => one.store?.write_rate)) / frames.length;
  const budget = now.daily_budget_bytes > 0 && `, of a budget of ${bytes(now.daily_budget_bytes)}`;
  return html`
    <h1>${bytes(now.written_today_bytes)} written today${budget}</h1>
    ${findings(alarms.filter(({ name }) => name === 'store' || name === 'disk'), false)}
    ${budget && rate * 86_400 > now.daily_budget_bytes &&
      html`<p class="warning">▲ At this pace, the budget lasts ${span((1e3 * now.daily_budget_bytes) / rate)}.</p>`}
    ${figures([
      ['Writing', `${bytes(rate)}/s`, `${bytes(rate * 86_400)} a day`],
      ['Commits', `${about(now.commit_rate)}/s`, store && `99 % within ${about(store.commit_p99_us / 1e3)} ms`],
      ['Messages on the disk', bytes(now.live_bytes)],
      ['Files', bytes(now.file_bytes), `of ${bytes(now.limit_bytes)}`],
      ...(store?.flash_wear_percent ? [['Life of the eMMC', `${store.flash_wear_percent} %`, 'used, at most']] : []),
    ])}
    ${store && isWorthGathering(store) && html`
      <p>
        ${code('gather = "1s"')} would have
        written about ${bytes(store.gathered_bytes)} of ${bytes(store.written_bytes)}.
        <small>Publishers would then wait up to a second for each acknowledgement.</small>
      </p>`}
    <h2>For whose messages</h2>
    <small>Estimated from the ${span(uptime_ms - frames[0].uptime_ms + 1e3)} that this tab has watched.</small>
    ${table(shares(frames), [
      ['Flow', ({ flow }) => html`${code(flow.topic)}<small>from ${flow.publishers.join(', ')}</small>`],
      ['Goes to', ({ flow }) => [...flow.queues, ...flow.subscribers].join(', ') || 'retained or delayed', 'wide'],
      ['Share', (one) => `${count((100 * one.rate) / rate)} %`, 'right'],
      ['A day', (one) => bytes(one.rate * 86_400), 'right'],
    ], { empty: 'No message has gone to the disk.' })}
    ${asCommand(['primer', 'top', 'store'], url('/store'))}`;
}
