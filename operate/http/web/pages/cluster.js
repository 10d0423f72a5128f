// Members, links, and the reports about partitions.

import { url, useGet } from '../api.js';
import { course } from '../chart.js';
import { about, bytes, clock, count, plural, span } from '../format.js';
import { frame } from '../live.js';
import { forget } from '../remedies.js';
import { asCommand, figures, heading, hint, href, html, meter, pending, prose, table, trouble } from '../ui.js';

const isAbsent = ({ state }) => state === 'silent' || state === 'lost';

/** @param {import('../live.js').Schemas['Member']} node */
const notes = (node) => [
  isAbsent(node) && `not heard for ${span(node.heard_ms_ago)}`,
  node.through && `reached through ${node.through}`,
  node.clock && `its clock is ${node.clock}`,
  node.is_draining && 'draining',
  node.is_rebalancing && 'rebalancing',
  node.is_unwritable ? 'its disk takes no writes' : node.is_full && 'full',
  node.is_unsteady && 'comes and goes',
  node.is_slow && 'messages to or from it wait for seconds',
].filter(Boolean).map((text) => trouble('warning', text));

const rowOf = (overview, node) => overview.nodes.find(({ name }) => name === node.name);

/**
 * Draws the nodes in a ring, each with its number of clients. The nodes of a zone are neighbours, on one band.
 * @param {import('../live.js').Schemas['Member'][]} nodes
 * @param {import('../live.js').Schemas['BlockedLink'][]} blocked
 */
function picture(nodes, blocked) {
  const place = (node) => {
    const angle = (2 * Math.PI * (nodes.indexOf(node) - 0.5)) / nodes.length;
    return [112 * Math.sin(angle), -88 * Math.cos(angle)];
  };
  const band = (zone) => html`
    <path class="zone" d="M${nodes.filter((one) => one.zone === zone).map(place).join('L')}h0" />`;
  const line = (ends) => {
    const isBlocked = blocked.some(({ from, to }) => ends.every(({ name }) => name === from || name === to));
    return html`<path class=${isBlocked || ends.some(isAbsent) ? 'fault' : ''} d="M${ends.map(place).join('L')}" />`;
  };
  const circle = (node) => {
    const row = rowOf(frame(), node);
    const rate = row && `${about(row.in_rate)}/s in`;
    const outward = place(node)[1] < -1 ? -54 : 50;
    return html`
      <g class=${isAbsent(node) ? 'fault' : ''} transform="translate(${place(node)})">
        <circle r="22" />
        <text y="5">${row?.connected ?? (isAbsent(node) && '✕')}</text>
        <text y=${outward}>${node.name}</text>
        <text y=${outward + 14} class="muted">${[node.zone, rate].filter(Boolean).join(' · ')}</text>
      </g>`;
  };
  const zones = new Set(nodes.map(({ zone }) => zone).filter(Boolean));
  const pairs = nodes.flatMap((one, at) => nodes.slice(at + 1).map((other) => [one, other]));
  const box = nodes.length > 2 ? '-180 -156 360 320' : '-180 -48 360 120';
  return html`
    <svg class="ring card" viewBox=${box} role="img" aria-label="Nodes, zones and links">
      ${[...zones].map(band)}${pairs.map(line)}${nodes.map(circle)}
    </svg>`;
}

/** @param {import('../live.js').Schemas['Member']} node */
function card(node) {
  const row = rowOf(frame(), node);
  const clients = row && plural(row.connected, 'client');
  const state = node.state === 'here' ? 'this node' : node.state;
  const disk = ({ file_bytes, limit_bytes }) => html`
    <div><small>Disk, of ${bytes(limit_bytes)}</small>${bytes(file_bytes)}${meter(file_bytes / limit_bytes)}</div>`;
  const rate = (label, name) => html`
    <div><small>${label}</small>${about(row[name])}/s${course((one) => rowOf(one, node)?.[name] ?? 0)}</div>`;
  return html`
    <section class="card">
      <h2>${node.name} <span class="badge ${isAbsent(node) ? 'fault' : ''}">${state}</span></h2>
      <small>${[node.zone, ...node.addresses, node.version].filter(Boolean).join(' · ')}</small>
      ${notes(node)}
      ${row && html`
        <div class="loads">
          <div><small>Connected</small><a href=${href('clients', { node: node.name })}>${clients}</a></div>
          ${rate('In', 'in_rate')}${rate('Out', 'out_rate')}${row.store && disk(row.store)}
        </div>`}
      ${Boolean(node.waiting_bytes) && html`<small>${bytes(node.waiting_bytes)} wait for the link</small>`}
      ${isAbsent(node) && html`<div class="row">${forget(node.name)}</div>`}
    </section>`;
}

/** @param {import('../live.js').Schemas['Heal']} heal */
const report = (heal) => html`
  <section>
    <h2>Merged at ${clock(heal.id)}, after ${span(heal.duration_ms)} apart, as ${heal.node} saw it</h2>
    ${!heal.is_complete && trouble('warning', 'messages were still being copied at the time of this report')}
    ${figures([
      [`This side: ${[...heal.this_side].sort().join(', ')}`, count(heal.under_replicated), 'accepted with too few copies'],
      [`Other side: ${[...heal.other_side].sort().join(', ')}`, count(heal.merged), 'messages came from there'],
    ])}
    ${table(Object.entries({
      ...Object.fromEntries(Object.entries(heal.merged_by_queue).map(([name, all]) => [`Messages for ${name}`, all])),
      'Queues taken over': heal.queues_adopted,
      'Sessions taken over': heal.sessions_adopted + heal.sessions_moved,
      'Wills taken over': heal.wills_adopted,
      'Wills withdrawn': heal.wills_withdrawn,
      'Clients on both sides': heal.conflicts,
    }).filter(([, all]) => all > 0), [
      [`At ${heal.node}`, ([name]) => name],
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
  const nodes = [...data.nodes].sort((a, b) => a.zone.localeCompare(b.zone) || a.name.localeCompare(b.name));
  const absent = data.nodes.filter(isAbsent).length;
  const calm = `All ${data.nodes.length} nodes ${ready?.is_ready ? 'have caught up' : 'answer'}`;
  const title = absent ? `${plural(absent, 'node does', 'nodes do')} not answer` : calm;
  const zones = new Set(nodes.map(({ zone }) => zone).filter(Boolean)).size;
  const blocked = data.blocked.map(({ from, to }) => `${from} → ${to}`);
  return html`
    ${heading(title, ready?.is_ready && 'This node may be restarted now.')}
    ${ready?.objections.map((text) => html`<p class="notice warning">▲ Do not stop this node now: ${prose(text)}</p>`)}
    ${blocked[0] && html`<p class="notice warning">▲ No direct link: ${blocked.join(', ')}</p>`}
    <div class="wide">${figures([
      ['Nodes', `${nodes.length - absent} of ${nodes.length}`, zones > 0 && `in ${plural(zones, 'zone')}`],
      ['Clients', count(frame().connected), course((one) => one.connected)],
      ['In', `${about(frame().in_rate)}/s`, course((one) => one.in_rate)],
      ['Out', `${about(frame().out_rate)}/s`, course((one) => one.out_rate)],
    ])}</div>
    <div class="site">${picture(nodes, data.blocked)}<div class="nodes">${nodes.map(card)}</div></div>
    <div class="columns">${[...heals].reverse().map(report)}</div>
    ${asCommand(['primer', 'cluster', 'status'], url('/cluster'))}`;
}
