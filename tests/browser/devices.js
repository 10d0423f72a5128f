// A device from its registration to its removal, and a claim with approval, on a phone.

const assert = require('node:assert/strict');
const troubles = require('./troubles.js');
const { Broker, PHONE, Tab, play } = require('./stage.js');

let broker, tab;

/** Copies the text of the dialog with the dialog's button, and returns the clipboard. */
async function copied() {
  await tab.press('Copy');
  await tab.shows(/Copied/);
  await tab.press('Close');
  return tab.page.evaluate(() => navigator.clipboard.readText());
}

play({
  async 'a device is added, and connects with the copied secret'() {
    broker = await new Broker('-c primer.toml', { 'primer.toml': '[devices]\ntwin = true' }).start();
    tab = await Tab.open(broker.link, PHONE);
    await tab.page.context().grantPermissions(['clipboard-read']);
    await tab.shows(/No active alarms/);
    await tab.page.keyboard.type('gd');
    await tab.submit({ 'Client IDs': 'pump', Groups: 'pumps, hall' });
    await tab.shows(/Secret for pump/);
    await tab.audit('secret');
    const old = await copied();
    await tab.press('pump', 'link');
    await tab.press('Regenerate secret');
    const password = await copied();
    await assert.rejects(broker.client('pump', { username: 'pump', password: old }));
    await broker.client('pump', { username: 'pump', password });
    await tab.submit({ Tag: 'floor', Value: '2' });
    await tab.shows(/online for.*Connections 1 .*group pumps.*floor 2/);
  },
  async 'an edit of the twin changes only the edited keys'() {
    const desired = tab.page.getByLabel('Desired');
    await desired.fill('{"speed": 3, "old": true}');
    await tab.press('Save');
    await tab.shows(/Out of sync: (old, speed|speed, old)/);
    await desired.fill('{"speed": 4}');
    await broker.run('device twin pump --desired {"other":1}');
    await tab.press('Save');
    await broker.says('device twin pump --json', /"state":.*"desired":{("other":1,"speed":4|"speed":4,"other":1)}/);
  },
  async 'a ban has an end, and a viewer sees neither buttons nor the twin'() {
    await tab.submit({ Reason: 'floods' });
    await tab.shows(/✕ banned.*until \d.*: floods/);
    await tab.audit('banned');
    const viewer = await Tab.open((await broker.run('dashboard --role viewer')).match(/http:\S+/)[0], PHONE);
    await viewer.go('devices?name=pump');
    await viewer.shows(/^pump(?!.*speed).*floor 2/, 'main');
    assert.equal(await viewer.page.locator('main button').count(), 0);
    await tab.press('Unban');
    await tab.shows(/Reason/);
    await tab.press('Delete device');
    await tab.shows(/Registered 0/);
    assert.match(tab.question, /^Delete pump/);
  },
  async 'a claim brings a device, which is approved'() {
    await tab.page.getByLabel('Approval').selectOption('manual');
    await tab.submit({ 'Name pattern': 'valve-*' });
    const claim = JSON.parse(await copied());
    assert.equal((await troubles.provision(broker, claim, 'valve-1')).status, 'FAILURE');
    await tab.press('Pending');
    await tab.press('Approve');
    await tab.shows(/No matching devices/);
    assert.equal((await troubles.provision(broker, claim, 'valve-1')).status, 'SUCCESS');
    await tab.press('Delete');
    await tab.shows(/No claims yet/);
  },
  async 'a long list is searched and paged'() {
    const ids = Array.from({ length: 25 }, (_, at) => `meter-${10 + at}`);
    await tab.request('POST', 'devices', { ids, groups: ['meters'] });
    await tab.press('All');
    await tab.submit({ Group: 'meters' });
    await tab.press('Next page →', 'link');
    await tab.shows(/^meter-30 (?!.*valve)/, 'tbody');
    await tab.submit({ 'Name contains': '-12' });
    await tab.shows(/^meter-12 never connected$/, 'tbody');
  },
});
