// Rules, and the editor of a script with a dry run as a difference to the active version.

import { useEffect, useState } from 'preact/hooks';
import { request, url, useGet } from '../api.js';
import { History } from '../chart.js';
import { Editor } from '../editor.js';
import { clock, count, most, plural, sum } from '../format.js';
import { frame, may, state } from '../live.js';
import { RULE_FAULTS, alarmList } from '../remedies.js';
import {
  action, asCommand, code, field, figures, form, go, heading, hint, html, link, pending, prose, table, trouble,
} from '../ui.js';

const EXAMPLE = `rule("overheat", "plant/+/temp", |msg| {
    if msg.json.celsius > 80 { enqueue("alarms", msg); }
    ok
});
`;

export const Rules = ({ query }) =>
  html`<${query.name && may('operator') ? Script : List} name=${query.name} rule=${query.rule} />`;

const alarmsOf = (id) => frame().alarms.filter(({ rule }) => rule === id);

/** @param {import('../live.js').Schemas['Rule']} rule */
function status({ id, is_resting }) {
  const fault = is_resting ? 'suspended' : alarmsOf(id).map(({ name }) => RULE_FAULTS[name]).find(Boolean);
  return fault ? trouble('fault', fault) : html`<small class="online">running</small>`;
}

/** Lists all rules, or only `rule` if an alarm or a flow has linked to it. */
function List({ rule }) {
  const { data, error } = useGet('/rules', { limit: 1000 });
  const rules = data?.data.filter(({ id }) => !rule || id === rule);
  const alarms = rule ? alarmsOf(rule) : frame().alarms.filter(({ name }) => name.startsWith('rule_'));
  const empty = rule ? 'Rule not found' : hint('No rules yet. Upload a script:', 'primer rule apply FILE');
  const scripts = useGet('/scripts', { limit: 1000 }, may('operator')).data?.data;
  const total = (figure) => count(sum(rules?.map(figure) ?? []));
  const failed = (one) => sum(Object.values(one.stats.failures));
  const busiest = most(rules, (one) => one.stats.calls);
  const notes = (one) => [
    one.last_failure && trouble('warning', one.last_failure),
    ...one.missing_fields.map(({ line, field, nearest }) =>
      trouble('warning', `line ${line}: field "${field}" not found${nearest ? `; did you mean "${nearest}"?` : ''}`)),
  ];
  return html`
    ${heading('Rules', 'Filter, transform and route messages with scripts.')}
    ${rule && html`<p class="notice">Showing rule ${rule} only. ${link('rules', '', 'Show all rules')}</p>`}
    ${alarmList(alarms, true)}
    ${busiest && figures([
      ['Executions', total((one) => one.stats.calls), 'since startup'],
      ['Outputs', total((one) => one.stats.outputs)],
      ['Failed', total(failed)],
      ['Queued', total((one) => one.waiting ?? 0)],
    ])}
    ${table(rules, [
      ['Rule', (one) => [may('operator') ? link('rules', one.script, one.id) : one.id, notes(one)]],
      ['Status', status, 'tight'],
      ['Source', (one) => code(one.source), 'wide'],
      ['Targets', (one) => code(one.targets.join(', ')), 'wide'],
      ['Queued', (one) => count(one.waiting ?? 0), 'right wide'],
      ['Executions', (one) => count(one.stats.calls), 'right'],
      ['Outputs', (one) => count(one.stats.outputs), 'right'],
      ['Failed', (one) => count(failed(one)), 'right'],
    ], { error, empty })}
    ${busiest && html`<${History} kind="rule" name=${busiest.id} isNamed />`}
    ${may('operator') && html`
      <h2>Scripts</h2>
      ${table(scripts, [
        ['Script', (one) => [link('rules', one.name), one.error && trouble('fault', one.error.split('\n')[0])]],
        ['Active version', (one) => one.active ?? 'none', 'right'],
      ])}`}
    ${may('administrator') &&
      form('New script', go, field('Script name', 'name', { required: true, placeholder: 'heat.rhai' }))}
    ${asCommand(['primer', 'rule', 'ls'], url('/rules'))}`;
}

/** Returns the complete messages that this page has seen, for a rule without a history. */
function sampled() {
  const all = state.frames.flatMap(({ flows, unix_ms }) =>
    flows.flatMap(({ samples }) => samples).map((one) => ({ ...one, time: unix_ms - one.age_ms })));
  const whole = all.filter(({ text, bytes }) => text && new TextEncoder().encode(text).length === bytes);
  return [...new Map(whole.map((one) => [one.at_ms + one.topic, one])).values()]
    .sort((a, b) => a.time - b.time)
    .slice(-500)
    .map(({ topic, text, qos, client, time }) => ({ topic, payload: text, qos, client, time }));
}

/** Returns the faults of a text, shortly after the last key. */
function useFaults(name, text) {
  const [faults, setFaults] = useState('');
  useEffect(() => {
    if (text === null) return setFaults('');
    let isCurrent = true;
    const timer = setTimeout(async () => {
      const check = request('put', '/scripts/{name}', { name, check: true }, { text });
      const describe = ({ message, hint }) => (hint ? `${message}\nHint: ${hint}` : message);
      const said = await check.then(({ warnings }) => warnings.join('\n'), describe);
      if (isCurrent) setFaults(said);
    }, 400);
    return () => ((isCurrent = false), clearTimeout(timer));
  }, [text]);
  return faults;
}

function Script({ name }) {
  const active = useGet('/scripts/{name}', { name });
  const script = useGet('/scripts/{name}/versions', { name }).data;
  const rules = useGet('/rules', { limit: 1000 }).data?.data.filter((one) => one.script === name) ?? [];
  // A draft outlives a look at another page, and a new sign-in.
  const [draft, setDraft] = useState(sessionStorage.getItem(name));
  const [trial, setTrial] = useState(/** @type {any} */ (null));
  const faults = useFaults(name, draft);
  if (!active.data && !active.error) return html`<h1>${name}</h1>${pending()}`;
  const text = draft ?? active.data?.text ?? EXAMPLE;
  function change(next) {
    if (next === null) sessionStorage.removeItem(name);
    else sessionStorage.setItem(name, next);
    setDraft(next);
  }
  async function dryRun() {
    setTrial({ text, ...(await request('post', '/scripts/{name}/dry-run', { name }, { text, messages: sampled() })) });
  }
  async function tryMessage({ topic, payload }) {
    const queue = topic.match(/^\$queue\/(.+)/)?.[1] ?? (/^\$(dead|log)\//.test(topic) ? topic : undefined);
    const message = { topic, payload, queue, time: Date.now() };
    const { rules } = await request('post', '/scripts/{name}/dry-run', { name }, { text, message });
    setTrial({ text, calls: rules.flatMap(({ cases }) => cases.flatMap(({ after }) => after)) });
  }
  const apply = () => request('put', '/scripts/{name}', { name }, { text }).then(() => (change(null), setTrial(null)));
  const remove = () => request('delete', '/scripts/{name}', { name });
  const rollBack = ({ version }) => {
    const work = () => request('post', '/scripts/{name}/rollback', { name }, { version });
    return action('administrator', 'Activate', work, `Activate version ${version} of ${name}?`);
  };
  const file = script?.file;
  const lines = [...faults.matchAll(/^\S+?:(\d+):/gm)].map((match) => Number(match[1]));
  return html`
    <h1>${name}</h1>
    <p class="muted">${script?.active ? `version ${script.active} is active` : 'not active'}${draft && ' · edited'}</p>
    ${file && html`<p class="notice">This script is defined in ${file}. Try changes here, then edit that file.</p>`}
    ${alarmList(rules.flatMap(({ id }) => alarmsOf(id)), true)}
    <${Editor} text=${text} faults=${lines} change=${change} isReadOnly=${!may('administrator')} />
    ${faults && html`<pre role="alert" class="fault">✕ ${faults}</pre>`}
    <div class="row">
      ${action('administrator', 'Dry run', dryRun)}
      ${!file && action('administrator', 'Apply', apply)}
      ${draft !== null && action('administrator', 'Discard changes', () => change(null), 'Discard your changes?')}
      ${script?.active && !file && action('administrator', 'Delete', remove, `Delete ${name} and stop its rules?`)}
    </div>
    ${may('administrator') && form('Run test', tryMessage,
      field('Topic', 'topic', { required: true, placeholder: 'plant/7/temp' }),
      field('Payload', 'payload', { placeholder: '{"celsius": 81.5}', size: 48 }))}
    ${trial?.text === text && (trial.calls ? typedCalls(trial.calls) : differences(trial))}
    <${Functions} />
    ${rules.map(({ id }) => html`<${History} key=${id} kind="rule" name=${id} isNamed />`)}
    <h2>Versions</h2>
    ${table([...(script?.versions ?? [])].reverse(), [
      ['Version', (one) => one.version],
      ['Created', (one) => `${clock(one.time)} (${one.from})`],
      ['', (one) => (one.version === script?.active ? 'active' : !file && rollBack(one)), 'right'],
    ])}
    ${asCommand(['primer', 'rule', 'test', 'FILE', '--last', '500'], url('/scripts/{name}', { name }))}`;
}

function Functions() {
  const [wanted, setWanted] = useState('');
  const { data, error } = useGet('/script-functions', {}, true, Infinity);
  const matches = (one) => Object.values(one).join(' ').toLowerCase().includes(wanted.toLowerCase());
  return html`
    <details>
      <summary>Functions</summary>
      <input type="search" aria-label="Search functions" placeholder="Search functions…" autocapitalize="off"
        onInput=${(event) => setWanted(event.target.value)} />
      ${table(data?.functions.filter(matches), [
        ['Function', (one) => code(one.signature)],
        ['Description', (one) => prose(one.description)],
      ], { error, empty: 'No matching functions. Rhai’s built-in functions are not listed.' })}
    </details>`;
}

const shown = ({ payload }) => payload.hex ?? payload;

const steps = (calls) => calls.flatMap((call) => [
  ...Object.entries(call.variables ?? {}).map(([name, value]) => `${name} = ${value}`),
  ...(call.prints ?? []),
  ...(call.changed ? [`changed to ${call.changed.topic} ${shown(call.changed)}`] : []),
  ...call.outputs.map(({ to, message }) => `→ ${to} ${shown(message)}`),
  call.verdict,
]).join('\n') || 'not executed';

function typedCalls(calls) {
  if (!calls.length) return trouble('warning', 'No rule in this script matches the topic.');
  return calls.map((call) => html`<h2>${call.rule}</h2><pre>${steps([call])}</pre>`);
}

const differences = (trial) =>
  [trial.rules.map(difference), !trial.is_complete && trouble('warning', 'The dry run timed out after 5 s.')];

/** @param {import('../live.js').Schemas['RuleDifference']} rule */
function difference({ id, messages, differing, outcomes, cases }) {
  if (!messages) return html`<h2>${id}</h2>${trouble('warning', 'No recent messages match this rule.')}`;
  const sentence = ({ name, before, after }) => {
    if (before === after) return `${name}: unchanged`;
    return html`<strong>${name}: ${count(Math.abs(after - before))} ${after > before ? 'more' : 'fewer'}</strong>`;
  };
  const example = (one) => html`
    <details>
      <summary>${code(`${one.message.topic} ${shown(one.message)}`)}</summary>
      <div class="columns">
        <div><small>Current</small><pre>${steps(one.before)}</pre></div>
        <div><small>Edited</small><pre>${steps(one.after)}</pre></div>
      </div>
    </details>`;
  return html`
    <h2>${id}: results differ for ${count(differing)} of the last ${plural(messages, 'message')}</h2>
    ${table(outcomes, [
      ['Outcome', sentence],
      ['Current', (one) => count(one.before), 'right'],
      ['Edited', (one) => count(one.after), 'right'],
    ])}
    ${cases.map(example)}`;
}
