// Form for the definition of a queue, a log or a bridge. It sends only the keys that the user has changed, so secrets
// and the keys that the form does not show stay as they are.

import { useState } from 'preact/hooks';
import { request } from './api.js';
import { may } from './live.js';
import { Dialog, go, here, html, place, useWork } from './ui.js';

/**
 * @typedef {object} Field
 * @property {string} key
 * @property {string} label
 * @property {keyof typeof KINDS} [kind] `text` by default.
 * @property {string} [usual] Default, as a text. An empty field stands for it.
 * @property {string} [hint] Example, or a default that has no text.
 * @property {Record<string, string>} [options] Labels of the values of a choice.
 * @property {Field[]} [columns] Fields of each row of a list.
 * @property {boolean} [isRequired]
 * @property {boolean} [isLimit] True if a change can remove messages.
 * @property {(texts: Record<string, any>) => boolean} [isShown]
 */
/** @typedef {{title: string, fields: Field[], isFolded?: boolean}} Section */

const BYTES = { G: 2 ** 30, M: 2 ** 20, K: 2 ** 10, '': 1 };

const lines = (text) => text.split('\n').map((line) => line.trim()).filter(Boolean);

function withUnit(number, units) {
  const [unit, size] = Object.entries(units).find(([, size]) => number % size === 0) ?? ['', 1];
  return `${number / size}${unit}`;
}

function readNumber(text) {
  if (!/^\d+(\.\d+)?$/.test(text)) throw new Error(`must be a number, got "${text}"`);
  return Number(text);
}

function readSize(text) {
  const match = text.toUpperCase().match(/^(\d+) *([KMG]?)(I?B)?$/);
  if (!match) throw new Error(`must be a size such as 500K, 64M or 1G, got "${text}"`);
  return Number(match[1]) * BYTES[match[2]];
}

function readPair(line) {
  const match = line.match(/^([^:]+):(.*)$/);
  if (!match) throw new Error(`must have the form NAME: VALUE, got "${line}"`);
  return [match[1].trim(), match[2].trim()];
}

/** Ways from the text of a field to its value in JSON, and back. */
const KINDS = {
  text: { read: String, write: (value) => (value instanceof Object ? JSON.stringify(value) : String(value ?? '')) },
  secret: { read: String, write: String },
  number: { read: readNumber, write: (value) => String(value ?? '') },
  flag: { read: (text) => text === 'true', write: String },
  word: { read: (text) => (/^(true|false|\d+)$/.test(text) ? JSON.parse(text) : text), write: (one) => `${one ?? ''}` },
  size: { read: readSize, write: (bytes) => (bytes === null ? '' : withUnit(bytes, BYTES)) },
  lines: { read: lines, write: (all) => [all].flat().join('\n') },
  pairs: {
    read: (text) => Object.fromEntries(lines(text).map(readPair)),
    write: (all) => Object.entries(all).map((pair) => pair.join(': ')).join('\n'),
  },
};

/**
 * Returns the texts that the fields begin with. A row of a list keeps its origin, which may have further keys.
 * @param {Field[]} fields
 */
function textsOf(fields, definition) {
  const text = ({ key, kind = 'text', columns }) => {
    if (columns) return (definition[key] ?? []).map((origin) => ({ ...textsOf(columns, origin), origin }));
    return key in definition ? KINDS[kind].write(definition[key]) : '';
  };
  return Object.fromEntries(fields.map((field) => [field.key, text(/** @type {any} */ (field))]));
}

/** @param {Field} field */
function valueOf({ label, kind = 'text', usual, columns }, text) {
  if (columns) return text.map((row) => withoutNulls({ ...row.origin, ...changesOf(columns, row.origin, row) }));
  const given = (kind === 'secret' ? text : text.trim()) || usual;
  try {
    if (given) return KINDS[kind].read(given);
    return kind === 'lines' ? [] : null;
  } catch (error) {
    throw new Error(`${label} ${error.message}`);
  }
}

const withoutNulls = (keys) => Object.fromEntries(Object.entries(keys).filter(([, value]) => value !== null));

/** @param {Field[]} fields */
function changesOf(fields, definition, texts) {
  const before = textsOf(fields, definition);
  const changed = fields.filter(({ key }) => JSON.stringify(texts[key]) !== JSON.stringify(before[key]));
  return Object.fromEntries(changed.map((field) => [field.key, valueOf(field, texts[field.key])]));
}

/** @param {Field} field */
function control({ key, kind, usual, hint, options, isRequired }, text, change) {
  const onInput = (event) => change(event.target.value);
  if (options) {
    const all = { ...(text && !(text in options) && { [text]: text }), ...options };
    const option = ([value, label]) => html`<option value=${value}>${label}</option>`;
    return html`<select value=${text || (usual ?? '')} onInput=${onInput}>${Object.entries(all).map(option)}</select>`;
  }
  const common = {
    value: text,
    placeholder: usual ?? hint,
    required: isRequired,
    autofocus: key === 'name',
    autocapitalize: 'off',
    spellcheck: false,
    onInput,
  };
  if (kind === 'lines' || kind === 'pairs') return html`<textarea rows=${text.split('\n').length} ...${common} />`;
  if (kind !== 'secret') return html`<input autocomplete="off" ...${common} />`;
  // The broker shows `***` for a secret. The first key replaces all of that.
  const onFocus = (event) => event.target.select();
  return html`<input type="password" autocomplete="new-password" onFocus=${onFocus} ...${common} />`;
}

/** @param {Field} field */
function entry(field, text, change) {
  const { key, label, kind, usual, columns } = field;
  if (columns) return rows(label, columns, text, change);
  if (kind !== 'flag') return html`<label key=${key} class=${kind}>${label}${control(field, text, change)}</label>`;
  const onInput = (event) => change(String(event.target.checked));
  return html`
    <label key=${key} class="flag">
      <input type="checkbox" checked=${(text || usual) === 'true'} onInput=${onInput} />${label}
    </label>`;
}

/** @param {Field[]} columns */
function rows(label, columns, all, change) {
  const row = (texts, at) => {
    const set = (key) => (text) => change(all.map((one) => (one === texts ? { ...one, [key]: text } : one)));
    return html`
      <div class="mapping" role="group" aria-label="${label} ${at + 1}">
        ${columns.map((field) => entry(field, texts[field.key], set(field.key)))}
        <button type="button" onClick=${() => change(all.filter((one) => one !== texts))}>Remove</button>
      </div>`;
  };
  const add = () => change([...all, { ...textsOf(columns, {}), origin: {} }]);
  return html`
    <div class="mappings">
      ${all.map(row)}
      <button type="button" onClick=${add}>Add ${label.toLowerCase()}</button>
    </div>`;
}

/** @param {{sections: Section[], definition: object, save: Function, isNew: boolean}} props */
function Form({ sections, definition, save, isNew }) {
  const fields = sections.flatMap((section) => section.fields);
  // The page loads the definition again and again. What others change meanwhile is no change of this form.
  const [origin] = useState(definition);
  const [texts, setTexts] = useState(() => textsOf(fields, origin));
  const { isBusy, outcome, run } = useWork();
  async function submit() {
    const changes = changesOf(fields, origin, texts);
    const canRemove = !isNew && fields.some(({ key, isLimit }) => isLimit && key in changes);
    if (canRemove && !confirm('Messages that exceed the new limits may be deleted. Save anyway?')) return;
    await save(changes);
  }
  // A field with a value is always shown, so that the user can clear it.
  const isShown = (field) => texts[field.key].length > 0 || (field.isShown?.(texts) ?? true);
  const shown = (field) => entry(field, texts[field.key], (text) => setTexts((old) => ({ ...old, [field.key]: text })));
  /** @param {Section} section */
  const section = ({ title, fields, isFolded }) => fields.some(isShown) && html`
    <details key=${title} open=${!isFolded}>
      <summary>${title}</summary>
      <div class="fields">${fields.filter(isShown).map(shown)}</div>
    </details>`;
  const onSubmit = (event) => {
    event.preventDefault();
    run(submit);
  };
  return html`
    <form class="definition" onSubmit=${onSubmit}>
      ${sections.map(section)}
      <div class="row submit">
        ${outcome}<button class="primary" disabled=${isBusy}>${isNew ? 'Create' : 'Save'}</button>
      </div>
    </form>`;
}

/**
 * Returns a section with the settings that have no place of their own, so that a new setting needs no change here.
 * @param {Section[]} sections
 * @returns {Section}
 */
function remaining(sections, definition) {
  const placed = sections.flatMap((section) => section.fields.map((field) => field.key));
  const keys = Object.keys(definition).filter((key) => !placed.includes(key) && !(definition[key] instanceof Object));
  return { title: 'Advanced', isFolded: true, fields: keys.map((key) => ({ key, label: key, kind: 'word' })) };
}

/** Shows a link that opens a form, and the form while the URL has `edit`. */
function opener(label, title, props) {
  if (!may('administrator')) return;
  return html`
    <a class="button ${props.isNew ? 'primary' : ''}" href=${here({ edit: 'yes' })}>${label}</a>
    ${place().query.edit && html`
      <${Dialog} title=${title} close=${() => go({ edit: '' })}><${Form} ...${props} /><//>`}`;
}

/**
 * @param {'queue' | 'log' | 'bridge'} noun
 * @param {Section[]} sections
 */
export function creator(noun, [first, ...rest]) {
  async function save({ name, ...definition }) {
    await request('post', `/${noun}s`, {}, { name, definition });
    go({ name, edit: '', filter: '' });
  }
  const named = { ...first, fields: [{ key: 'name', label: 'Name', isRequired: true }, ...first.fields] };
  return opener(`New ${noun}`, `New ${noun}`, { sections: [named, ...rest], definition: {}, save, isNew: true });
}

/**
 * @param {'queue' | 'log' | 'bridge'} noun
 * @param {Section[]} sections
 * @param {{name: string, definition: object}} subject
 */
export function editor(noun, sections, { name, definition }) {
  async function save(changes) {
    if (Object.keys(changes).length > 0) await request('put', `/${noun}s/{name}`, { name }, changes);
    go({ edit: '' });
  }
  const all = [...sections, remaining(sections, definition)];
  return opener('Edit', `Edit ${name}`, { sections: all, definition, save, isNew: false });
}
