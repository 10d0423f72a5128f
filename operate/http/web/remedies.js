// Alarms, each with a link to its subject, and with buttons for the remedies that the caller's role allows.

import { useState } from 'preact/hooks';
import { request } from './api.js';
import { count, cut } from './format.js';
import { frame, may } from './live.js';
import { action, finding, href, html, link } from './ui.js';

/** @typedef {import('./live.js').Schemas['Finding']} Alarm */

const BAN_S = 3_600;

/** Pages for the alarms that name no subject. */
const PAGES = {
  access_files: 'access',
  bridge_loop: 'bridges',
  certificate: 'settings',
  disk: 'queues',
  memory: 'queues',
  rule_suspended: 'rules',
  rule_field: 'rules',
  rule_delayed: 'rules',
  store: 'store',
  twins_full: 'devices',
};

/** Labels for the alarms which mean that a rule is not processing its messages. */
export const RULE_FAULTS = { rule_failing: 'failing', rule_suspended: 'suspended' };

export const ruleLink = (rule, text = rule) => html`<a href=${href('rules', { rule })}>${text}</a>`;

/** Keeps a remedy that destroys data or locks somebody out behind a second click. */
function LastResort({ children }) {
  const [isShown, setShown] = useState(false);
  return isShown ? children : html`<button onClick=${() => setShown(true)}>More…</button>`;
}

const lastResort = (button) => button && html`<${LastResort}>${button}<//>`;

/** Opens the form of a queue, a log or a bridge. */
const edit = (page, name, label) =>
  may('administrator') && html`<a class="button" href=${href(page, { name, edit: 'yes' })}>${label}</a>`;

/** Returns a button for a queue of dead letters. Those of a log have no way back. */
export function sendBack(name) {
  async function work() {
    const { moved, refused, unreadable } = await request('post', '/queues/{name}/move', { name }, {});
    return `${count(moved)} requeued, ${count(refused + unreadable)} could not be moved.`;
  }
  const canReturn = name.startsWith('$dead/') && !name.startsWith('$dead/$log/');
  return canReturn && action('operator', 'Requeue', work, `Move all messages in ${name} back to their original queue?`);
}

/** Returns a button that bans a client for an hour. */
export function ban(who, reason) {
  async function work() {
    const until = Math.round(frame().unix_ms / 1e3) + BAN_S;
    await request('post', '/banned', {}, { as: 'clientid', who, reason, until });
    return 'Client banned. You can remove the ban in Settings.';
  }
  return action('operator', 'Ban for 1 hour', work, `Disconnect ${who} and ban it for 1 hour?`);
}

/** Returns a button that removes a lost node for good. */
export function forget(name) {
  const work = () => request('delete', '/cluster/nodes/{name}', { name });
  const question = `Permanently remove ${name}? It cannot reconnect, and messages stored only there will be lost.`;
  return action('administrator', 'Remove node', work, question);
}

function ofQueue(kind, name) {
  const resume = () => request('post', '/queues/{name}/resume', { name });
  const purge = () => request('post', '/queues/{name}/purge', { name });
  const isPaused = frame().queues.some((one) => one.name === name && one.is_paused);
  return [
    sendBack(name),
    isPaused && action('operator', 'Resume delivery', resume),
    ['queue_full', 'queue_filling'].includes(kind) && edit('queues', name, 'Increase limit'),
    lastResort(action('operator', 'Purge', purge, `Purge all messages from ${name}? This cannot be undone.`)),
  ];
}

function ofBridge(kind, name) {
  const retry = () => request('post', '/bridges/{name}/retry', { name }).then(() => 'Reconnecting…');
  return [
    kind === 'bridge_down' && action('operator', 'Retry now', retry),
    edit('bridges', name, kind === 'bridge_full' ? 'Increase limit' : 'Edit bridge'),
  ];
}

function ofClient(kind, clientid) {
  const end = (discard) => () => request('delete', '/clients/{clientid}', { clientid, discard }).then(() => 'Done.');
  // An alarm about losses can name several clients, so the button says which one it means.
  const name = cut(clientid, 20);
  switch (kind) {
    case 'slow_consumer':
      return action('operator', `Disconnect ${name}`, end(false), `Disconnect ${clientid}?`);
    case 'queue_overflow':
    case 'subscription_load':
      return lastResort(action('operator', `Delete session of ${name}`, end(true), 'Discard its queued messages?'));
    case 'connect_refused':
    case 'not_authorized':
    case 'subscribe_denied':
      return may('administrator') && html`<a class="button" href=${href('access')}>Edit permissions</a>`;
    case 'flapping':
    case 'reconnects':
    case 'duplicate_client_id':
      return lastResort(ban(clientid, `alarm ${kind}`));
  }
}

/** @param {Alarm} alarm */
function remedies({ name, bridge, client, log, node, queue }) {
  if (bridge) return ofBridge(name, bridge);
  if (queue) return ofQueue(name, queue);
  if (client) return ofClient(name, client);
  if (name === 'log_disk_full' && log) return edit('logs', log, 'Edit limits');
  return (name === 'node' || name === 'stalled') && node && lastResort(forget(node));
}

/** @param {Alarm} alarm */
function target({ name, bridge, client, log, node, queue, rule }) {
  if (rule) return ruleLink(rule, 'View rule');
  if (bridge) return link('bridges', bridge, 'View bridge');
  if (queue) return link('queues', queue, 'View queue');
  if (client) return link('clients', client, 'View client');
  if (log) return link('logs', log, 'View log');
  const page = node ? 'cluster' : PAGES[name];
  return page && link(page, '', `View ${page === 'store' ? 'storage' : page}`);
}

/**
 * Lists alarms. The page of their subject passes `isAtSubject`, because that page has the buttons already.
 * @param {Alarm[]} all
 */
export function alarmList(all, isAtSubject = false) {
  /** @param {Alarm} one */
  const row = (one) => {
    const key = [one.name, one.bridge, one.client, one.log, one.node, one.queue, one.rule].join();
    return finding(one, key, !isAtSubject && html`<div class="remedies">${target(one)}${remedies(one)}</div>`);
  };
  return html`<ul class="findings">${all.map(row)}</ul>`;
}
