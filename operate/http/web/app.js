// Frame of the dashboard: navigation, keys, and the state of the connection.

import { h, render } from 'preact';
import { useGet } from './api.js';
import { Finder } from './finder.js';
import { clock } from './format.js';
import { icon } from './icons.js';
import { connect, frame, isNodeSilent, narrow, state, togglePause } from './live.js';
import { Navigation, PAGES, canNarrow, shownPage } from './navigation.js';
import { SignIn } from './pages/sign-in.js';
import { Dialog, code, go, here, href, html, place, table } from './ui.js';

const KEYS = [
  ['/', 'Search'],
  ['p', 'Pause or resume live updates'],
  ['?', 'Show keyboard shortcuts'],
  ...PAGES.map(({ key, title }) => [`g ${key}`, `Go to ${title}`]),
];

const DIALOGS = {
  Search: Finder,
  Shortcuts: () => table(KEYS, [['Key', ([key]) => code(key)], ['Action', ([, action]) => action]]),
};

let dialog = '';
let lastKey = '';

function show(name) {
  dialog = name;
  draw();
}

/** Narrows the pages to one node. A page about things of the whole cluster has no choice. */
function NodeSelector() {
  const names = useGet('/cluster', {}, true, 10_000).data?.nodes.map(({ name }) => name).sort() ?? [];
  if (names.length < 2 && !state.node) return null;
  const all = state.node && !names.includes(state.node) ? [...names, state.node] : names;
  return html`
    <select aria-label="Node" value=${state.node} disabled=${!canNarrow()}
      onChange=${(event) => go({ node: event.target.value })}>
      <option value="">All nodes</option>
      ${all.map((name) => html`<option value=${name}>${name}</option>`)}
    </select>`;
}

/** Says which nodes the figures leave out. */
function scope() {
  const missing = frame()?.missing ?? [];
  if (state.node) {
    const text = isNodeSilent() ? `▲ No response from ${state.node}.` : `Showing ${state.node} only.`;
    return html`
      <p class="notice ${isNodeSilent() ? 'warning' : ''}">
        ${text} <a href=${here({ node: '' })}>Show all nodes</a>
      </p>`;
  }
  return missing.length > 0 && html`
    <p class="notice warning">▲ No response from ${missing.join(', ')}. Showing data from the other nodes.</p>`;
}

function App() {
  if (state.me === null) return h(SignIn, {});
  const { page, query } = place();
  const now = frame();
  const shown = shownPage();
  document.title = `${now?.alarms.length ? `(${now.alarms.length}) ` : ''}${shown.title} · ${now?.node ?? 'Primer'}`;
  const loss = now
    ? `Connection lost. Showing data from ${clock(now.unix_ms)}`
    : 'The broker is unreachable, or too many dashboards are open';
  const isLive = !state.isStale && !state.paused;
  const content = () => (now ? html`<${shown.view} query=${query} />` : html`<h1 class="muted">Loading…</h1>`);
  return html`
    <header>
      <div class="side">
        <strong><img src="icon.svg" alt="" />Primer</strong>
        <${Navigation} shown=${shown} />
      </div>
      <button class="find" onClick=${() => show('Search')}>${icon('find')}<span>Search</span></button>
      <small class=${isLive ? 'live' : ''}>${now && `${now.node} · ${clock(now.unix_ms)}`}</small>
      ${state.me && h(NodeSelector, {})}
      <button aria-pressed=${Boolean(state.paused)} onClick=${togglePause}>${icon('pause')}<span>Pause</span></button>
      ${state.isStale && html`<p role="alert" class="warning">▲ ${loss}. Reconnecting…</p>`}
    </header>
    <main key=${`${page}/${query.name}/${state.node}`}
      class="${state.isStale ? 'stale' : ''} ${state.paused ? 'paused' : ''}">
      ${scope()}
      ${isNodeSilent() ? html`<h1>${shown.title}</h1>` : content()}
    </main>
    ${dialog && html`<${Dialog} title=${dialog} close=${() => show('')}><${DIALOGS[dialog]} /><//>`}`;
}

const selectedNode = () => (canNarrow() && place().query.node) || '';

function onMove() {
  narrow(selectedNode());
  show('');
}

function draw() {
  render(h(App, {}), document.body);
}

function onKey(event) {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest('input, textarea, select, dialog')) return;
  const target = lastKey === 'g' && PAGES.find(({ key }) => key === event.key);
  const keys = { '/': () => show('Search'), '?': () => show('Shortcuts'), p: togglePause };
  const act = target ? () => location.assign(href(target.path)) : keys[event.key];
  lastKey = event.key;
  if (!act) return;
  event.preventDefault();
  act();
}

addEventListener('state', draw);
addEventListener('hashchange', onMove);
addEventListener('keydown', onKey);
document.addEventListener('visibilitychange', connect);
state.node = selectedNode();
connect();
