// Users and ACL rules of MQTT clients, for all nodes at once.

import { request, url, useGet } from '../api.js';
import { may } from '../live.js';
import {
  action, asCommand, choice, code, field, form, go, heading, html, incidents, pending, place, table, trouble,
} from '../ui.js';

const ADMIN = 'administrator';

/** @typedef {import('../live.js').Schemas['AccountList']} Accounts */

/**
 * Returns the sentences about a change that does not hold everywhere, or not for ever.
 * @param {import('../live.js').Schemas['AccessChanged']} changed
 */
function remarks({ missing, is_kept, warning }) {
  const all = [
    warning && `Done, but ${warning}.`,
    missing.length > 0 && `Not confirmed by ${missing.join(', ')}. A node stores it once it is reachable and can write.`,
    !is_kept && 'Without `--data`, the change ends with the broker.',
  ];
  return all.filter(Boolean).join(' ') || undefined;
}

/** Shows a button that turns a requirement on or off. */
function requirement(name, isOn, label, question) {
  const work = () => request('put', '/access/requirement', {}, { name, is_on: !isOn }).then(remarks);
  return action(ADMIN, label, work, question);
}

const fromFile = (file) => html`
  <p class="muted">This node takes them from ${code(file)}, until you run ${code('primer acl import')}.</p>`;

/** @param {{accounts: Accounts}} properties */
function Users({ accounts }) {
  const { users, admits_anonymous, requires_login } = accounts;
  const remove = (name) => {
    const work = () => request('delete', '/access/users/{name}', { name }).then(remarks);
    return action(ADMIN, 'Delete', work, `Delete ${name} with its rules, and disconnect its clients?`);
  };
  const save = ({ name, password, rights }) => {
    const user = { name, password, rights: rights === 'none' ? undefined : rights };
    if (!users.includes(name)) return request('post', '/access/users', {}, user).then(remarks);
    const change = () => request('put', '/access/users/{name}', { name }, { password }).then(remarks);
    return confirm(`Change the password of ${name}?`) && change();
  };
  const fields = [
    field('User name', 'name', { required: true }),
    field('Password', 'password', { required: true, type: 'password', autocomplete: 'new-password' }),
    choice('Rights of a new user', 'rights',
      ['none', 'sensor', 'tasmota', 'shelly', 'esphome', 'zigbee2mqtt', 'viewer', 'device', 'app', 'admin']),
  ];
  const state = admits_anonymous
    ? trouble('warning', 'Clients connect without a login.')
    : trouble('fine', 'Clients need a login.');
  return html`
    <h2>Users</h2>
    <div class="row">
      ${state}
      ${admits_anonymous && requirement('login', false, 'Require a login', 'Disconnect all clients without a login?')}
      ${requires_login && requirement('login', true, 'Stop requiring a login', 'Admit clients without a login?')}
    </div>
    ${table(users, [['User', (name) => name], ['', remove, 'right']], { key: (name) => name, empty: 'No users yet.' })}
    ${accounts.users_file ? fromFile(accounts.users_file) : form('Save user', save, fields)}`;
}

/** @param {{accounts: Accounts}} properties */
function AclRules({ accounts }) {
  const { rules, applies_rules, requires_rule } = accounts;
  const remove = (rule) => {
    const work = () => request('delete', '/access/rules', rule).then(remarks);
    return action(ADMIN, 'Remove', work, 'Remove the rule? Messages that a client may then not read are dropped.');
  };
  const add = (rule) => request('post', '/access/rules', {}, { ...rule, name: rule.name || undefined }).then(remarks);
  const fields = [
    choice('For', 'who', ['user', 'group', 'everybody', 'anonymous']),
    field('Name of the user or group', 'name'),
    choice('Access', 'access', ['readwrite', 'read', 'write', 'deny']),
    field('Topic', 'topic', { required: true, placeholder: 'home/#' }),
  ];
  const state = applies_rules
    ? trouble('fine', 'Clients may do only what a rule allows.')
    : trouble('warning', 'The rules are off: clients may use all topics.');
  return html`
    <h2>ACL rules</h2>
    <div class="row">
      ${state}
      ${!applies_rules && requirement('rule', false, 'Turn the rules on', 'Deny everything that no rule allows?')}
      ${requires_rule && requirement('rule', true, 'Turn the rules off', 'Let all clients use all topics?')}
    </div>
    ${table(rules, [
      ['For', (rule) => `${rule.who} ${rule.name ?? ''}`],
      ['Access', (rule) => rule.access],
      ['Topic', (rule) => code(rule.topic)],
      ['', remove, 'right'],
    ], { key: (rule) => JSON.stringify(rule), empty: 'No rules yet.' })}
    ${accounts.rules_file ? fromFile(accounts.rules_file) : form('Add rule', add, fields)}`;
}

/** Shows what somebody may really do, as the broker decides it. */
function Rights() {
  const { user, topic, check } = place().query;
  const { data, error } = useGet('/access/rights', { user: user || undefined, topic: topic || undefined }, !!check);
  const fields = [
    field('User or device', 'user', { placeholder: 'empty for no login' }),
    field('Topic to try', 'topic', { placeholder: 'optional' }),
  ];
  const decision = ({ access, is_allowed, reason }) => html`
    <p>${trouble(is_allowed ? 'fine' : 'warning', `${access} ${topic} ${is_allowed ? 'allowed' : 'denied'}: ${reason}`)}</p>`;
  const answer = data && html`
    <p>${data.summary.join(' ')}</p>
    ${topic ? data.decisions.map(decision) : html`<ul>${data.rules.map((rule) => html`<li>${rule}</li>`)}</ul>`}`;
  return html`
    <h2>What may somebody do?</h2>
    ${form('Check', (asked) => void go({ ...asked, check: '1' }), fields)}
    ${check && (answer ?? pending(error))}`;
}

export function Access() {
  const { data, error } = useGet('/access', {}, may(ADMIN));
  const refusals = useGet('/incidents', { kind: 'refusal', limit: 100 }, may(ADMIN)).data?.data;
  if (!may(ADMIN)) return html`<h1>Access</h1><p class="muted">Users and ACL rules need the role administrator.</p>`;
  if (!data) return html`<h1>Access</h1>${pending(error)}`;
  return html`
    ${heading('Access', 'Who may connect over MQTT, and which topics they may use. A change holds at all nodes.')}
    ${data.exceptions.map((text) => html`<p>${trouble('warning', text)}</p>`)}
    <section class="panel"><${Rights} /></section>
    <div class="columns">
      <section class="panel"><${Users} accounts=${data} /></section>
      <section class="panel"><${AclRules} accounts=${data} /></section>
    </div>
    <h2>Refused lately</h2>
    ${incidents(refusals, 10)}
    ${asCommand(['primer', 'acl', 'ls'], url('/access'))}`;
}
