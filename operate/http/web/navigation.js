// The pages in their groups. A desk shows all of them; a phone shows the groups, and the pages of one group.

import { frame } from './live.js';
import { Access } from './pages/access.js';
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
import { Store } from './pages/store.js';
import { TestClient } from './pages/test-client.js';
import { Topics } from './pages/topics.js';
import { href, html } from './ui.js';

/** An icon is the path of a line in a square of 24 units. */
const GROUPS = [
  {
    title: 'Live',
    icon: 'M2 12h5l3-8 4 16 3-8h5',
    pages: [
      { path: 'activity', title: 'Activity', key: 'a', view: Activity },
      { path: 'topics', title: 'Topics', key: 't', view: Topics },
      { path: 'overview', title: 'Overview', key: 'o', view: Overview },
      { path: 'alarms', title: 'Alarms', key: 'l', view: Alarms },
    ],
  },
  {
    title: 'Connections',
    icon: 'M9 2v5m6-5v5M6 7h12v4a6 6 0 0 1-12 0zm6 10v5',
    pages: [
      { path: 'clients', title: 'Clients', key: 'c', view: Clients },
      { path: 'devices', title: 'Devices', key: 'd', view: Devices },
      { path: 'bridges', title: 'Bridges', key: 'b', view: Bridges },
      { path: 'test', title: 'Test', key: 'm', view: TestClient },
    ],
  },
  {
    title: 'Data',
    icon: 'M12 3l9 5-9 5-9-5zM3 12.5l9 5 9-5M3 17l9 5 9-5',
    pages: [
      { path: 'queues', title: 'Queues', key: 'q', view: Queues },
      { path: 'logs', title: 'Logs', key: 'h', view: Logs },
      { path: 'rules', title: 'Rules', key: 'r', view: Rules },
    ],
  },
  {
    title: 'System',
    icon: 'M3 4h18v6H3zm0 10h18v6H3zm4-7h1m-1 10h1',
    pages: [
      { path: 'cluster', title: 'Cluster', key: 'n', view: Cluster },
      { path: 'store', title: 'Store', key: 's', view: Store },
      { path: 'access', title: 'Access', key: 'u', view: Access },
      { path: 'settings', title: 'Settings', key: 'e', view: Settings },
    ],
  },
];

export const PAGES = GROUPS.flatMap((group) => group.pages);

export function Navigation({ shown }) {
  const alarms = frame()?.alarms.length ?? 0;
  const page = (one) => html`
    <a href=${href(one.path)} aria-current=${one === shown ? 'page' : null}>
      ${one.title}${one.path === 'alarms' && alarms > 0 && html` <b>${alarms}</b>`}
    </a>`;
  const group = ({ title, icon, pages }, at) => html`
    <div class=${pages.includes(shown) ? 'open' : ''}>
      <a class="group" href=${href(pages[0].path)} style=${{ '--at': at }}>
        <svg viewBox="0 0 24 24" aria-hidden="true"><path d=${icon} /></svg>${title}
      </a>
      <div class="pages">${pages.map(page)}</div>
    </div>`;
  return html`<nav aria-label="Pages">${GROUPS.map(group)}</nav>`;
}
