// The pages in their groups. A desk shows all of them; a phone shows the groups, and the pages of one group.

import { icon } from './icons.js';
import { frame } from './live.js';
import { Access } from './pages/access.js';
import { Activity } from './pages/activity.js';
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
import { href, html, place } from './ui.js';

/** The path of a page also names its icon. */
const GROUPS = [
  {
    title: 'Live',
    icon: 'activity',
    pages: [
      { path: 'activity', title: 'Activity', key: 'a', view: Activity },
      { path: 'topics', title: 'Topics', key: 't', view: Topics },
      { path: 'overview', title: 'Overview', key: 'o', view: Overview },
    ],
  },
  {
    title: 'Connections',
    icon: 'clients',
    pages: [
      { path: 'clients', title: 'Clients', key: 'c', view: Clients },
      { path: 'devices', title: 'Devices', key: 'd', view: Devices },
      { path: 'bridges', title: 'Bridges', key: 'b', view: Bridges },
      { path: 'test', title: 'Test client', key: 'm', view: TestClient },
    ],
  },
  {
    title: 'Data',
    icon: 'queues',
    pages: [
      { path: 'queues', title: 'Queues', key: 'q', view: Queues },
      { path: 'logs', title: 'Logs', key: 'h', view: Logs },
      { path: 'rules', title: 'Rules', key: 'r', view: Rules },
    ],
  },
  {
    title: 'System',
    icon: 'store',
    pages: [
      { path: 'cluster', title: 'Cluster', key: 'n', view: Cluster },
      { path: 'store', title: 'Storage', key: 's', view: Store },
      { path: 'access', title: 'Access', key: 'u', view: Access },
      { path: 'settings', title: 'Settings', key: 'e', view: Settings },
    ],
  },
];

export const PAGES = GROUPS.flatMap((group) => group.pages);

/** Pages whose figures differ from node to node. Queues, logs and the like belong to the whole cluster. */
const NARROWABLE = ['activity', 'topics', 'overview', 'clients', 'bridges', 'rules', 'store'];

export const shownPage = () => PAGES.find(({ path }) => path === place().page) ?? PAGES[0];

/** Returns true if the shown page can be narrowed to one node. One client, or a retained message, cannot. */
export const canNarrow = () => NARROWABLE.includes(shownPage().path) && !place().query.name && !place().query.view;

export function Navigation({ shown }) {
  const alarms = frame()?.alarms.length ?? 0;
  const page = (one) => html`
    <a href=${href(one.path)} aria-current=${one === shown ? 'page' : null}>
      ${icon(one.path)}${one.title}${one.path === 'overview' && alarms > 0 && html` <b>${alarms}</b>`}
    </a>`;
  const group = (one, at) => html`
    <div class=${one.pages.includes(shown) ? 'open' : ''}>
      <a class="group" href=${href(one.pages[0].path)} style=${{ '--at': at }}>${icon(one.icon)}${one.title}</a>
      <div class="pages">${one.pages.map(page)}</div>
    </div>`;
  return html`<nav aria-label="Pages">${GROUPS.map(group)}</nav>`;
}
