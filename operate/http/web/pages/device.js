// One device: presence, counters, registration and twins.

import { useState } from 'preact/hooks';
import { request, url, useGet } from '../api.js';
import { Editor } from '../editor.js';
import { bytes, clock, count, span } from '../format.js';
import { frame, may } from '../live.js';
import { useSecrets } from '../secrets.js';
import {
  action, asCommand, choice, code, field, figures, form, go, heading, href, html, link, pending, table, trouble,
} from '../ui.js';

/** @typedef {import('../live.js').Schemas['DeviceRow']} Row */
/** @typedef {import('../live.js').Schemas['DeviceDetails']} Details */

/** Minimum time between two requests that can make the broker read the whole registry. */
export const SCAN_INTERVAL_MS = 5_000;

export const ENROLMENTS = {
  seen: 'not registered',
  added: 'registered',
  claimed: 'self-registered',
  pending: 'pending',
};

const BAN_SECONDS = { '1 hour': 3_600, '1 day': 86_400, '7 days': 7 * 86_400, '30 days': 30 * 86_400 };

const SHADOW = '/things/{thing}/shadow';

/** Sparkplug's nodes and devices are named after their topics, and are no clients. */
const isSparkplug = (id) => id.startsWith('spBv1.0/');

/** Splits a list at its commas. */
export const words = (text) => text.split(',').map((word) => word.trim()).filter(Boolean);

/** @param {Row} device */
export function presence({ online, since }) {
  const text = since ? `${online ? 'online' : 'offline'} for ${span(frame().unix_ms - since)}` : 'never connected';
  return html`<span class=${online ? 'online' : 'muted'}>${text}</span>`;
}

/** @param {Row} device */
export const marks = ({ enrolment, banned }) =>
  [enrolment === 'pending' && trouble('warning', 'pending approval'), banned && trouble('fault', 'banned')];

/** @param {Row} device */
export const approval = ({ id, enrolment }) =>
  enrolment === 'pending' && action('operator', 'Approve', () => request('post', '/devices/{id}/approve', { id }));

/** Shows one secret alone, and several secrets as the lines of `primer device create`. */
export function showSecrets(show, devices) {
  const [{ id, secret }, isAlone] = [devices[0], devices.length === 1];
  const text = isAlone ? secret : devices.map((one) => `${one.id}\t${one.secret}`).join('\n');
  show(isAlone ? `Secret for ${id}` : 'Device secrets', 'Use the secret as the device’s MQTT password.', text);
}

/** @param {Details} device */
const facts = ({ id, online, reason, address, node, user, version, enrolment, claim }) => [
  !online && reason?.replaceAll('_', ' '),
  address && `from ${address}`,
  node && `on ${node}`,
  user && `user ${user}`,
  version && `MQTT\u00a0${version}`,
  enrolment !== 'pending' && (claim ? `registered with claim ${claim}` : ENROLMENTS[enrolment]),
  !isSparkplug(id) && link('clients', id, 'View\u00a0client'),
].filter(Boolean).map((fact) => [' · ', fact]);

export function Device({ query: { name: id, twin } }) {
  const { data: device, error } = useGet('/devices/{id}', { id }, true, SCAN_INTERVAL_MS);
  const hasTwins = useGet('/devices_count', {}, may('operator'), Infinity).data?.has_twins;
  const [dialog, show] = useSecrets();
  if (!device) return html`<h1>${id}</h1>${pending(error)}`;
  return html`
    ${heading(id, [presence(device), facts(device)], actions(device, show))}
    ${marks(device)}
    ${figures([
      ['Connections', count(device.connects), device.first_seen && `first seen ${clock(device.first_seen)}`],
      ['Rejected', count(device.refusals)],
      ['Published', count(device.messages)],
      ['Traffic', bytes(device.bytes), 'since startup'],
    ])}
    ${hasTwins && html`<${Twins} id=${id} names=${device.twins} name=${twin ?? ''} />`}
    <div class="columns">
      ${device.enrolment !== 'seen' && html`<section>${labels(device)}</section>`}
      ${device.products[0] && html`<section><h2>Products</h2>${products(device.products)}</section>`}
      ${may('operator') && !isSparkplug(id) && html`<section><h2>Ban</h2><${Ban} device=${device} /></section>`}
    </div>
    ${dialog}
    ${asCommand(['primer', 'device', 'show', '--', id], url('/devices/{id}', { id }))}`;
}

/** @param {Details} device */
function actions(device, show) {
  const { id, enrolment } = device;
  const register = async () => showSecrets(show, (await request('post', '/devices', {}, { ids: [id] })).devices);
  const renew = async () => showSecrets(show, [await request('put', '/devices/{id}', { id }, { secret: true })]);
  const rebirth = () => request('post', '/devices/{id}/rebirth', { id }).then(() => 'Rebirth requested.');
  const remove = () => request('delete', '/devices/{id}', { id }).then(() => location.assign(href('devices')));
  return [
    approval(device),
    isSparkplug(id) && action('operator', 'Request rebirth', rebirth),
    enrolment === 'seen' && !isSparkplug(id) &&
      action('administrator', 'Register', register, `Register ${id}? It will need its secret to connect.`),
    ['added', 'claimed'].includes(enrolment) &&
      action('administrator', 'Regenerate secret', renew, `Regenerate the secret for ${id}? It will be disconnected.`),
    action('administrator', 'Delete device', remove, `Delete ${id} and its secret, session, twins and discovery data?`),
  ];
}

/** @param {{device: Details}} props */
function Ban({ device: { id: who, banned } }) {
  const bans = useGet('/banned', { limit: 1000 }, banned, SCAN_INTERVAL_MS).data?.data;
  const { until = 'infinity', by, reason } = bans?.find((one) => one.as === 'clientid' && one.who === who) ?? {};
  const ban = ({ time, reason }) => confirm(`Disconnect ${who} and ban it for ${time}?`) && request('post', '/banned',
    {}, { as: 'clientid', who, reason, until: Math.round(frame().unix_ms / 1e3) + BAN_SECONDS[time] });
  if (!banned) return form('Ban', ban, field('Reason', 'reason'), choice('Duration', 'time', Object.keys(BAN_SECONDS)));
  const lift = () => request('delete', '/banned/{as}/{who}', { as: 'clientid', who });
  return html`
    <p>Banned${by && ` by ${by}`}${until !== 'infinity' && ` until ${clock(until)}`}${reason && `: ${reason}`}</p>
    <div class="row">${action('operator', 'Unban', lift)}</div>`;
}

/** @param {Details} device */
function labels({ id, groups, tags }) {
  const change = (fields) => request('put', '/devices/{id}', { id }, fields);
  const regroup = (question, groups) =>
    confirm(`${question}? The device will be disconnected.`) && change({ groups: [...new Set(groups)] });
  const leave = (group) => () => regroup(`Remove ${id} from ${group}`, groups.filter((one) => one !== group));
  const join = ({ group }) => regroup(`Add ${id} to ${group}`, [...groups, group]);
  const untag = (name) => () => change({ tags: { [name]: null } });
  const tag = ({ name, value }) => change({ tags: { [name]: value } });
  return html`
    <h2>Groups and tags</h2>
    ${table([
      ...groups.map((group) => ({ name: 'group', value: group, remove: leave(group) })),
      ...Object.entries(tags).map(([name, value]) => ({ name: code(name), value, remove: untag(name) })),
    ], [
      ['Name', (one) => one.name],
      ['Value', (one) => one.value],
      ['', (one) => action('administrator', 'Delete', one.remove), 'right'],
    ])}
    ${may('administrator') && [
      form('Add group', join, field('Group', 'group', { required: true })),
      form('Set tag', tag, field('Tag', 'name', { required: true }), field('Value', 'value', { required: true })),
    ]}`;
}

/** @param {Details['products']} all */
const products = (all) => table(all, [
  ['Product', ({ name, model, manufacturer }) => html`${name}<small>${manufacturer} ${model}</small>`],
  ['Firmware', (one) => one.firmware ?? '–'],
  ['Topics', (one) => count(one.topics.length), 'right'],
]);

const isObject = (value) => value instanceof Object && !Array.isArray(value);

const pretty = (section) => JSON.stringify(section ?? {}, null, 2);

/** Returns the update that turns one state into another. Keys that others have changed meanwhile stay as they are. */
function difference(before, after) {
  if (!isObject(before) || !isObject(after)) return after;
  const changed = Object.keys({ ...before, ...after }).filter((key) => pretty([before[key]]) !== pretty([after[key]]));
  return Object.fromEntries(changed.map((key) => [key, difference(before[key], after[key] ?? null)]));
}

function Twins({ id, names, name }) {
  const button = (one) =>
    html`<button aria-pressed=${one === name} onClick=${() => go({ twin: one })}>${one || 'Classic'}</button>`;
  const all = [...new Set(['', ...names, name])];
  return html`
    <h2>Twin</h2>
    ${all.length > 1 && html`<div class="switches" role="group" aria-label="Twin">${all.map(button)}</div>`}
    <${Twin} key=${name} thing=${id} name=${name} exists=${names.includes(name)} />`;
}

function Twin({ thing, name, exists }) {
  const { data, error } = useGet(SHADOW, { thing, name }, exists);
  const [draft, setDraft] = useState(/** @type {{base: unknown, text: string} | null} */ (null));
  const { desired = {}, reported, delta } = Object(data?.state);
  async function save() {
    if (!draft) return;
    const state = { desired: difference(draft.base, JSON.parse(draft.text)) };
    await request('post', SHADOW, { thing, name }, { state });
    setDraft(null);
  }
  if (exists && !data) return pending(error);
  const agreement = delta ? `▲ Out of sync: ${Object.keys(delta).join(', ')}` : '';
  return html`
    <p class=${delta ? 'warning' : 'muted'}>${agreement || (data ? `Version ${data.version}` : 'No twin yet.')}</p>
    <div class="columns">
      <div>
        <small>Desired</small>
        <${Editor} label="Desired" text=${draft?.text ?? pretty(desired)} faults=${[]}
          change=${(text) => setDraft({ base: draft?.base ?? desired, text })} />
        <div class="row actions">
          ${draft && [action('operator', 'Save', save), action('operator', 'Discard', () => setDraft(null))]}
        </div>
      </div>
      <div><small>Reported</small><pre>${pretty(reported)}</pre></div>
    </div>`;
}
