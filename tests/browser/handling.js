// Signing in, changes, keys, hostile names, and a restart under two open tabs.

const assert = require('node:assert/strict');
const { Broker, DESK, Tab, play } = require('./stage.js');

const CONFIG = `[access]
users = ["alice:secret", "vera:secret"]
allow_anonymous = true
[http]
administrators = ["alice"]
viewers = ["vera"]
[listeners.unix.operators]
bind = "primer.sock"
operators = true
`;
const HOSTILE = `<img src=x onerror=alert(1)>'/?%&é${'x'.repeat(100)}`;

let broker, tab;

play({
  async 'a user signs in'() {
    broker = await new Broker('-c primer.toml --data data', { 'primer.toml': CONFIG }).start();
    await fetch(broker.link);
    tab = await Tab.open(broker.link, DESK);
    await tab.shows(/link has expired or has already been used/);
    await tab.submit({ Username: 'alice', Password: 'wrong' });
    await tab.shows(/invalid user name or password.* Hint: to sign in/, '[role=alert]');
    await tab.submit({ Password: 'secret' });
    await tab.shows(/No active alarms/);
  },
  async 'a new user gets rights, and the page says what decides'() {
    await tab.go('access');
    await tab.page.getByLabel('Permission set (new users)').selectOption('sensor');
    await tab.submit({ Username: 'boiler', Password: 'secret' });
    await tab.shows(/boiler sensor boiler Rules Delete/, '.users');
    await tab.submit({ 'User or device': 'boiler', 'Topic to check': 'door/open' });
    await tab.shows(/write door\/open allowed: ACL rules are disabled/);
    await tab.audit('rights');
  },
  async 'many users fit on one screen, and their rules are shown on demand'() {
    for (let at = 10; at < 30; at += 1) {
      await tab.request('POST', 'access/users', { name: `plug-${at}`, password: 'secret', permissions: 'tasmota' });
    }
    await tab.shows(/^(?!.*cmnd\/).*plug-29 tasmota plug-29 Rules/, 'main');
    assert.ok((await tab.page.evaluate(() => document.documentElement.scrollHeight)) < 2_000);
    await tab.page.getByLabel('Filter by user or permission set').fill('plug-17');
    await tab.shows(/^plug-17 tasmota plug-17 Rules Delete$/, '.users tbody');
    await tab.press('Rules');
    await tab.shows(/^(?!.*plug-18).*readwrite cmnd\/plug-17\/#/, 'dialog');
    await tab.audit('rules of a user');
    await tab.press('Close');
    await tab.page.getByText('All rules').click();
    await tab.shows(/devices\/boiler/, 'details');
  },
  async 'a log is created, read and replayed'() {
    await tab.go('logs');
    await tab.press('New log', 'link');
    await tab.fill({ Name: 'plant/all', 'Topic filters': 'plant/#\nhall/#', 'Max age': 'soon' });
    await tab.press('Create');
    await tab.shows(/✕ max_age: invalid duration "soon"/);
    await tab.audit('new log');
    await tab.submit({ 'Max age': '1h30m', 'Max size': '64M' });
    await tab.shows(/^plant\/all.* of 64 MiB.* retention 90m/, 'main');
    assert.deepEqual((await tab.request('GET', 'logs/plant%2Fall')).definition.bind, ['plant/#', 'hall/#']);
    await broker.says('log append plant/all first second', /1/);
    await broker.says('log group reset plant/all export --to latest', /export/);
    await tab.go('logs?name=plant/all');
    await tab.shows(/export.*second.*first/);
    await tab.submit({ From: '1h' });
    await tab.shows(/first.*second/);
    await broker.says('log append plant/all old new --topic plant/7', /3/);
    await tab.submit({ From: 'last', 'Topic filter': 'plant/+' });
    await tab.shows(/Record Action 3 \S+ new plant\/7 View Definition/);
    await tab.go('');
  },
  async 'the test client is a client, and no local program'() {
    await tab.page.keyboard.type('gm');
    await tab.submit({ Username: 'alice', Password: 'wrong' });
    await tab.shows(/bad username or password/);
    await tab.submit({ Password: 'secret' });
    await tab.shows(/Subscriptions Topic filter/);
    for (const select of await tab.page.getByLabel('QoS').all()) await select.selectOption('2');
    await tab.submit({ 'Topic filter': 'demo/#' });
    await tab.shows(/Unsubscribe demo/);
    await tab.submit({ Topic: 'demo/é', Payload: 'grüß '.repeat(20_000) });
    await tab.shows(/accepted.*demo\/é grüß.* 2$/);
    await tab.submit({ Topic: '$CONTROL/http/v1', Payload: '{}' });
    await tab.shows(/✕ not authorized/);
    await tab.audit('test client');
  },
  async 'a hostile name is found, traced and disconnected'() {
    await broker.publisher(HOSTILE, 'evil/<b>', 5, () => '<script>alert(2)</script>');
    await tab.go('activity');
    await tab.shows(/<script>alert/);
    await tab.page.keyboard.press('/');
    await tab.page.keyboard.type('OnError');
    await tab.shows(/client/, 'dialog td');
    await tab.audit('finder');
    await tab.page.keyboard.press('Enter');
    await tab.press('Start trace (10 min)');
    await tab.shows(/from PUBLISH evil\/<b>/);
    assert.equal(tab.question, undefined);
    await tab.press('Disconnect');
    await tab.shows(/not connected.*administrative action/);
  },
  async 'a pause goes back in time'() {
    await tab.go('activity');
    await tab.page.keyboard.press('p');
    await tab.press('View');
    await tab.shows(/evil.*alert\(2\)/, 'dialog');
    await tab.press('Close');
    await tab.page.getByRole('slider').fill('0');
    await tab.shows(/No messages in the last minute/);
    await tab.press('Pause');
  },
  async 'a form keeps its text when the list above arrives'() {
    let release;
    const typed = new Promise((resolve) => (release = resolve));
    await tab.page.route(/\/overview/, (route) => typed.then(() => route.continue()));
    await tab.go('queues');
    await tab.press('New queue', 'link');
    await tab.fill({ Name: 'jobs/a' });
    release();
    await tab.shows(/No queues yet/);
    await tab.page.keyboard.press('Enter');
    await tab.shows(/^jobs\/a durable/, 'main');
    await tab.page.unrouteAll({ behavior: 'wait' });
  },
  async 'the buttons of alarms send a dead letter back, resume a queue, and raise its limit'() {
    const customHandleAcks = (_topic, _payload, _packet, answer) => answer(0x99);
    const worker = await broker.subscriber('worker', '$queue/jobs/a', 1, { customHandleAcks });
    await broker.run('pub -q 1 -t $queue/jobs/a -m {"id":12345678901234567890}');
    await tab.press('1 dead letter', 'link');
    await worker.endAsync();
    await tab.shows(/rejected after 1 delivery/);
    await tab.press('View');
    await tab.shows(/"id": 12345678901234567890/, 'dialog');
    await tab.press('Hex');
    await tab.shows(/7b 22 69 64/);
    await tab.audit('message');
    await tab.press('Close');
    await tab.go('overview');
    await tab.press('Requeue');
    await tab.shows(/^(?!.*dead letters)/, '.findings');
    await tab.request('PUT', 'queues/jobs%2Fa', { max_messages: 1, groups: { billing: { prefetch: 3 } } });
    await tab.request('POST', 'queues/jobs%2Fa/pause');
    await tab.press('Resume delivery');
    await tab.shows(/is full: no consumers are connected/);
    await tab.press('Increase limit', 'link');
    await tab.submit({ 'Max messages': '77' });
    await tab.shows(/Messages 1 of 77/);
    assert.deepEqual((await tab.request('GET', 'queues/jobs%2Fa')).definition.groups, { billing: { prefetch: 3 } });
    await tab.press('Purge');
    assert.equal(tab.question, 'Purge 1 message from jobs/a?');
    await tab.go('overview');
    await tab.shows(/POST \/queues\/jobs\/a\/purge.* changed by alice/);
  },
  async 'a new rule is tried on the messages that the page has seen'() {
    await tab.go('rules?name=new.rhai');
    await tab.page.getByLabel('Script').fill('rule("copy", "evil/#", |msg| { enqueue("copies", msg); ok });');
    await tab.press('Dry run');
    await tab.shows(/Output to \$queue\/copies: \d+ more/);
  },
  async 'a rule that always fails is marked as failing, and its alarm links to it'() {
    const text = 'rule("broken", "fails/#", |msg| { throw "oops"; });';
    await tab.request('PUT', 'scripts/broken.rhai', { text });
    const stop = await broker.publisher('victim', 'fails/1', 5, String);
    await tab.go('activity');
    await tab.shows(/broken ✕ failing/, 'tr.fault');
    await tab.go('overview');
    await tab.press('View rule', 'link');
    await tab.shows(/^Rules.*Showing rule broken only.* ✕ failing /, 'main');
    await tab.audit('failing rule');
    stop();
    await tab.request('DELETE', 'scripts/broken.rhai');
  },
  async 'keys and bans are made'() {
    await tab.go('settings');
    await tab.submit({ Name: 'grafana' });
    await tab.shows(/not be shown again: grafana:\w{40}/);
    await tab.submit({ Value: 'pest' });
    await tab.shows(/pest clientid · by alice/);
    await assert.rejects(broker.client('pest'), /Banned/);
  },
  async 'a viewer sees no payload and no button'() {
    await broker.publisher('sensor', 'secret', 5, () => 'hidden', { retain: true });
    const viewer = await Tab.open(`http://${broker.address}/#/activity`, DESK);
    await viewer.submit({ Username: 'vera', Password: 'secret' });
    await viewer.shows(/sensor secret 6 B/);
    await broker.run('pub -i rare -t once/a -m x');
    await viewer.shows(/rare \d+ s ago once\/a/, '.lanes');
    await viewer.go('topics?topic=secret');
    await viewer.shows(/^(?!.*hidden).*secret 6 B.*Viewing payloads requires the operator role/);
    await viewer.press('Retained');
    await viewer.shows(/^(?!.*(hidden|Delete)).*by sensor/);
  },
  async 'two tabs outlive a frozen broker and kill -9'() {
    const second = await Tab.open(`http://${broker.address}/#/queues`, DESK, tab);
    await second.shows(/jobs\/a/);
    broker.process.kill('SIGSTOP');
    await second.shows(/Connection lost. Showing data from \d\d:.*jobs\/a/);
    broker.process.kill('SIGCONT');
    await second.shows(/^$/, '.stale');
    await broker.kill();
    await tab.shows(/Settings/, '.stale');
    await broker.start();
    await second.submit({ Username: 'alice', Password: 'secret' });
    await second.shows(/Queues.*jobs\/a/, 'main');
    await tab.page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')));
    await tab.shows(/pest.*grafana/, 'main:not(.stale)');
  },
});
