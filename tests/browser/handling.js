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
    await tab.shows(/That link was used before/);
    await tab.submit({ User: 'alice', Password: 'wrong' });
    await tab.shows(/wrong name or password/);
    await tab.submit({ Password: 'secret' });
    await tab.shows(/All is well/);
  },
  async 'a new user gets rights, and the page says what decides'() {
    await tab.go('access');
    await tab.page.getByLabel('Rights of a new user').selectOption('sensor');
    await tab.submit({ 'User name': 'boiler', Password: 'secret' });
    await tab.shows(/devices\/boiler/);
    await tab.submit({ 'User or device': 'boiler', 'Topic to try': 'door/open' });
    await tab.shows(/write door\/open allowed: the rules are off/);
    await tab.audit('rights');
  },
  async 'a log is created, read and replayed'() {
    await tab.go('logs');
    await tab.press('New log', 'link');
    await tab.fill({ Name: 'plant/all', 'Topic filters': 'plant/#\nhall/#', 'Maximum age': 'soon' });
    await tab.press('Create');
    await tab.shows(/✕ max_age: soon is not a time/);
    await tab.audit('new log');
    await tab.submit({ 'Maximum age': '1h30m', 'Maximum size': '64M' });
    await tab.shows(/^plant\/all.* of 64 MiB.* of 90m/, 'main');
    assert.deepEqual((await tab.request('GET', 'logs/plant%2Fall')).definition.bind, ['plant/#', 'hall/#']);
    await broker.says('log append plant/all first second', /1/);
    await broker.says('log group reset plant/all export --to latest', /export/);
    await tab.go('logs?name=plant/all');
    await tab.shows(/export.*second.*first/);
    await tab.submit({ From: '1h' });
    await tab.shows(/first.*second/);
    await broker.says('log append plant/all old new --topic plant/7', /3/);
    await tab.submit({ From: 'last', 'Topic filter': 'plant/+' });
    await tab.shows(/Record Action 3 \S+ new plant\/7 Show Definition/);
    await tab.go('');
  },
  async 'the test client is a client, and no local program'() {
    await tab.page.keyboard.type('gm');
    await tab.submit({ User: 'alice', Password: 'wrong' });
    await tab.shows(/wrong user name or password/);
    await tab.submit({ Password: 'secret' });
    await tab.shows(/Subscribe/);
    for (const select of await tab.page.getByLabel('QoS').all()) await select.selectOption('2');
    await tab.submit({ Filter: 'demo/#' });
    await tab.shows(/Leave demo/);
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
    await tab.press('Trace 10 min');
    await tab.shows(/from PUBLISH evil\/<b>/);
    assert.equal(tab.question, undefined);
    await tab.press('Disconnect');
    await tab.shows(/is not connected.*administrative action/);
  },
  async 'a pause goes back in time'() {
    await tab.go('activity');
    await tab.page.keyboard.press('p');
    await tab.press('Show');
    await tab.shows(/evil.*alert\(2\)/, 'dialog');
    await tab.press('Close');
    await tab.page.getByRole('slider').fill('0');
    await tab.shows(/None in the last minute/);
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
    await tab.shows(/No queue yet/);
    await tab.page.keyboard.press('Enter');
    await tab.shows(/^jobs\/a on the disk/, 'main');
    await tab.page.unrouteAll({ behavior: 'wait' });
  },
  async 'the buttons of alarms send a dead letter back, resume a queue, and raise its limit'() {
    const customHandleAcks = (_topic, _payload, _packet, answer) => answer(0x99);
    const worker = await broker.subscriber('worker', '$queue/jobs/a', 1, { customHandleAcks });
    await broker.run('pub -q 1 -t $queue/jobs/a -m {"id":12345678901234567890}');
    await tab.press('1 dead letter', 'link');
    await worker.endAsync();
    await tab.shows(/rejected after 1 delivery/);
    await tab.press('Show');
    await tab.shows(/"id": 12345678901234567890/, 'dialog');
    await tab.press('Hex');
    await tab.shows(/7b 22 69 64/);
    await tab.audit('message');
    await tab.press('Close');
    await tab.go('overview');
    await tab.press('Send back');
    await tab.shows(/^(?!.*dead letters)/, '.findings');
    await tab.request('PUT', 'queues/jobs%2Fa', { max_messages: 1, groups: { billing: { prefetch: 3 } } });
    await tab.request('POST', 'queues/jobs%2Fa/pause');
    await tab.press('Resume deliveries');
    await tab.shows(/is full: it has no consumer/);
    await tab.press('Raise the limit', 'link');
    await tab.submit({ 'Maximum messages': '77' });
    await tab.shows(/Messages 1 of 77/);
    assert.deepEqual((await tab.request('GET', 'queues/jobs%2Fa')).definition.groups, { billing: { prefetch: 3 } });
    await tab.press('Purge');
    assert.equal(tab.question, 'Purge 1 message of jobs/a?');
    await tab.go('overview');
    await tab.shows(/POST \/queues\/jobs\/a\/purge.* changed by alice/);
  },
  async 'a new rule is tried on the messages that the page has seen'() {
    await tab.go('rules?name=new.rhai');
    await tab.page.getByLabel('Script').fill('rule("copy", "evil/#", |msg| { enqueue("copies", msg); ok });');
    await tab.press('Dry run');
    await tab.shows(/more go to \$queue\/copies/);
  },
  async 'keys and bans are made'() {
    await tab.go('settings');
    await tab.submit({ Name: 'grafana' });
    await tab.shows(/Shown only now: grafana:\w{40}/);
    await tab.submit({ Who: 'pest' });
    await tab.shows(/pest clientid · by alice/);
    await assert.rejects(broker.client('pest'), /Banned/);
  },
  async 'a viewer sees no payload and no button'() {
    await broker.publisher('sensor', 'secret', 5, () => 'hidden', { retain: true });
    const viewer = await Tab.open(`http://${broker.address}/#/activity`, DESK);
    await viewer.submit({ User: 'vera', Password: 'secret' });
    await viewer.shows(/sensor secret 6 B/);
    await broker.run('pub -i rare -t once/a -m x');
    await viewer.shows(/rare \d+ s ago once\/a/, '.lanes');
    await viewer.go('topics?topic=secret');
    await viewer.shows(/^(?!.*hidden).*secret 6 B.*Operators see payloads/);
    await viewer.press('Retained');
    await viewer.shows(/^(?!.*(hidden|Delete)).*by sensor/);
  },
  async 'two tabs outlive a frozen broker and kill -9'() {
    const second = await Tab.open(`http://${broker.address}/#/queues`, DESK, tab);
    await second.shows(/jobs\/a/);
    broker.process.kill('SIGSTOP');
    await second.shows(/No connection: as of \d\d:.*jobs\/a/);
    broker.process.kill('SIGCONT');
    await second.shows(/^$/, '.stale');
    await broker.kill();
    await tab.shows(/Settings/, '.stale');
    await broker.start();
    await second.submit({ User: 'alice', Password: 'secret' });
    await second.shows(/Queues.*jobs\/a/, 'main');
    await tab.page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')));
    await tab.shows(/pest.*grafana/, 'main:not(.stale)');
  },
});
