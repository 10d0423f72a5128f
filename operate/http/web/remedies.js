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
  bridge_ring: 'bridges',
  certificate: 'settings',
  disk: 'queues',
  memory: 'queues',
  rule_rests: 'rules',
  rule_field: 'rules',
  store: 'store',
  twins_full: 'devices',
};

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
    return `${count(moved)} went back, ${count(refused + unreadable)} stay here.`;
  }
  const canReturn = name.startsWith('$dead/') && !name.startsWith('$dead/$log/');
  return canReturn && action('operator', 'Send back', work, `Send the messages of ${name} back to their queue?`);
}

/** Returns a button that bans a client for an hour. */
export function ban(who, reason) {
  async function work() {
    const until = Math.round(frame().unix_ms / 1e3) + BAN_S;
    await request('post', '/banned', {}, { as: 'clientid', who, reason, until });
    return 'Banned. Settings can lift the ban.';
  }
  return action('operator', 'Ban for an hour', work, `Disconnect ${who}, and refuse it for an hour?`);
}

/** Returns a button that removes a lost node for good. */
export function forget(name) {
  const work = () => request('delete', '/cluster/nodes/{name}', { name });
  const question = `Forget ${name} for good? Messages that only ${name} has are lost, and it is refused if it returns.`;
  return action('administrator', 'Forget the node', work, question);
}

function ofQueue(kind, name) {
  const resume = () => request('post', '/queues/{name}/resume', { name });
  const purge = () => request('post', '/queues/{name}/purge', { name });
  const isPaused = frame().queues.some((one) => one.name === name && one.is_paused);
  return [
    sendBack(name),
    isPaused && action('operator', 'Resume deliveries', resume),
    ['queue_full', 'queue_fills'].includes(kind) && edit('queues', name, 'Raise the limit'),
    lastResort(action('operator', 'Purge', purge, `Purge all messages of ${name}? Nobody gets them then.`)),
  ];
}

function ofBridge(kind, name) {
  const retry = () => request('post', '/bridges/{name}/retry', { name }).then(() => 'The bridge tries again.');
  return [
    kind === 'bridge_down' && action('operator', 'Retry now', retry),
    edit('bridges', name, kind === 'bridge_full' ? 'Raise the limit' : 'Edit the bridge'),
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
      return lastResort(action('operator', `End the session of ${name}`, end(true), 'Drop its waiting messages?'));
    case 'connect_refused':
    case 'not_authorized':
    case 'subscribe_denied':
      return may('administrator') && html`<a class="button" href=${href('access')}>Change the access</a>`;
    case 'flapping':
    case 'reconnects':
    case 'two_devices':
      return lastResort(ban(clientid, `alarm ${kind}`));
  }
}

/** @param {Alarm} alarm */
function remedies({ name, bridge, client, log, node, queue }) {
  if (bridge) return ofBridge(name, bridge);
  if (queue) return ofQueue(name, queue);
  if (client) return ofClient(name, client);
  if (name === 'log_room' && log) return edit('logs', log, 'Change the limits');
  return name === 'node' && node && lastResort(forget(node));
}

/** @param {Alarm} alarm */
function target({ name, bridge, client, log, node, queue }) {
  if (bridge) return link('bridges', bridge, 'bridge →');
  if (queue) return link('queues', queue, 'queue →');
  if (client) return link('clients', client, 'client →');
  if (log) return link('logs', log, 'log →');
  const page = node ? 'cluster' : PAGES[name];
  return page && link(page, '', `${page} →`);
}

/**
 * Lists alarms. The page of their subject passes `isAtSubject`, because that page has the buttons already.
 * @param {Alarm[]} all
 */
export function alarmList(all, isAtSubject = false) {
  /** @param {Alarm} one */
  const row = (one) => {
    const key = [one.name, one.bridge, one.client, one.log, one.node, one.queue].join();
    return finding(one, key, !isAtSubject && html`<div class="remedies">${target(one)}${remedies(one)}</div>`);
  };
  return html`<ul class="findings">${all.map(row)}</ul>`;
}
