// Users and ACL rules of MQTT clients, for all nodes at once.

import { useState } from 'preact/hooks';
import { request, url, useGet } from '../api.js';
import { count, plural } from '../format.js';
import { may } from '../live.js';
import {
  Dialog, action, asCommand, choice, code, field, filter, form, go, heading, html, incidents, pending, place, prose,
  requiresRole, table, trouble,
} from '../ui.js';

const ADMIN = 'administrator';
const ROWS_MAX = 100;
const PERMISSION_SETS = ['sensor', 'tasmota', 'shelly', 'esphome', 'zigbee2mqtt', 'viewer', 'device', 'app', 'admin'];

/** @typedef {import('../live.js').Schemas['Accounts']} Accounts */
/** @typedef {import('../live.js').Schemas['AclRule']} AclRule */

/**
 * Returns the warnings about a change that has not reached every node, or that is not persistent.
 * @param {import('../live.js').Schemas['AccessChanged']} changed
 */
function remarks({ missing, is_durable, warning }) {
  const all = [
    warning && `Saved. Warning: ${warning}.`,
    missing.length > 0 && `Not yet confirmed by ${missing.join(', ')}. Nodes apply the change when they recover.`,
    !is_durable && 'This change will be lost on restart because the broker runs without `--data`.',
  ];
  return all.filter(Boolean).join(' ') || undefined;
}

/** Shows a button that turns a requirement on or off. */
function requirement(name, isOn, label, question) {
  const work = () => request('put', '/access/requirement', {}, { name, is_on: !isOn }).then(remarks);
  return action(ADMIN, label, work, question);
}

const fromFile = (file) => html`
  <p class="muted">Loaded from ${code(file)}. To manage them here, run ${code('primer acl import')}.</p>`;

const matchesFilter = (text) => text.toLowerCase().includes(place().query.filter?.toLowerCase() ?? '');

/** @param {AclRule[]} rules */
function rulesByUser(rules) {
  /** @type {Map<string | null | undefined, AclRule[]>} */
  const byUser = new Map();
  for (const rule of rules.filter(({ who }) => who === 'user')) {
    byUser.set(rule.name, [...(byUser.get(rule.name) ?? []), rule]);
  }
  return byUser;
}

/** @param {AclRule[]} rules */
function ruleTable(rules) {
  const remove = (rule) => {
    const work = () => request('delete', '/access/rules', rule).then(remarks);
    const question = 'Delete this rule? Queued messages that a client is no longer allowed to read will be dropped.';
    return action(ADMIN, 'Delete', work, question);
  };
  return table(rules, [
    ['Applies to', (rule) => `${rule.who} ${rule.name ?? ''}`],
    ['Access', (rule) => rule.access],
    ['Topic', (rule) => code(rule.topic)],
    ['', remove, 'right'],
  ], { key: (rule) => JSON.stringify(rule), empty: 'No ACL rules' });
}

/**
 * Summarizes a user's rules in one line.
 * @param {Accounts['permission_sets'][string] | undefined} set
 * @param {AclRule[]} rules
 */
function permissions(set, rules) {
  const denials = rules.filter(({ access }) => access === 'deny').length;
  const grants = rules.length - denials;
  const notes = [set?.topic, !set && grants > 0 && plural(grants, 'rule'), denials > 0 && plural(denials, 'deny rule')];
  const name = set?.name ?? (grants > 0 ? 'custom' : 'none');
  return html`${name} <span class="muted">${notes.filter(Boolean).join(' · ')}</span>`;
}

/** @param {{accounts: Accounts}} properties */
function Users({ accounts }) {
  const { users, admits_anonymous, requires_login } = accounts;
  const [selected, select] = useState('');
  const sets = new Map(Object.entries(accounts.permission_sets));
  const byUser = rulesByUser(accounts.rules);
  const rulesOf = (name) => byUser.get(name) ?? [];
  const matching = users.filter((name) => matchesFilter(`${name} ${sets.get(name)?.name ?? ''}`));
  const buttons = (name) => {
    const remove = () => request('delete', '/access/users/{name}', { name }).then(remarks);
    const question = `Delete user ${name} and their ACL rules? Their sessions and queued messages will be discarded.`;
    return html`<button onClick=${() => select(name)}>Rules</button> ${action(ADMIN, 'Delete', remove, question)}`;
  };
  const save = ({ name, password, rights }) => {
    const user = { name, password, permissions: rights === 'none' ? undefined : rights };
    if (!users.includes(name)) return request('post', '/access/users', {}, user).then(remarks);
    const change = () => request('put', '/access/users/{name}', { name }, { password }).then(remarks);
    return confirm(`User ${name} already exists. Change their password?`) && change();
  };
  const fields = [
    field('Username', 'name', { required: true }),
    field('Password', 'password', { required: true, type: 'password', autocomplete: 'new-password' }),
    choice('Permission set (new users)', 'rights', ['none', ...PERMISSION_SETS]),
  ];
  const state = admits_anonymous
    ? trouble('warning', 'Anonymous connections are allowed.')
    : trouble('fine', 'Authentication is required.');
  return html`
    <h2>Users</h2>
    <div class="row">
      ${state}
      ${admits_anonymous && requirement('login', false, 'Require authentication', 'Disconnect all anonymous clients?')}
      ${requires_login && requirement('login', true, 'Allow anonymous', 'Allow clients to connect anonymously?')}
    </div>
    <div class="row">${filter('Filter by user or permission set')}</div>
    ${table(matching.slice(0, ROWS_MAX), [
      ['User', (name) => name],
      ['Permissions', (name) => permissions(sets.get(name), rulesOf(name))],
      ['', buttons, 'right'],
    ], { key: (name) => name, empty: users.length > 0 ? 'No matching users' : 'No users yet' })}
    ${matching.length > ROWS_MAX && html`
      <p class="muted">Showing ${ROWS_MAX} of ${count(matching.length)} users. Use the filter to find others.</p>`}
    ${accounts.users_file ? fromFile(accounts.users_file) : form('Save user', save, fields)}
    ${selected && html`
      <${Dialog} title="ACL rules for ${selected}" close=${() => select('')}>
        ${ruleTable(rulesOf(selected))}
        <small>Rules for groups and for all clients may also apply.</small>
      <//>`}`;
}

/** @param {{accounts: Accounts}} properties */
function AclRules({ accounts }) {
  const { rules, applies_rules, requires_rule } = accounts;
  const [isOpen, setOpen] = useState(false);
  const shared = rules.filter(({ who }) => who !== 'user').length;
  const add = (rule) => request('post', '/access/rules', {}, { ...rule, name: rule.name || undefined }).then(remarks);
  const fields = [
    choice('Applies to', 'who', ['user', 'group', 'everybody', 'anonymous']),
    field('User or group name', 'name'),
    choice('Access', 'access', ['readwrite', 'read', 'write', 'deny']),
    field('Topic', 'topic', { required: true, placeholder: 'home/#' }),
  ];
  const state = applies_rules
    ? trouble('fine', 'ACL rules are enforced. Access is denied by default.')
    : trouble('warning', 'ACL rules are not enforced. Clients can use any topic.');
  return html`
    <h2>ACL rules</h2>
    <div class="row">
      ${state}
      ${!applies_rules && requirement('rule', false, 'Enable ACL', 'Deny all access that no rule allows?')}
      ${requires_rule && requirement('rule', true, 'Disable ACL', 'Allow all clients to use any topic?')}
    </div>
    <details onToggle=${(event) => setOpen(event.target.open)}>
      <summary>
        All rules (${count(rules.length)}${shared > 0 && `, including ${count(shared)} not tied to one user`})
      </summary>
      ${isOpen && ruleTable(rules)}
    </details>
    ${accounts.rules_file ? fromFile(accounts.rules_file) : form('Add rule', add, fields)}`;
}

/** Shows what somebody may really do, as the broker decides it. */
function Rights() {
  const { user, topic, check } = place().query;
  const query = { user: user || undefined, topic: topic || undefined };
  const { data, error } = useGet('/access/permissions', query, !!check);
  const fields = [
    field('User or device', 'user', { placeholder: 'anonymous' }),
    field('Topic to check', 'topic', { placeholder: 'optional' }),
  ];
  const decision = ({ access, is_allowed, reason }) => {
    const text = `${access} ${topic} ${is_allowed ? 'allowed' : 'denied'}: ${reason}`;
    return html`<p>${trouble(is_allowed ? 'fine' : 'warning', text)}</p>`;
  };
  const answer = data && html`
    <p>${prose(data.summary.join(' '))}</p>
    ${topic ? data.decisions.map(decision) : html`<ul>${data.rules.map((rule) => html`<li>${rule}</li>`)}</ul>`}`;
  return html`
    <h2>Check permissions</h2>
    ${form('Check', (asked) => void go({ ...asked, check: '1' }), fields)}
    ${check && (answer ?? pending(error))}`;
}

export function Access() {
  const { data, error } = useGet('/access', {}, may(ADMIN));
  const refusals = useGet('/incidents', { kind: 'refusal', limit: 100 }, may(ADMIN)).data?.data;
  if (!may(ADMIN)) return html`<h1>Access</h1>${requiresRole(ADMIN, 'Managing users and ACL rules')}`;
  if (!data) return html`<h1>Access</h1>${pending(error)}`;
  return html`
    ${heading('Access', 'Manage MQTT users and their topic permissions. Changes apply to all nodes.')}
    ${data.exceptions.map((text) => html`<p>${trouble('warning', prose(text))}</p>`)}
    <div class="columns">
      <section class="panel users"><${Users} accounts=${data} /></section>
      <div>
        <section class="panel"><${Rights} /></section>
        <section class="panel"><${AclRules} accounts=${data} /></section>
        <h2>Recent rejections</h2>
        ${incidents(refusals, 10)}
      </div>
    </div>
    ${asCommand(['primer', 'acl', 'ls'], url('/access'))}`;
}
