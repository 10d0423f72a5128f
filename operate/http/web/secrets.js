// Dialog for new secrets, which the broker cannot show again.

import { useRef, useState } from 'preact/hooks';
import { Dialog, html, prose } from './ui.js';

function Secrets({ advice, text }) {
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  const [outcome, setOutcome] = useState('');
  // Browsers offer `navigator.clipboard` only with HTTPS or on localhost, and a gateway often has neither.
  function copy() {
    if (element.current) getSelection()?.selectAllChildren(element.current);
    setOutcome(document.execCommand('copy') ? 'Copied.' : 'Copy failed. Copy the selected text manually.');
  }
  return html`
    <p>${prose(advice)} Copy it now. Secrets are stored as hashes and cannot be shown again.</p>
    <pre ref=${element}>${text}</pre>
    <div class="row"><button onClick=${copy}>Copy</button><p role="status">${outcome}</p></div>`;
}

/** @returns {[unknown, (title: string, advice: string, text: string) => void]} the dialog, and its opener */
export function useSecrets() {
  const [shown, setShown] = useState(/** @type {Record<string, string> | null} */ (null));
  const dialog = shown && html`
    <${Dialog} title=${shown.title} close=${() => setShown(null)}><${Secrets} ...${shown} /><//>`;
  return [dialog, (title, advice, text) => setShown({ title, advice, text })];
}
