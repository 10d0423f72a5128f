// Frame of the dashboard: navigation, keys, and the state of the connection.

import { h, render } from 'preact';
import { useLayoutEffect } from 'preact/hooks';
import { Finder } from './finder.js';
import { clock } from './format.js';
import { connect, frame, state, togglePause } from './live.js';
import { Activity } from './pages/activity.js';
import { Alarms } from './pages/alarms.js';
import { Bridges } from './pages/bridges.js';
import { Clients } from './pages/clients.js';
import { Cluster } from './pages/cluster.js';
import { Devices } from './pages/devices.js';
import { Logs } from './pages/logs.js';
import { Overview } from './pages/overview.js';
import { Queues } from './pages/queues.js';
import { Rules } from './pages/rules.js';
import { Settings } from './pages/settings.js';
import { SignIn } from './pages/sign-in.js';
import { Store } from './pages/store.js';
import { TestClient } from './pages/test-client.js';
import { Topics } from './pages/topics.js';
import { Dialog, code, href, html, place, table } from './ui.js';

const PAGES = [
  { path: '', title: 'Overview', key: 'o', view: Overview },
  { path: 'activity', title: 'Activity', key: 'a', view: Activity },
  { path: 'clients', title: 'Clients', key: 'c', view: Clients },
  { path: 'devices', title: 'Devices', key: 'd', view: Devices },
  { path: 'queues', title: 'Queues', key: 'q', view: Queues },
  { path: 'logs', title: 'Logs', key: 'h', view: Logs },
  { path: 'topics', title: 'Topics', key: 't', view: Topics },
  { path: 'rules', title: 'Rules', key: 'r', view: Rules },
  { path: 'bridges', title: 'Bridges', key: 'b', view: Bridges },
  { path: 'store', title: 'Store', key: 's', view: Store },
  { path: 'cluster', title: 'Cluster', key: 'n', view: Cluster },
  { path: 'alarms', title: 'Alarms', key: 'l', view: Alarms },
  { path: 'settings', title: 'Settings', key: 'e', view: Settings },
  { path: 'test', title: 'Test', key: 'm', view: TestClient },
];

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

/** Shows the tabs in one row, which scrolls on a phone and keeps the present tab in its middle. */
function Tabs({ shown }) {
  useLayoutEffect(() => {
    const centre = () => {
      const [row, tab] = ['nav', 'nav [aria-current]'].map((selector) => document.querySelector(selector));
      const { left, right } = tab?.getBoundingClientRect() ?? { left: 0, right: 0 };
      row?.scrollBy((left + right - innerWidth) / 2, 0);
    };
    centre();
    addEventListener('resize', centre);
    return () => removeEventListener('resize', centre);
  }, [shown]);
  const tab = (one) => html`<a href=${href(one.path)} aria-current=${one === shown ? 'page' : null}>${one.title}</a>`;
  return html`<nav aria-label="Pages">${PAGES.map(tab)}</nav>`;
}

function App() {
  if (state.me === null) return h(SignIn, {});
  const [{ page, query }, now] = [place(), frame()];
  const shown = PAGES.find(({ path }) => path === page) ?? PAGES[0];
  document.title = `${now?.alarms.length ? `(${now.alarms.length}) ` : ''}${shown.title} · ${now?.node ?? 'Primer'}`;
  const loss = now ? `No connection: as of ${clock(now.unix_ms)}` : 'No answer, or too many live views';
  return html`
    <header>
      <strong>Primer</strong>
      <${Tabs} shown=${shown} />
      <small>${now && `${now.node} · ${clock(now.unix_ms)}`}</small>
      <button onClick=${() => show('Find')}>Find</button>
      <button aria-pressed=${Boolean(state.paused)} onClick=${togglePause}>Pause</button>
      ${state.isStale && html`<p role="alert" class="warning">▲ ${loss}, trying again</p>`}
    </header>
    <main key=${`${page}/${query.name}`} class="${state.isStale ? 'stale' : ''} ${state.paused ? 'paused' : ''}">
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
