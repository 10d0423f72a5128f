// Frame of the dashboard: navigation, keys, and the state of the connection.

import { h, render } from 'preact';
import { Finder } from './finder.js';
import { clock } from './format.js';
import { connect, frame, state, togglePause } from './live.js';
import { Navigation, PAGES } from './navigation.js';
import { SignIn } from './pages/sign-in.js';
import { Dialog, code, href, html, place, table } from './ui.js';

const KEYS = [['/', 'Find'], ['p', 'Pause'], ['?', 'Keys'], ...PAGES.map(({ key, title }) => [`g ${key}`, title])];

const DIALOGS = {
  Find: Finder,
  Keys: () => table(KEYS, [['Key', ([key]) => code(key)], ['Action', ([, action]) => action]]),
};

let dialog = '';
let lastKey = '';

function show(name) {
  dialog = name;
  draw();
}

function App() {
  if (state.me === null) return h(SignIn, {});
  const [{ page, query }, now] = [place(), frame()];
  const shown = PAGES.find(({ path }) => path === page) ?? PAGES[0];
  document.title = `${now?.alarms.length ? `(${now.alarms.length}) ` : ''}${shown.title} · ${now?.node ?? 'Primer'}`;
  const loss = now ? `No connection: as of ${clock(now.unix_ms)}` : 'No answer, or too many live views';
  return html`
    <header>
      <strong><img src="icon.svg" alt="" />Primer</strong>
      <${Navigation} shown=${shown} />
      <small>${now && `${now.node} · ${clock(now.unix_ms)}`}</small>
      <button onClick=${() => show('Find')}>Find</button>
      <button aria-pressed=${Boolean(state.paused)} onClick=${togglePause}>Pause</button>
      ${state.isStale && html`<p role="alert" class="warning">▲ ${loss}, trying again</p>`}
    </header>
    <main key=${`${page}/${query.name}`} class="${state.isStale ? 'stale' : ''} ${state.paused ? 'paused' : ''}">
      ${now?.missing.length > 0 && html`
        <p class="notice warning">▲ No answer from ${now.missing.join(', ')}. The figures are those of the rest.</p>`}
      ${now ? html`<${shown.view} query=${query} />` : html`<h1 class="muted">Counting…</h1>`}
    </main>
    ${dialog && html`<${Dialog} title=${dialog} close=${() => show('')}><${DIALOGS[dialog]} /><//>`}`;
}

function draw() {
  render(h(App, {}), document.body);
}

function onKey(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest('input, textarea, select, dialog')) return;
  const target = lastKey === 'g' && PAGES.find(({ key }) => key === event.key);
  const keys = { '/': () => show('Find'), '?': () => show('Keys'), p: togglePause };
  const act = target ? () => location.assign(href(target.path)) : keys[event.key];
  lastKey = event.key;
  if (!act) return;
  event.preventDefault();
  act();
}

addEventListener('state', draw);
addEventListener('hashchange', () => show(''));
addEventListener('keydown', onKey);
document.addEventListener('visibilitychange', connect);
connect();
