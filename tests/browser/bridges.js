// A bridge from its creation over an outage to the end of the drain, on a phone.

const assert = require('node:assert/strict');
const { Broker, PHONE, Tab, play } = require('./stage.js');

const USERS = '[access]\nusers = ["site:secret"]\n';

let broker, office, tab, stop;

const change = (keys) => tab.request('PUT', 'bridges/office', keys);

play({
  async 'a bridge is created and tested'() {
    broker = await new Broker('--data data').start();
    office = await new Broker('-c primer.toml --set mqtt.max_packet_size=4K', { 'primer.toml': USERS }).start();
    tab = await Tab.open(broker.link, PHONE);
    await tab.shows(/No active alarms/);
    await tab.page.keyboard.type('gb');
    await tab.press('New bridge', 'link');
    await tab.fill({ Name: 'office', Address: 'odd://host', Username: 'site', Password: 'secret' });
    for (const [at, topic] of ['meter/#', 'door/#'].entries()) {
      await tab.press('Add outgoing topic');
      await tab.fill({ 'Topic filter': topic }, `Outgoing topic ${at + 1}`);
    }
    await tab.press('Add incoming topic');
    await tab.fill({ 'Topic filter': 'sites/7/do/#', 'Target topic': 'do/#' }, 'Incoming topic 1');
    await tab.press('Create');
    await tab.shows(/✕ address: /);
    await tab.audit('new bridge');
    await tab.fill({ Address: `mqtt://127.0.0.1:${office.port}` });
    await tab.press('Create');
    await tab.shows(/^office connected for.*out meter\/#.*out door\/#.*in sites\/7\/do\/# do\/#/, 'main');
    await tab.press('Test connection');
    await tab.shows(/✓ TCP connection established.*✓ bridge is already connected/);
    await tab.audit('trial');
  },
  async 'an edit keeps the password, and the keys that the form does not show'() {
    const doors = { topic: 'door/#', lane: 'doors', priority: 7 };
    await change({ ack_timeout: '20s', out: [{ topic: 'meter/#' }, doors] });
    await tab.shows(/bridge\/office\/doors/);
    await tab.press('Edit', 'link');
    await tab.fill({ 'Target topic': 'sites/7/door/#' }, 'Outgoing topic 2');
    await tab.submit({ 'Client ID': 'site-7' });
    await tab.shows(/ connected for.*client ID site-7/); // the remote has checked the password again
    const { definition } = await tab.request('GET', 'bridges/office');
    assert.deepEqual(definition.out, [{ topic: 'meter/#' }, { ...doors, to: 'sites/7/door/#' }]);
    assert.equal(definition.ack_timeout, '20s');
    await change({ out: [{ topic: 'meter/#' }] });
  },
  async 'an outage shows its cause, and the time until the outbox is full'() {
    await change({ max_bytes: '40M', client_id: 'gate-1' });
    await office.kill();
    stop = await broker.publisher('meter-1', 'meter/1/power', 200, String, { qos: 1 });
    await tab.go('activity');
    await tab.shows(/bridge office.*▲ disconnected/, 'tr.warning');
    await tab.go('overview');
    await tab.shows(/▲ bridge "office" has been disconnected/);
    await tab.press('View bridge', 'link');
    await tab.shows(/disconnected for.*refused.*Backlog [\d,]{3,}.*Oldest \d+ s Forecast full in \d+ min/);
    await tab.picture('bridge', 660);
    await tab.press('Test connection');
    await tab.shows(/✕ .*refused/, 'li.fault');
    await tab.audit('outage');
    await broker.says('bridge ls', /office/);
  },
  async 'the backlog drains, and a pause holds it'() {
    stop();
    await change({ rate: 20 });
    await office.start();
    await tab.press('Retry now');
    await tab.shows(/ connected for.*Forecast empty in \d+/);
    await tab.press('Pause bridge');
    await tab.shows(/^office paused/, 'main');
    await change({ rate: null });
    await tab.press('Resume bridge');
    await tab.shows(/Backlog 0 .*Forecast caught up/);
  },
  async 'retained messages and dead letters go again'() {
    await broker.run('pub -q 1 -r -t meter/1/unit -m W');
    await tab.press('Sync retained');
    await tab.shows(/1 retained message queued/);
    await broker.run(`pub -q 1 -t meter/1/photo -m ${'x'.repeat(5000)}`); // more than the remote takes
    await tab.press('Retry dead letters');
    await tab.shows(/1 dead letter requeued/);
  },
  async 'a viewer has no button, and an administrator deletes the bridge'() {
    const [link] = (await broker.run('dashboard --role viewer')).match(/http:\S+/);
    const viewer = await Tab.open(link, PHONE);
    await viewer.go('overview');
    await viewer.shows(/contains \d+ dead letter.*View queue/, '.findings');
    assert.equal(await viewer.page.locator('.findings :is(button, .button)').count(), 0);
    await viewer.go('bridges?name=office');
    await viewer.shows(/Backlog.*out meter\/#/);
    assert.equal(await viewer.page.locator('main :is(button, .button):not(.switches *)').count(), 0);
    await tab.press('Delete');
    await tab.shows(/No bridges yet/);
    await viewer.shows(/bridge "office" not found/);
  },
});
