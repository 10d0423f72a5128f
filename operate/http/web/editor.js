// Editor for Rhai: a textarea over the highlighted text.

import { html } from './ui.js';

const TOKEN = /(\/\/.*|"(?:\\.|[^"\\])*"|`[^`]*`|\b\d[\d._]*|\b(?:let|const|if|else|for|in|while|fn|return|rule)\b)/;

const kind = (token) => (token.startsWith('//') ? 'muted' : /^[a-z]/.test(token) ? 'keyword' : 'literal');

const coloured = (part, at) => (at % 2 ? html`<span class=${kind(part)}>${part}</span>` : part);

/** `faults` are line numbers, from 1. */
export function Editor({ text, faults, change, isReadOnly, label = 'Script' }) {
  const line = (one, at) => html`
    <div class=${faults.includes(at + 1) ? 'fault' : ''}>${one.split(TOKEN).map(coloured)}</div>`;
  return html`
    <div class="editor">
      <pre aria-hidden="true">${text.split('\n').map(line)}</pre>
      <textarea aria-label=${label} aria-invalid=${faults.length > 0} spellcheck=${false} autocapitalize="off"
        readonly=${isReadOnly} value=${text} onInput=${(event) => change(event.target.value)} />
    </div>`;
}
