// Members, links, and the reports about partitions.

import { url, useGet } from '../api.js';
import { bytes, clock, count, plural, span } from '../format.js';
import { asCommand, figures, hint, html, pending, prose, table, trouble } from '../ui.js';

const isAbsent = ({ state }) => state === 'silent' || state === 'lost';

/** @param {import('../live.js').Schemas['Member']} node */
const notes = (node) => [
  isAbsent(node) && `not heard for ${span(node.heard_ms_ago)}`,
  node.through && `reached through ${node.through}`,
  node.clock && `its clock is ${node.clock}`,
  node.is_draining && 'draining',
  node.is_unwritable ? 'its disk takes no writes' : node.is_full && 'full',
  node.is_unsteady && 'comes and goes',
  node.is_slow && 'messages to or from it wait for seconds',
].filter(Boolean).map((text) => trouble('warning', text));

/** @param {import('../live.js').Schemas['Heal']} heal */
const report = (heal) => html`
  <section>
    <h2>Merged at ${clock(heal.id)}, after ${span(heal.duration_ms)} apart</h2>
    ${!heal.is_complete && trouble('warning', 'messages were still being copied at the time of this report')}
    ${figures([
      [`This side: ${heal.this_side.join(', ')}`, count(heal.short), 'accepted with too few copies'],
      [`Other side: ${heal.other_side.join(', ')}`, count(heal.merged), 'messages came from there'],
    ])}
    ${table(Object.entries({
      ...Object.fromEntries(Object.entries(heal.merged_by_queue).map(([name, all]) => [`Messages for ${name}`, all])),
      'Queues taken over': heal.queues_adopted,
      'Sessions taken over': heal.sessions_adopted + heal.sessions_moved,
      'Wills taken over': heal.wills_adopted,
      'Wills withdrawn': heal.wills_withdrawn,
      'Clients on both sides': heal.conflicts,
    }).filter(([, all]) => all > 0), [
      ['At this node', ([name]) => name],
      ['Number', ([, all]) => count(all), 'right'],
    ], { empty: null })}
    ${heal.changed_on_both_sides.length > 0 && html`
      <details>
        <summary>Retained messages changed on both sides</summary>
        <pre>${JSON.stringify(heal.changed_on_both_sides, null, 2)}</pre>
      </details>`}
  </section>`;

export function Cluster() {
  const { data, error } = useGet('/cluster');
  const hasOthers = (data?.nodes.length ?? 0) > 1;
  const ready = useGet('/cluster/ready', {}, hasOthers).data;
  const heals = useGet('/cluster/heals', {}, hasOthers).data?.heals ?? [];
  if (!data) return html`<h1>Cluster</h1>${pending(error)}`;
  if (!hasOthers) {
    const text = 'With a second node, messages outlive the loss of this one. This command prints an invitation:';
    return html`<h1>This broker is alone</h1>${hint(text, 'primer cluster create')}`;
  }
  const absent = data.nodes.filter(isAbsent).length;
  const calm = `All ${data.nodes.length} nodes ${ready?.is_ready ? 'have caught up' : 'answer'}`;
  return html`
    <h1>${absent ? `${plural(absent, 'node does', 'nodes do')} not answer` : calm}</h1>
    ${ready?.is_ready && html`<p class="muted">This node may be restarted now.</p>`}
    ${ready?.objections.map((text) => html`<p class="warning">▲ Do not stop this node now: ${prose(text)}</p>`)}
    ${data.blocked.map(({ from, to }) => html`<p class="warning">▲ ${from} does not reach ${to} directly</p>`)}
    ${table(data.nodes, [
      ['Node', (one) => [one.name, notes(one)]],
      ['Link', (one) => (one.state === 'here' ? 'this node' : one.state)],
      ['Zone', (one) => one.zone, 'wide'],
      ['Addresses', (one) => one.addresses.join(', '), 'wide'],
      ['Version', (one) => one.version, 'wide'],
      ['Waits for the link', (one) => one.waiting_bytes != null && bytes(one.waiting_bytes), 'right'],
    ])}
    <div class="columns">${[...heals].reverse().map(report)}</div>
    ${asCommand(['primer', 'cluster', 'status'], url('/cluster'))}`;
}
