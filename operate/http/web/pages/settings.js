// Listeners, log level, bans, users, keys, and the configuration.

import { request, url, useGet } from '../api.js';
import { clock, count, span } from '../format.js';
import { connect, frame, isCluster, may, state } from '../live.js';
import { action, asCommand, choice, code, field, form, heading, html, prose, switches, table } from '../ui.js';

const ADMIN = 'administrator';

function Listeners() {
  const ends = (at) => at && html`<small>certificate expires ${clock(at)}</small>`;
  return html`
    <h2>Listeners</h2>
    ${table(useGet('/listeners').data, [
      ['Listener', (one) => [one.id, isCluster() && ` on ${one.node}`, ends(one.certificate_expires_at)]],
      ['Address', (one) => code(one.bind)],
      ['Connections', ({ status }) => (status.running ? count(status.current_connections) : 'not listening'), 'right'],
    ])}`;
}

function Log() {
  const log = useGet('/log').data;
  const differing = Object.entries(log?.other_nodes ?? {}).filter(([, one]) => one.level !== log?.level);
  const levels = choice('Level', 'level', ['debug', 'trace', 'info', 'warn', 'error']);
  return html`
    <h2>Log level</h2>
    <p>Current level: ${log?.level}${log?.seconds ? ` (resets in ${span(log.seconds * 1e3)})` : ''}</p>
    ${differing.map(([node, one]) => html`<p>Level on ${node}: ${one.level}</p>`)}
    ${may(ADMIN) && form('Set for 10 min', (level) => request('put', '/log', {}, level), levels)}`;
}

function Bans() {
  const lift = ({ as, who }) => action(ADMIN, 'Unban', () => request('delete', '/banned/{as}/{who}', { as, who }));
  const ban = (values) => confirm(`Disconnect and ban ${values.who}?`) && request('post', '/banned', {}, values);
  const kinds = ['clientid', 'username', 'peerhost', 'peerhost_net'];
  const fields = [choice('Ban by', 'as', kinds), field('Value', 'who', { required: true })];
  return html`
    <h2>Bans</h2>
    ${table(useGet('/banned', { limit: 1000 }).data?.data, [
      ['Banned', (one) => html`${one.who}<small>${one.as} · by ${one.by} ${one.reason}</small>`],
      ['Expires', (one) => (one.until === 'infinity' ? 'never' : clock(one.until))],
      ['', lift, 'right'],
    ], { key: (one) => one.as + one.who })}
    ${may(ADMIN) && form('Ban', ban, fields)}`;
}

function Users() {
  const empty = html`
    <p class="muted">${prose('No roles are assigned. Add users to `http.administrators` to grant access.')}</p>`;
  return html`
    <h2>Dashboard users</h2>
    ${table(useGet('/users').data, [['User', (one) => one.username], ['Role', (one) => one.role]], { empty })}`;
}

function Keys() {
  const remove = ({ name }) =>
    action(ADMIN, 'Delete', () => request('delete', '/keys/{name}', { name }), `Delete API key ${name}?`);
  async function create(values) {
    const { name, secret } = await request('post', '/keys', {}, values);
    const warning = frame().store ? '' : ' The key will be lost on restart because the broker runs without `--data`.';
    return `Copy this key now. It will not be shown again: \`${name}:${secret}\`${warning}`;
  }
  const roles = choice('Role', 'role', ['viewer', 'operator', ADMIN, 'publisher', 'worker']);
  return html`
    <h2>API keys</h2>
    ${table(useGet('/keys').data, [
      ['Key', (one) => one.name],
      ['Role', (one) => one.role],
      ['', (one) => (one.is_from_file ? 'from key file' : remove(one)), 'right'],
    ], { key: (one) => one.name })}
    ${form('Create', create, field('Name', 'name', { required: true }), roles)}`;
}

const Configuration = ({ query }) => html`
  <h2>Configuration</h2>
  <div class="row">${switches('keys', { '': 'Modified', all: 'All' })}</div>
  ${table(useGet('/config').data?.filter((one) => query.keys || one.origin), [
    ['Setting and source', (one) => html`${code(`${one.key} = ${one.value ?? '–'}`)}<small>${one.origin}</small>`],
  ], { empty: 'All settings have their default values.' })}`;

export function Settings({ query }) {
  const parts = [Listeners, Log, Bans, ...(may(ADMIN) ? [Users, Keys, Configuration] : [])];
  const about = html`
    Primer ${state.me?.version} · Uptime ${span(frame().uptime_ms)} · <a href="api-docs">OpenAPI</a>
    ${' · '}<a href="metrics">Metrics</a> · <a href="lib/LICENSES.txt">Licenses</a>`;
  const signOut = () => request('post', '/logout').then(connect);
  return html`
    ${heading('Settings', about, form(`Sign out (${state.me?.username}, ${state.me?.role})`, signOut))}
    <div class="columns">${parts.map((part) => html`<section class="panel"><${part} query=${query} /></section>`)}</div>
    ${asCommand(['primer', 'config', 'explain', '-c', 'FILE'], url('/config'))}`;
}
