// Flows as lanes: a small tree each, from the publishers on the left to the consumers on the right.

import { useRef, useState } from 'preact/hooks';
import { url, useGet } from '../api.js';
import { course } from '../chart.js';
import { about, bytes, clock, count, cut, plural, span, sum } from '../format.js';
import { icon } from '../icons.js';
import { frame, past, state, update } from '../live.js';
import { RULE_FAULTS, ruleLink } from '../remedies.js';
import {
  Dialog, asCommand, code, field, figures, heading, hint, href, html, link, table, tank, trouble,
} from '../ui.js';

/** @typedef {import('../live.js').Schemas} Schemas */
/** @typedef {{rule?: string, queue?: string, topic?: string, isDirect?: boolean, isOutput?: boolean}} Branch */

const LANES_MAX = 12;
const QUIET_FRAMES_MAX = 300;
const DOTS_MAX = 40;
const ORDER_MS = 10_000;
const SEVERITIES = ['fine', 'warning', 'fault'];

/** The broker joins similar names, as in `plc-* (40)`. */
const isJoined = (name) => /\*.* \(\d+\)$/.test(name);

const covers = (name, one) => name === one || (isJoined(name) && one.startsWith(name.split('*')[0]));

function named(page, name) {
  if (name.startsWith('$log/')) return link('logs', name.slice('$log/'.length), name);
  if (isJoined(name)) return html`<a href=${href(page, { filter: name.split('*')[0] })}>${name}</a>`;
  return /^(\$share\/|\.\.\.$|others$)/.test(name) ? name : link(page, name);
}

const clients = (names) => names.map((name, at) => [at > 0 && ', ', named('clients', name)]);

/** Returns a name that stays while the samples of a flow change. */
function keyOf({ topic, rules, queues, subscribers, is_stored }) {
  const levels = topic.split('/');
  const ways = [rules, queues, subscribers].join(';').replace(/ \(\d+\)/g, '');
  return [levels[0], levels.length, is_stored, ways].join();
}

/**
 * @param {Schemas['Flow']} flow
 * @param {Schemas['Rule'][]} rules
 * @returns {Branch[]}
 */
function branchesOf(flow, rules) {
  /** @returns {Branch[]} */
  const outputs = (rule) => (rules.find(({ id }) => id === rule)?.targets ?? []).slice(0, 4)
    .map((to) => (to.startsWith('$queue/') ? { queue: to.slice('$queue/'.length) } : { topic: to }))
    .map((target) => ({ ...target, rule, isOutput: true }));
  const all = flow.rules.flatMap(outputs);
  const rule = flow.rules.join(', ');
  const queued = flow.queues.flatMap((queue) => {
    if (!queue.startsWith('rules/')) return [{ rule, queue }];
    const id = queue.slice('rules/'.length);
    return outputs(id).length ? outputs(id) : [{ rule: id }];
  });
  const isDirect = flow.subscribers.length > 0 || all.length + queued.length === 0;
  return [...(isDirect ? [{ rule, isDirect }] : []), ...all, ...queued];
}

const weightOf = (troubles) => Math.max(0, ...troubles.map((one) => SEVERITIES.indexOf(one.severity)));

const alarmsOf = (name) => frame().alarms.filter(({ queue }) => name && queue && covers(name, queue));

/** Returns the alarms of failing rules. A branch lists its rules with commas between them. */
const ruleAlarmsOf = (rules = '') => frame().alarms
  .filter(({ name, rule }) => rule && name in RULE_FAULTS && rules.split(', ').some((shown) => covers(shown, rule)))
  .map((alarm) => ({ ...alarm, severity: 'fault' }));

/** Returns the name of the bridge that owns a queue. */
const ownerOf = (queue) => queue?.match(/^bridge\/([\w.-]+)(\/|$)/)?.[1];

const bridgeAlarmsOf = (queue) => frame().alarms
  .filter(({ name, bridge }) => ['bridge_down', 'bridge_full'].includes(name) && bridge === ownerOf(queue));

/** @param {Schemas['Flow']} flow */
function laneOf(flow, rules) {
  const branches = branchesOf(flow, rules);
  const alarms = [...flow.queues, ...branches.map(({ queue }) => queue)]
    .flatMap((queue) => [...alarmsOf(queue), ...bridgeAlarmsOf(queue)]);
  const ruleAlarms = branches.flatMap(({ rule }) => ruleAlarmsOf(rule));
  return { flow, branches, alarms, weight: weightOf([...flow.losses, ...alarms, ...ruleAlarms]), key: keyOf(flow) };
}

/** Returns the present flows, and the slow flows of the last minutes, whose lanes would otherwise come and go. */
function recentFlows() {
  const all = new Map();
  for (const one of past().slice(-QUIET_FRAMES_MAX)) {
    for (const flow of one.flows.filter(({ rate }) => one === frame() || (rate > 0 && rate < 1))) {
      const known = all.get(keyOf(flow)) ?? flow;
      const levels = known.topic.split('/');
      const topic = flow.topic.split('/').map((level, at) => (level === levels[at] ? level : '+')).join('/');
      const quiet = one === frame() ? {} : { rate: 0, losses: [] };
      const aged = (sample) => ({ ...sample, age_ms: sample.age_ms + frame().uptime_ms - one.uptime_ms });
      all.set(keyOf(flow), { ...flow, ...quiet, topic, samples: flow.samples.map(aged) });
    }
  }
  // A flow whose subscribers have changed has a newer lane.
  const isReplaced = (old) =>
    !old.rate && frame().flows.some((one) => one.topic === old.topic && keyOf(one) !== keyOf(old));
  return [...all.values()].filter((flow) => flow.losses.length > 0 || !isReplaced(flow));
}

function lanesOf(rules) {
  const now = frame();
  const lanes = recentFlows().map((flow) => laneOf(flow, rules));
  // A queue in trouble has a lane even without a sample.
  for (const alarm of now.alarms) {
    if (!alarm.queue || lanes.some(({ alarms }) => alarms.includes(alarm))) continue;
    const empty = { publishers: [], rules: [], subscribers: [], losses: [], samples: [], rate: 0, byte_rate: 0 };
    lanes.push(laneOf({ ...empty, topic: '', queues: [alarm.queue], is_stored: false, is_estimate: false }, rules));
  }
  const isKnown = ({ flow, weight }) => weight > 0 || !flow.is_estimate || flow.rate >= now.in_rate / 100;
  return lanes.filter(isKnown).sort((a, b) => b.weight - a.weight || b.flow.rate - a.flow.rate).slice(0, LANES_MAX);
}

/** Keeps the order of the lanes for 10 seconds, and while the pointer is over a lane. */
function useOrder(lanes) {
  const order = useRef({ keys: /** @type {string[]} */ ([]), at: 0 }).current;
  const isPointedAt = matchMedia('(hover)').matches && document.querySelector('.lanes:hover');
  if (Date.now() >= order.at + ORDER_MS && !isPointedAt) Object.assign(order, { keys: [], at: Date.now() });
  order.keys = [...new Set([...order.keys, ...lanes.map(({ key }) => key)])];
  return lanes.sort((a, b) => order.keys.indexOf(a.key) - order.keys.indexOf(b.key));
}

/** Returns the samples of the last frames, newest first. */
function samplesOf(frames) {
  const all = frames.flatMap((one) => one.flows.flatMap((flow) => flow.samples.map((sample) => {
    return { ...sample, flow, unix_ms: one.unix_ms - sample.age_ms, id: sample.at_ms + sample.topic };
  })));
  return [...new Map(all.map((one) => [one.id, one])).values()].sort((a, b) => b.unix_ms - a.unix_ms);
}

const stop = (label, notes, more = {}) => html`
  <td role="cell" rowspan=${more.rows} class="${label || notes?.length ? '' : 'blank'} ${more.kind ?? ''}">
    <div class="stop">${label && html`<span>${more.icon && icon(more.icon)}${label}</span>`}</div>${notes}
  </td>`;

function lossNote({ severity, rate, reason, client }) {
  const text = `${about(rate)}/s ${severity === 'warning' ? 'rejected' : 'dropped'}: ${reason} (${client})`;
  return severity === 'fine' ? html`<small>${text}</small>` : trouble(severity, text);
}

/** @param {Schemas['Finding']} alarm */
function queueNote({ severity, name, queue, text }) {
  const row = frame().queues.find((one) => one.name === queue);
  const words = {
    queue_full: 'full',
    queue_filling: row?.full_in_ms ? `full in ${span(row.full_in_ms)}` : 'nearly full',
    queue_unattended: 'no consumers',
    queue_stalled: 'stalled',
    key_blocked: 'key blocked',
    queue_lagging: `${span(row?.oldest_ms)} behind`,
  };
  if (row && name === 'dead_letters') return trouble(severity, plural(row.messages, 'dead letter'));
  return trouble(severity, row && words[name] ? `${count(row.messages)} queued, ${words[name]}` : text);
}

/** @param {Schemas['Finding']} alarm */
const bridgeNote = ({ severity, name }) =>
  trouble(severity, name === 'bridge_down' ? 'disconnected' : `outbox ${severity === 'fault' ? 'full' : 'filling up'}`);

/**
 * Returns the rates into and out of a branch's queue, which other flows may share. The broker doesn't count a rule's
 * outputs by flow, so in that case the rates are those of the whole queue, and are labeled as such.
 * @param {Schemas['QueueRow']} queue
 * @param {Schemas['Flow']} flow
 */
function ratesOf({ in_rate, out_rate }, flow, isOutput) {
  if (isOutput || !flow.topic) return [in_rate, out_rate].map((rate) => ` ${about(rate)}/s total`);
  return [` ${about(flow.rate)}/s`, in_rate > 0 ? ` ${about((flow.rate * out_rate) / in_rate)}/s` : ''];
}

function branchCells({ rule, queue, topic, isDirect, isOutput }, flow, drops) {
  const row = frame().queues.find(({ name }) => name === queue);
  const muted = (text) => html`<span class="muted">${text}</span>`;
  const [inRate, outRate] = row ? ratesOf(row, flow, isOutput).map(muted) : [];
  const consumers = () => {
    if (isDirect) return flow.subscribers.length ? clients(flow.subscribers) : muted('no subscribers');
    const bridge = ownerOf(queue);
    if (bridge) return [link('bridges', bridge, `bridge ${bridge}`), outRate];
    if (!row) return topic ? code(topic) : muted(queue ? 'queue consumers' : 'determined by rule');
    const who = row.clients.length ? clients(row.clients) : plural(row.consumers, 'consumer');
    return row.consumers ? [who, outRate] : muted('no consumers');
  };
  const limits = row?.at_limit.map((name) => trouble('warning', `at in-flight limit: ${name}`)) ?? [];
  const failures = ruleAlarmsOf(rule).map(({ name }) => trouble('fault', RULE_FAULTS[name]));
  const ruleNotes = [...failures, ...alarmsOf(`rules/${rule}`).map(queueNote)];
  const ruleLabel = rule && (rule.includes(', ') || isJoined(rule) ? link('rules', '', rule) : ruleLink(rule));
  const label = queue && [tank(row?.fill), named('queues', queue), inRate];
  return [
    stop(ruleLabel, ruleNotes, { kind: 'fork rule', icon: 'rules' }),
    stop(label, alarmsOf(queue).map(queueNote), { kind: 'queue' }),
    stop(consumers(), [
      ...drops.map(lossNote), ...bridgeAlarmsOf(queue).map(bridgeNote), ...(alarmsOf(queue).length ? limits : []),
    ]),
  ];
}

function Lane({ lane: { flow, branches }, dots, pick }) {
  const width = [2, 3, 4, 6][Math.min(3, Math.floor(Math.log10(Math.max(flow.rate, 1))))];
  const losses = (isRefusal) => flow.losses.filter(({ severity }) => (severity === 'warning') === isRefusal);
  const last = flow.samples[0] ? `${span(flow.samples[0].age_ms)} ago` : 'idle';
  const pace = flow.rate ? [flow.is_estimate && '~', about(flow.rate), '/s'] : last;
  const rate = html`<span class="muted"> ${pace}</span>`;
  const dot = (one) => html`
    <i key=${one.id} class="dot" aria-hidden="true" onClick=${() => pick(one)}
      style=${{ animationDelay: `${one.at_ms % 997}ms` }} />`;
  const head = [
    stop([clients(flow.publishers), rate], dots.map(dot), { rows: branches.length, icon: 'devices' }),
    stop(flow.topic && code(flow.topic), losses(true).map(lossNote), { rows: branches.length, kind: 'subject' }),
  ];
  const row = (branch, at) => {
    const drops = at === 0 ? losses(false) : [];
    const alarms = [branch.queue, `rules/${branch.rule}`].flatMap(alarmsOf);
    const weight = weightOf([...drops, ...alarms, ...bridgeAlarmsOf(branch.queue), ...ruleAlarmsOf(branch.rule)]);
    return html`<tr role="row" class=${SEVERITIES[weight]}>${at === 0 && head}${branchCells(branch, flow, drops)}</tr>`;
  };
  return html`<tbody style=${{ '--width': `${width}px` }}>${branches.map(row)}</tbody>`;
}

const wayOf = ({ rules, queues, subscribers }) => [...rules, ...queues, ...subscribers].join(', ') || 'no subscribers';

function outcomeOf({ refusal, ack_us, qos }) {
  if (refusal) return trouble('warning', `rejected: ${refusal}`);
  return html`<small>${ack_us == null ? `QoS ${qos}` : `acknowledged in ${about(ack_us / 1e3)} ms`}</small>`;
}

function scrubber() {
  const { frames, at } = state.paused ?? { frames: state.frames, at: state.frames.length - 1 };
  const onInput = (event) => update({ paused: { frames, at: Number(event.target.value) } });
  const label = `Rewind (history starts at ${clock(frames[0].unix_ms)})`;
  return state.paused && field(label, 'time', { type: 'range', max: frames.length - 1, value: at, onInput });
}

function verdict() {
  const { alarms } = frame();
  const text = alarms.length ? `▲ ${plural(alarms.length, 'active alarm')}` : '✓ No active alarms';
  return html`<a class="badge ${alarms[0]?.severity ?? ''}" href=${href('overview')}>${text}</a>`;
}

/** Shows the main figures with their last two minutes. */
const vitals = () => figures([
  ['Clients', count(frame().connected), course((one) => one.connected)],
  ['Incoming', `${about(frame().in_rate)}/s`, course((one) => one.in_rate)],
  ['Outgoing', `${about(frame().out_rate)}/s`, course((one) => one.out_rate)],
  ['Queued', count(frame().waiting), course((one) => one.waiting)],
]);

export function Activity() {
  const now = frame();
  const lanes = useOrder(lanesOf(useGet('/rules', { limit: 1000 }).data?.data ?? []));
  const [picked, pick] = useState(/** @type {any} */ (null));
  const troubled = lanes.filter(({ weight }) => weight > 0).length;
  const others = now.flow_count - lanes.filter(({ flow }) => flow.rate || flow.losses.length).length;
  const rest = Math.max(0, now.in_rate - sum(lanes.map(({ flow }) => flow.rate)));
  const newest = (one) =>
    ({ ...one, flows: one.flows.map((flow) => ({ ...flow, samples: flow.samples.slice(0, 1) })) });
  const dots = samplesOf(past().slice(-4).map(newest)).slice(0, DOTS_MAX).reverse();
  const titles = ['Publishers', 'Topics', 'Rules', 'Queues', 'Subscribers'];
  const note = [
    plural(lanes.length + Math.max(others, 0), 'flow'),
    now.nodes.length > 1 && ` across ${now.nodes.length} nodes`,
    troubled > 0 && `, ${count(troubled)} with problems`,
  ];
  return html`
    ${heading(`${about(now.in_rate)} messages per second`, note, verdict())}
    <div class="wide">${vitals()}</div>
    ${scrubber()}
    ${lanes.length === 0 ? hint('No traffic yet. Publish a test message:', 'primer pub -t demo -m hello') : html`
      <table class="lanes card" role="table" aria-label="Flows">
        <thead><tr role="row">${titles.map((title) => html`<th role="columnheader">${title}</th>`)}</tr></thead>
        ${lanes.map((lane) => html`
          <${Lane} key=${lane.key} lane=${lane} pick=${pick}
            dots=${dots.filter((one) => keyOf(one.flow) === lane.key)} />`)}
      </table>`}
    <p><small>
      ${others > 0 && `${plural(others, 'other flow')}, ~${about(rest)}/s. `}
      ${now.flows.some((flow) => flow.is_estimate) && 'Rates marked with ~ are estimated from samples.'}
    </small></p>
    <h2>Recent messages (sampled)</h2>
    ${table(samplesOf(past().slice(-60)).slice(0, 20), [
      ['Time', (one) => clock(one.unix_ms), 'tight'],
      ['Publisher', (one) => link('clients', one.client), 'wide'],
      ['Topic', (one) => code(one.topic)],
      ['Payload', (one) => (one.text == null ? bytes(one.bytes) : code(cut(one.text, 24))), 'wide'],
      ['Destination', (one) => wayOf(one.flow), 'wide'],
      ['Result', outcomeOf, 'wide'],
      ['', (one) => html`<button onClick=${() => pick(one)}>View</button>`, 'right'],
    ], { empty: 'No messages in the last minute' })}
    ${picked && html`
      <${Dialog} title=${picked.topic} close=${() => pick(null)}>
        <p>${picked.client} → ${wayOf(picked.flow)}</p>
        <small>${clock(picked.unix_ms)} · QoS ${picked.qos} · ${bytes(picked.bytes)}
          ${picked.retain && ' · retained'}</small>
        ${picked.ack_us != null && outcomeOf(picked)}
        <pre>${picked.text ?? 'Viewing payloads requires the operator role.'}</pre>
      <//>`}
    ${asCommand(['primer', 'top', 'flows'], url('/live', { watch: 'flows' }))}`;
}
