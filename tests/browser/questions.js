// The twelve questions of docs/guides/watching.md: make the trouble, then see the answer on a phone and by command.

const assert = require('node:assert/strict');
const plant = require('./plant.js');
const { PHONE, Tab, play } = require('./stage.js');

let broker, tab, devices;

play({
  async 'Is it healthy?'() {
    broker = await plant.gateway('gate-1');
    devices = await plant.work(broker);
    tab = await Tab.open(broker.link, PHONE);
    await tab.press('✓ All is well', 'link');
    await tab.shows(/All is well Clients 15 /);
    assert.equal(await (await fetch(`http://${broker.address}/readyz`)).text(), 'ok\n');
    devices.workers.forEach(plant.stall);
    await broker.run('queue update alarms --max-messages 3000');
    await tab.shows(/1 thing needs you ▲ the queue alarms/);
    await tab.picture('healthy', 504);
    await broker.says('top --once', /! the queue alarms/);
  },
  async 'What is piling up, and when is it full?'() {
    await tab.press('queue →', 'link');
    await tab.shows(/Outlook full in \d+ min.*consumers at their limit.*"celsius":8/);
    await tab.picture('piling-up', 570);
    await broker.says('queue ls', /alarms +\d\d/);
  },
  async 'Who is connected?'() {
    await tab.press('Connections', 'link');
    await tab.shows(/1\d clients connected.*panel/);
    await tab.picture('connected', 540);
    await broker.says('top --once', /panel +127.0.0.1/);
  },
  async 'Why did this device not get that message?'() {
    await tab.press('panel', 'link');
    await tab.submit({ 'Why does it not get': 'plant/1/temp' });
    await tab.shows(/MQTT 3.1.1.*✕ has no subscription that matches near misses: "Plant\/\+\/temp"/);
    await tab.picture('why', 476);
    await broker.says('why panel plant/1/temp', /near misses: "Plant/);
  },
  async 'Who was denied, by which line?'() {
    await tab.submit({ 'Why does it not get': 'door/vault' });
    await tab.shows(/✕ may not read it: \S*acl, line 4: topic deny door\/vault/);
    await tab.picture('denied', 484);
    await broker.says('why panel door/vault', /acl, line 4/);
  },
  async 'Who is flooding?'() {
    const stop = await broker.publisher('scanner', 'scan/raw', 2000, String);
    await tab.go('overview');
    await tab.shows(/Busiest clients Client Publishes Traffic scanner/);
    await tab.go('clients');
    await tab.shows(/Waiting scanner/);
    await tab.picture('flooding', 440);
    await broker.says('top --once', /HEARD\nscanner/);
    stop();
  },
  async 'What was lost, whose, why?'() {
    plant.stall(devices.nvr);
    await broker.says('why nvr', /dropped so far: \d+ slow_consumer/);
    await tab.go('activity');
    await tab.shows(/cam-\* \(2\).*cam\/\+\/frame nvr ✕ [\d.]+\/s dropped: slow_consumer/, 'tr.fault');
    await tab.shows(/^overheat alarms.*full in.*at the limit: worker-\* \(2\)/, 'tr.warning');
    await tab.picture('lost', 580);
    await tab.page.setViewportSize({ width: 1280, height: 900 });
    await tab.shows(/acknowledged after/);
    await tab.page.waitForTimeout(4_000);
    await tab.page.locator('.dot:visible').first().waitFor();
    await tab.page.setViewportSize(PHONE);
  },
  async 'What wears my card?'() {
    await tab.go('store');
    await tab.shows(/written today, of a budget of 2 GiB.*What causes the writes.*Messages that a publisher waited for.*A day plant\/\+\/temp/);
    await tab.picture('wear', 748);
    await broker.says('top --once store', /TODAY[^]*plc-\* \(4\)/);
  },
  async 'Why does it keep reconnecting?'() {
    await plant.twins(broker);
    await tab.go('clients?name=plc-7');
    await tab.shows(/two devices seem to call themselves plc-7.*127.0.0.7, 127.0.0.8.*gone/);
    await tab.picture('reconnecting', 464);
    await broker.says('why plc-7', /127.0.0.7, 127.0.0.8/);
  },
  async 'Which retained message switches my lamp?'() {
    await plant.stuckCommand(broker);
    await tab.go('topics');
    await tab.press('Retained');
    await tab.press('lamp/', 'link');
    await tab.shows(/lamp\/set = ON \d+ s ago by old-app.*looks like a command/);
    await tab.picture('retained', 500);
    await broker.says('sub -v --retained-only -t lamp/# -C 1', /lamp\/set ON/);
    await tab.press('Delete');
    await broker.says('sub -v --retained-only -t lamp/# -C 1', /lamp\/state/);
  },
  async 'What does this rule do to real messages?'() {
    await tab.go('rules');
    await tab.press('overheat', 'link');
    await tab.page.getByLabel('Script', { exact: true }).fill(plant.heat(''));
    await tab.shows(/✕ heat.rhai:\d/);
    await tab.page.getByLabel('Script', { exact: true }).fill(plant.heat(75));
    await tab.shows(/^$/, 'main .fault');
    await tab.press('Dry run');
    await tab.shows(/version 1 is active.* (\d+) of the last .* \1 more go to \$queue\/alarms/);
    await tab.picture('dry-run', 664);
    await tab.audit('dry run');
    await broker.says('rules test lower.rhai --last 500', /alarms/);
    await tab.press('Apply');
    await tab.shows(/version 2 is active/);
    await tab.press('Activate');
    await tab.shows(/version 1 is active.*> 80/);
  },
  async 'Has the other site caught up?'() {
    await tab.go('cluster');
    const heal = await plant.cutOff(broker, await plant.secondSite(broker));
    await tab.shows(/1 node does not answer.*Do not stop this node/);
    heal();
    await tab.shows(/All 2 nodes have caught up.*Merged at.*This side: gate-1 [1-9].*Other side: gate-2/);
    await tab.picture('caught-up', 496);
    await broker.says('cluster heals', /gate-2/);
  },
});
