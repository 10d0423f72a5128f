// The registry of devices, and the claims with which new devices register themselves.

import { request, url, useGet } from '../api.js';
import { count, span } from '../format.js';
import { frame, may } from '../live.js';
import { alarmList } from '../remedies.js';
import { useSecrets } from '../secrets.js';
import {
  action, asCommand, choice, code, field, figures, form, go, here, hint, html, link, pending, switches, table,
} from '../ui.js';
import { Device, ENROLMENTS, SCAN_INTERVAL_MS, approval, marks, presence, showSecrets, words } from './device.js';

const PAGE_ROWS = 20;
const STATES = { '': 'All', online: 'Online', offline: 'Offline', pending: 'Pending' };
const FILTERS = { online: { online: true }, offline: { online: false }, pending: { pending: true } };

export const Devices = ({ query }) => html`<${query.name ? Device : Registry} query=${query} />`;

function Registry({ query }) {
  const { data: counts, error } = useGet('/devices_count', {}, true, SCAN_INTERVAL_MS);
  const [dialog, show] = useSecrets();
  async function add({ ids, groups }) {
    const { devices } = await request('post', '/devices', {}, { ids: words(ids), groups: words(groups) });
    showSecrets(show, devices);
  }
  if (!counts) return html`<h1>Devices</h1>${pending(error)}`;
  return html`
    <h1>Devices</h1>
    ${alarmList(frame().alarms.filter((one) => one.name === 'flapping'))}
    ${figures([
      ['Online', count(counts.online)],
      ['Offline', count(counts.offline)],
      ['Registered', count(counts.registered)],
      ['Pending', count(counts.pending)],
    ])}
    <${List} query=${query} />
    ${may('administrator') && html`
      <h2>Register devices</h2>
      ${form('Register', add,
        field('Client IDs', 'ids', { required: true, placeholder: 'pump-1, pump-2' }),
        field('Groups', 'groups'))}`}
    <${Claims} show=${show} />
    ${dialog}
    ${asCommand(['primer', 'device', 'ls'], url('/devices'))}`;
}

function List({ query: { filter = '', group = '', state, after } }) {
  const match = filter.includes('*') ? filter : filter && `*${filter}*`;
  const values = { match, group, after, limit: PAGE_ROWS, ...FILTERS[state] };
  const { data, error } = useGet('/devices', values, true, SCAN_INTERVAL_MS);
  const empty = filter || group || state || after
    ? 'No matching devices'
    : hint('No devices yet. Connect a client with a client ID, or register one:', 'primer device create pump-1');
  return html`
    <div class="row tools">
      <div role="search" key=${`${filter}/${group}`}>
        ${form('Search', (asked) => go({ ...asked, after: '' }),
          field('Name contains', 'filter', { type: 'search', defaultValue: filter }),
          field('Group', 'group', { type: 'search', defaultValue: group }))}
      </div>
      <div role="group" aria-label="State">${switches('state', STATES, { after: '' })}</div>
    </div>
    ${table(data?.devices, [
      ['Device', (one) => [link('devices', one.id), marks(one)]],
      ['Registration', (one) => ENROLMENTS[one.enrolment], 'wide'],
      ['Groups', (one) => one.groups.join(', '), 'wide'],
      ['Address', (one) => one.address, 'wide'],
      ['Status', (one) => approval(one) || presence(one), 'right'],
    ], { empty, error, key: (one) => one.id })}
    <div class="row pager">
      ${after && html`<a href=${here({ after: '' })}>← First page</a>`}
      ${data?.next && html`<a href=${here({ after: data.next })}>Next page →</a>`}
    </div>`;
}

function Claims({ show }) {
  const { data, error } = useGet('/claims', {}, true, SCAN_INTERVAL_MS);
  async function create({ names, count, days, groups, approve }) {
    const claim = { names, count: Number(count), seconds: days * 86_400, groups: words(groups), approve };
    const { key, secret } = await request('post', '/claims', {}, claim);
    const hint = 'Devices connect as user `provision` and publish this JSON to `/provision/request`.';
    show('New claim', hint, JSON.stringify({ provisionDeviceKey: key, provisionDeviceSecret: secret }, null, 2));
  }
  const remove = ({ key, names }) => action('administrator', 'Delete',
    () => request('delete', '/claims/{key}', { key }), `Delete the claim for ${names}? Its devices will be kept.`);
  const notes = ({ key, approve, groups }) =>
    [`key ${key}`, approve === 'manual' && 'manual approval', groups.join(', ')].filter(Boolean).join(' · ');
  const left = ({ until }) => (until > frame().unix_ms ? `in ${span(until - frame().unix_ms)}` : 'expired');
  return html`
    <h2>Provisioning claims</h2>
    ${table(data?.claims, [
      ['Name pattern', (one) => html`${code(one.names)}<small>${notes(one)}</small>`],
      ['Used', (one) => `${count(one.used)} of ${count(one.count)}`, 'right'],
      ['Expires', left, 'right'],
      ['', remove, 'right'],
    ], { empty: 'No claims yet. A claim lets devices register themselves.', error, key: (one) => one.key })}
    ${may('administrator') && form('Create claim', create,
      field('Name pattern', 'names', { required: true, placeholder: 'pump-*' }),
      field('Assign to groups', 'groups'),
      field('Max devices', 'count', { required: true, type: 'number', min: 1, defaultValue: '100' }),
      field('Valid for (days)', 'days', { required: true, type: 'number', min: 1, defaultValue: '7' }),
      choice('Approval', 'approve', ['auto', 'manual']))}`;
}
