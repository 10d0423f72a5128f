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
  isAbsent(node) && `last seen ${span(node.heard_ms_ago)} ago`,
  node.through && `reachable via ${node.through}`,
  node.clock && `clock is ${node.clock}`,
  node.is_draining && 'draining',
  node.is_rebalancing && 'rebalancing',
  node.is_unwritable ? 'disk is not writable' : node.is_full && 'full',
  node.is_unsteady && 'unstable connection',
  node.is_slow && 'high latency',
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
    <div><small>Disk (limit ${bytes(limit_bytes)})</small>${bytes(file_bytes)}${meter(file_bytes / limit_bytes)}</div>`;
  const rate = (label, name) => html`
    <div><small>${label}</small>${about(row[name])}/s${course((one) => rowOf(one, node)?.[name])}</div>`;
  return html`
    <section class="card">
      <h2>${node.name} <span class="badge ${isAbsent(node) ? 'fault' : ''}">${state}</span></h2>
      <small>${[node.zone, ...node.addresses, node.version].filter(Boolean).join(' · ')}</small>
      ${notes(node)}
      ${row && html`
        <div class="loads">
          <div><small>Connected</small><a href=${href('clients', { node: node.name })}>${clients}</a></div>
          ${rate('Incoming', 'in_rate')}${rate('Outgoing', 'out_rate')}${row.store && disk(row.store)}
        </div>`}
      ${Boolean(node.waiting_bytes) && html`<small>${bytes(node.waiting_bytes)} queued for this node</small>`}
      ${isAbsent(node) && html`<div class="row">${forget(node.name)}</div>`}
    </section>`;
}

/** @param {import('../live.js').Schemas['Heal']} heal */
const report = (heal) => html`
  <section>
    <h2>Partition healed at ${clock(heal.id)} after ${span(heal.duration_ms)} (reported by ${heal.node})</h2>
    ${!heal.is_complete && trouble('warning', 'replication was still in progress when this report was created')}
    ${figures([
      [`This side: ${[...heal.this_side].sort().join(', ')}`, count(heal.under_replicated), 'under-replicated'],
      [`Other side: ${[...heal.other_side].sort().join(', ')}`, count(heal.merged), 'messages merged'],
    ])}
    ${table(Object.entries({
      ...Object.fromEntries(Object.entries(heal.merged_by_queue).map(([name, all]) => [`Merged into ${name}`, all])),
      'Queues taken over': heal.queues_adopted,
      'Sessions taken over': heal.sessions_adopted + heal.sessions_moved,
      'Will messages taken over': heal.wills_adopted,
      'Will messages canceled': heal.wills_withdrawn,
      'Clients connected on both sides': heal.conflicts,
    }).filter(([, all]) => all > 0), [
      [`On ${heal.node}`, ([name]) => name],
      ['Count', ([, all]) => count(all), 'right'],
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
    const text = 'Add a second node to keep messages safe if this one fails. To create a cluster, run:';
    return html`<h1>Standalone broker</h1>${hint(text, 'primer cluster create')}`;
  }
  const nodes = [...data.nodes].sort((a, b) => a.zone.localeCompare(b.zone) || a.name.localeCompare(b.name));
  const absent = data.nodes.filter(isAbsent).length;
  const allNodes = nodes.length === 2 ? 'Both nodes' : `All ${nodes.length} nodes`;
  const calm = `${allNodes} ${ready?.is_ready ? 'are in sync' : 'are reachable'}`;
  const title = absent ? `${plural(absent, 'node is', 'nodes are')} unreachable` : calm;
  const zones = new Set(nodes.map(({ zone }) => zone).filter(Boolean)).size;
  const blocked = data.blocked.map(({ from, to }) => `${from} → ${to}`);
  return html`
    ${heading(title, ready?.is_ready && 'It is safe to restart this node.')}
    ${ready?.objections.map((text) => html`<p class="notice warning">▲ Unsafe to stop this node: ${prose(text)}</p>`)}
    ${blocked[0] && html`<p class="notice warning">▲ No direct link: ${blocked.join(', ')}</p>`}
    <div class="wide">${figures([
      ['Nodes', `${nodes.length - absent} of ${nodes.length}`, zones > 0 && `in ${plural(zones, 'zone')}`],
      ['Clients', count(frame().connected), course((one) => one.connected)],
      ['Incoming', `${about(frame().in_rate)}/s`, course((one) => one.in_rate)],
      ['Outgoing', `${about(frame().out_rate)}/s`, course((one) => one.out_rate)],
    ])}</div>
    <div class="site">${picture(nodes, data.blocked)}<div class="nodes">${nodes.map(card)}</div></div>
    <div class="columns">${[...heals].reverse().map(report)}</div>
    ${asCommand(['primer', 'cluster', 'status'], url('/cluster'))}`;
}
