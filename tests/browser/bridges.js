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
    await tab.shows(/All is well/);
    await tab.page.keyboard.type('gb');
    await tab.press('New bridge', 'link');
    await tab.fill({ Name: 'office', Address: 'odd://host', User: 'site', Password: 'secret' });
    for (const [at, topic] of ['meter/#', 'door/#'].entries()) {
      await tab.press('Add topics to send');
      await tab.fill({ 'Topic filter': topic }, `Topics to send ${at + 1}`);
    }
    await tab.press('Add topics to receive');
    await tab.fill({ 'Topic filter': 'sites/7/do/#', Becomes: 'do/#' }, 'Topics to receive 1');
    await tab.press('Create');
    await tab.shows(/✕ address: /);
    await tab.audit('new bridge');
    await tab.fill({ Address: `mqtt://127.0.0.1:${office.port}` });
    await tab.press('Create');
    await tab.shows(/^office connected for.*out meter\/#.*out door\/#.*in sites\/7\/do\/# do\/#/, 'main');
    await tab.press('Test');
    await tab.shows(/✓ the name is known.*✓ the bridge is connected/);
    await tab.audit('trial');
  },
  async 'an edit keeps the password, and the keys that the form does not show'() {
    const doors = { topic: 'door/#', lane: 'doors', priority: 7 };
    await change({ ack_timeout: '20s', out: [{ topic: 'meter/#' }, doors] });
    await tab.shows(/bridge\/office\/doors/);
    await tab.press('Edit', 'link');
    await tab.fill({ Becomes: 'sites/7/door/#' }, 'Topics to send 2');
    await tab.submit({ 'Client identifier': 'site-7' });
    await tab.shows(/connected for.*as site-7/); // the remote has checked the password again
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
    await tab.shows(/bridge office.*▲ no connection/, 'tr.warning');
    await tab.go('overview');
    await tab.shows(/▲ the bridge office has had no connection/);
    await tab.press('bridge →', 'link');
    await tab.shows(/no connection for.*refused.*Backlog [\d,]{3,}.*Oldest \d+ s Outlook full in \d+ min/);
    await tab.picture('bridge', 660);
    await tab.press('Test');
    await tab.shows(/✕ .*refused/, 'li.fault');
    await tab.audit('outage');
    await broker.says('bridge ls', /office/);
  },
  async 'the backlog drains, and a pause holds it'() {
    stop();
    await change({ rate: 20 });
    await office.start();
    await tab.press('Retry now');
    await tab.shows(/connected for.*Outlook empty in \d+/);
    await tab.press('Pause bridge');
    await tab.shows(/^office paused/, 'main');
    await change({ rate: null });
    await tab.press('Resume bridge');
    await tab.shows(/Backlog 0 .*Outlook caught up/);
  },
  async 'retained messages and dead letters go again'() {
    await broker.run('pub -q 1 -r -t meter/1/unit -m W');
    await tab.press('Sync retained');
    await tab.shows(/1 retained message went into the outbox/);
    await broker.run(`pub -q 1 -t meter/1/photo -m ${'x'.repeat(5000)}`); // more than the remote takes
    await tab.press('Retry dead letters');
    await tab.shows(/1 dead letter went back/);
  },
  async 'a viewer has no button, and an administrator deletes the bridge'() {
    const [link] = (await broker.run('dashboard --role viewer')).match(/http:\S+/);
    const viewer = await Tab.open(link, PHONE);
    await viewer.go('overview');
    await viewer.shows(/dead letters in.*queue →/, '.findings');
    assert.equal(await viewer.page.locator('.findings :is(button, .button)').count(), 0);
    await viewer.go('bridges?name=office');
    await viewer.shows(/Backlog.*out meter\/#/);
    assert.equal(await viewer.page.locator('main :is(button, .button):not(.switches *)').count(), 0);
    await tab.press('Delete');
    await tab.shows(/A bridge forwards/);
    await viewer.shows(/there is no bridge/);
  },
});
