// Three nodes, watched from the one that has no clients.

const assert = require('node:assert/strict');
const troubles = require('./troubles.js');
const { DESK, PHONE, Tab, play, sleep, until } = require('./stage.js');

let first, second, office, tab, devices;

const wave = (n, mean, swing) => Number((mean + swing * Math.sin(n / 14) + (swing / 5) * Math.sin(n / 3)).toFixed(1));

/** Saves the page for the documents, and checks it at both sizes. */
async function portray(name, height) {
  if (process.env.PICTURES) await sleep(20_000); // the small charts fill meanwhile
  await tab.picture(name, height);
  await tab.audit(name);
  await tab.page.setViewportSize(PHONE);
  await tab.audit(`${name} on a phone`);
  await tab.page.screenshot({ path: `target/screenshots/${name}-phone.png`, caret: 'initial' });
  await tab.page.setViewportSize(DESK);
}

play({
  async 'a lane leads from one node to another'() {
    [first, second] = await troubles.plant();
    office = await troubles.office(first);
    devices = await troubles.suspects(first);
    await second.says('log create climate --bind hall/+/climate', /open/);
    for (const [at, side] of ['north', 'south'].entries()) {
      const climate = (n) => JSON.stringify({ celsius: wave(n + 40 * at, 21, 2), air: { humidity: wave(n, 48, 6) } });
      await second.publisher(`sensor-${at + 1}`, `hall/${side}/climate`, 2, climate, { qos: 1 });
    }
    await second.subscriber('lobby', 'door/#');
    tab = await Tab.open(office.link, DESK);
    await tab.shows(/across 3 nodes.* Clients 18 /);
    await tab.shows(/door\/hall.*lobby, panel/, '.lanes');
    await tab.shows(/overheat.* alarms (0\.)?[1-9].*pager-\* \(2\), worker (0\.)?[1-9]/, '.lanes');
    troubles.stall(devices.nvr);
    await tab.shows(/nvr ✕ [\d.]+\/s dropped: slow_consumer/, 'tr.fault');
    await portray('activity', 900);
  },
  async 'a branch shows the rate of its own flow, not that of the shared queue'() {
    // The plant sends about 5 messages a second over this bridge, of which the door sends 0.4.
    await tab.shows(/bridge\/cloud 0\.\d+\/s bridge cloud/, '.lanes tbody:has-text("door/hall")');
    await tab.shows(/ alarms [\d.]+\/s total/, '.lanes');
  },
  async 'a client of another node is explained, traced and disconnected'() {
    await tab.go('clients?name=nvr');
    await tab.shows(/on gate-1.*Subscriptions Topic QoS cam\/#/);
    await tab.go('overview');
    await tab.press('Disconnect nvr');
    await tab.press('View client', 'link');
    await tab.shows(/not connected/);
    await tab.go('clients?name=sensor-1');
    await tab.press('Start trace (10 min)');
    await tab.shows(/from PUBLISH #\d+ hall\/north/);
    await tab.press('Stop trace');
  },
  async 'the pages are narrowed to one node'() {
    await tab.go('clients');
    await tab.page.getByLabel('Node', { exact: true }).selectOption('gate-2');
    await tab.shows(/^Showing gate-2 only.* 7 clients connected(?!.*plc-1).*lobby/, 'main');
    await tab.press('Activity', 'link');
    await tab.shows(/^Showing gate-2 only(?!.*cam\/).*hall\/\+\/climate/, 'main');
    await tab.press('Topics', 'link');
    await tab.shows(/^Showing gate-2 only(?!.*cam\/).* hall\/ 2 topics/, 'main');
    await tab.press('Show all nodes', 'link');
    await tab.shows(/cam\//, 'main');
  },
  async 'Prometheus can tell that the nodes are one cluster'() {
    const { secret } = JSON.parse(await office.run('key create prometheus --json'));
    const headers = { authorization: `Basic ${btoa(`prometheus:${secret}`)}` };
    const label = async ({ address }) => {
      const metrics = await fetch(`http://${address}/metrics`, { headers });
      return (await metrics.text()).match(/primer_cluster_info{brokers="(gate-1.+)"}/)?.[1];
    };
    const atSecond = await until(() => 'the label', () => label(second));
    assert.equal(await label(office), atSecond);
  },
  async 'a number in the tree is plotted back in time'() {
    await tab.go('topics');
    await tab.shows(/fahrenheit\/ 4 topics.*hall\/ 2 topics.*lamp\/state.*plant\/ 4 topics.*4\/temp celsius \d+/);
    await tab.press('cam/');
    await tab.shows(/^(?!.*frame)/, '.tree');
    await tab.press('north/climate', 'link');
    await tab.shows(/[1-9]\d* records from log climate/);
    await tab.page.getByRole('row', { name: 'air.humidity' }).getByRole('button').click();
    await tab.shows(/celsius.*air.humidity/, '.chart');
    assert.match(tab.page.url(), /field=celsius%7Cair.humidity/);
    await portray('topics', 740);
    await tab.press('Pin chart');
    await tab.go('topics');
    await tab.page.reload();
    await tab.shows(/north\/climate.*celsius.*air.humidity.*[1-9]\d* records from log/, '.pins');
    await tab.audit('pinned');
    await tab.press('Unpin');
    await tab.shows(/^$/, '.pins');
  },
  async 'a missing node is named'() {
    await tab.go('cluster');
    await tab.shows(/gate-2 connected hall.* 7 clients/, '.nodes');
    await portray('cluster', 800);
    await second.kill();
    await tab.shows(/No response from gate-2.*1 node is unreachable/);
    await tab.go('overview');
    await tab.shows(/"gate-2" is unreachable on gate-1, office/, '.findings');
    await tab.go('clients?node=gate-2');
    await tab.shows(/No response from gate-2. Show all nodes/);
  },
  async 'a lost node is forgotten'() {
    await tab.go('overview');
    await tab.shows(/^(?!.*(Remove node|Purge|Ban)).*"gate-2" is unreachable/, '.findings');
    await tab.page.locator('.findings li', { hasText: '"gate-2" is unreachable' }).getByText('More…').click();
    await tab.press('Remove node');
    assert.match(tab.question, /^Permanently remove gate-2/);
    await tab.go('cluster');
    await tab.shows(/Both nodes/);
  },
});
