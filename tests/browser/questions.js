// The common questions of docs/guides/watching.md: make the trouble, then see the answer on a phone and by command.
// The trouble is at gate-1 or gate-2. Each question is asked at the third node, `office`, which has no clients.

const assert = require('node:assert/strict');
const troubles = require('./troubles.js');
const { PHONE, Tab, play } = require('./stage.js');

let broker, second, office, tab, devices;

const alarm = (text) => tab.page.locator('.findings li', { hasText: text });
const remedy = (text, name) => alarm(text).getByRole('button', { name }).click();

play({
  async 'Is it healthy?'() {
    [broker, second] = await troubles.plant();
    office = await troubles.office(broker);
    devices = await troubles.suspects(broker);
    tab = await Tab.open(office.link, PHONE);
    await tab.press('✓ No active alarms', 'link');
    await tab.shows(/No active alarms Clients 15 /);
    assert.equal(await (await fetch(`http://${office.address}/readyz`)).text(), 'ok\n');
    devices.workers.forEach(troubles.stall);
    await broker.run('queue update alarms --max-messages 1500');
    await tab.shows(/1 active alarm ▲ queue "alarms"/);
    await tab.picture('healthy', 524);
    await office.says('top --once', /! queue "alarms"/);
    // These two troubles take a while to show.
    await troubles.slowWorker(second);
    troubles.restless(second, 'pump');
  },
  async 'What is piling up, and when is it full?'() {
    await tab.press('View queue', 'link');
    await tab.shows(/Forecast full in \d+ min.*Consumers at their in-flight limit: pager-\* \(2\).*"celsius":8/);
    await tab.picture('piling-up', 520);
    await office.says('queue ls', /alarms +\d\d/);
  },
  async 'Who is connected?'() {
    await tab.press('Connections', 'link');
    await tab.shows(/1\d clients connected.*panel/);
    await tab.picture('connected', 540);
    await office.says('top --once', /panel +127.0.0.1/);
  },
  async 'Why did this device not get that message?'() {
    await tab.press('panel', 'link');
    await tab.submit({ 'Topic to check': 'plant/1/temp' });
    await tab.shows(/MQTT 3.1.1.*✕ no subscription matches "plant\/1\/temp" similar filters: "Plant\/\+\/temp"/);
    await tab.picture('why', 420);
    await office.says('why panel plant/1/temp', /similar filters: "Plant/);
  },
  async 'Who was denied, by which line?'() {
    await tab.submit({ 'Topic to check': 'door/vault' });
    await tab.shows(/✕ not authorized to read: \S*acl, line 4: topic deny door\/vault/);
    await tab.picture('denied', 468);
    await office.says('why panel door/vault', /acl, line 4/);
  },
  async 'Who is flooding?'() {
    const stop = await second.publisher('scanner', 'scan/raw', 2000, String);
    await tab.go('overview');
    await tab.shows(/Top publishers Client ID Messages Traffic scanner/);
    await tab.go('clients');
    await tab.shows(/Queued scanner/);
    await tab.picture('flooding', 440);
    await office.says('top --once', /IDLE\nscanner/);
    stop();
  },
  async 'What was lost, whose, why?'() {
    troubles.stall(devices.nvr);
    await office.says('why nvr', /dropped so far: \d+ slow_consumer/);
    await tab.go('activity');
    await tab.shows(/cam-\* \(2\).*cam\/\+\/frame nvr ✕ [\d.]+\/s dropped: slow_consumer/, 'tr.fault');
    await tab.shows(/^overheat alarms.*full in.*at in-flight limit: pager-\* \(2\)/, 'tr.warning');
    await tab.picture('lost', 580);
    await tab.page.setViewportSize({ width: 1280, height: 900 });
    await tab.shows(/acknowledged in/);
    await tab.page.waitForTimeout(4_000);
    await tab.page.locator('.dot:visible').first().waitFor();
    await tab.page.setViewportSize(PHONE);
  },
  async 'What wears my card?'() {
    await tab.go('store');
    await tab.shows(/written today \(budget 6 GiB\).* Writes by node .*gate-1/);
    await tab.shows(/Writes by cause.*Messages synced before acknowledgment.*Per day plant\/\+\/temp/);
    await tab.picture('wear', 748);
    await tab.press('gate-1', 'link');
    await tab.shows(/Showing gate-1 only.*budget 2 GiB/);
    await tab.press('Show all nodes', 'link');
    await office.says('top --once store --node gate-1', /TODAY[^]*plc-\* \(2\)/);
  },
  async 'Why does it keep reconnecting?'() {
    await troubles.twins(second);
    await tab.go('clients?name=plc-7');
    await tab.shows(/two devices appear to share client ID "plc-7".*127.0.0.7, 127.0.0.8.*· (\d+ × )?disconnected/);
    await tab.picture('reconnecting', 560);
    await office.says('why plc-7', /127.0.0.7, 127.0.0.8/);
  },
  async 'Which retained message switches my lamp?'() {
    await troubles.stuckCommand(broker);
    await tab.go('topics');
    await tab.press('Retained');
    await tab.press('lamp/', 'link');
    await tab.shows(/lamp\/set = ON \d+ s ago by old-app.*possible command/);
    await tab.picture('retained', 500);
    await office.says('sub -v --retained-only -t lamp/# -C 1', /lamp\/set ON/);
    await tab.press('Delete');
    await office.says('sub -v --retained-only -t lamp/# -C 1', /lamp\/state/);
  },
  async 'What does this rule do to real messages?'() {
    await office.says('rule test lower.rhai --last 500', /\d{3} seen/);
    await tab.go('rules');
    await tab.press('overheat', 'link');
    await tab.page.getByLabel('Script', { exact: true }).fill(troubles.heat(''));
    await tab.shows(/✕ heat.rhai:\d/);
    await tab.page.getByLabel('Script', { exact: true }).fill(troubles.heat(75));
    await tab.shows(/^$/, 'main .fault');
    await tab.press('Dry run');
    await tab.shows(/version 1 is active.* (\d+) of the last \d{3} messages.* Output to \$queue\/alarms: \1 more/);
    await tab.picture('dry-run', 664);
    await tab.audit('dry run');
    await office.says('rule test lower.rhai --last 500', /\d{3} seen[^]* to \$queue\/alarms/);
    await tab.page.getByLabel('Topic', { exact: true }).fill('plant/9/temp');
    await tab.page.getByLabel('Payload', { exact: true }).fill('{"celsius": "76.5"}');
    await tab.press('Run test');
    await tab.shows(/failed: .* use `to_number` to convert/);
    await tab.page.getByLabel('Payload', { exact: true }).fill('{"celsius": 76.5}');
    await tab.press('Run test');
    await tab.shows(/→ \$queue\/alarms \{"celsius": 76.5\}/);
    await tab.page.getByText('Functions', { exact: true }).click();
    await tab.page.getByLabel('Search functions').fill('zone');
    await tab.shows(/format_time\(time_ms, format, zone\)/);
    await tab.picture('try-a-message', 900);
    await tab.audit('typed message');
    await tab.shows(/This script is defined in \S*heat.rhai/);
    await tab.page.getByRole('button', { name: 'Apply', exact: true }).waitFor({ state: 'detached' });
    await tab.press('Discard changes');
  },
  async 'a script without a file can be applied and rolled back'() {
    await tab.go('rules?name=extra.rhai');
    for (const version of [1, 2]) {
      await tab.page.getByLabel('Script', { exact: true }).fill(`rule("extra", "extra/${version}", |msg| ok);`);
      await tab.press('Apply');
      await tab.shows(new RegExp(`version ${version} is active`));
    }
    await tab.press('Activate');
    await tab.shows(/version 1 is active.*extra\/1/);
    await tab.press('Delete');
    await tab.shows(/not active/);
  },
  async 'a worker that takes 1.4 of 2 messages a second is not called steady'() {
    await tab.go('queues?name=labels');
    await tab.shows(/Forecast falling behind.*Consumer groups.*falling behind/);
  },
  async 'a device that reconnects every 4 seconds is an alarm, with a button that bans it'() {
    await tab.go('overview');
    await remedy('"pump" disconnected', 'More…');
    await remedy('"pump" disconnected', 'Ban for 1 hour');
    await tab.shows(/Client banned/);
    await office.says('why pump', /banned/i);
  },
  async 'one bridge that is down is one alarm'() {
    const definition = { address: 'mqtt://127.0.0.1:1', max_bytes: '1M', out: [{ topic: 'meter/#' }], node: 'gate-1' };
    await tab.request('POST', 'bridges', { name: 'office', definition });
    await tab.shows(/bridge "office" has been disconnected.*\(full in/, '.findings');
    assert.equal(await alarm('bridge "office"').count(), 1);
    await remedy('bridge "office"', 'Retry now');
    await tab.shows(/Reconnecting…/);
    await tab.audit('remedies');
  },
  async 'Has the other site caught up?'() {
    await tab.go('cluster');
    const heal = await troubles.cutOff(office, second);
    await tab.shows(/No response from gate-2.*1 node is unreachable/);
    heal();
    await tab.shows(/All 3 nodes are in sync.*Partition healed at.*This side: gate-1, office.*Other side: gate-2/);
    // The outage splits each of the node's two sparklines, instead of pulling them down to zero.
    await tab.page.locator('.nodes section:has(h2:has-text("gate-2")) polyline').nth(3).waitFor({ state: 'attached' });
    await tab.picture('caught-up', 496);
    await office.says('cluster heals', /gate-2/);
  },
});
