// A small factory on one gateway, and its troubles.

const { once } = require('node:events');
const net = require('node:net');
const { Broker, sleep } = require('./stage.js');

const heat = (limit) => `rule("overheat", "plant/+/temp", |msg| {
    if msg.json.celsius > ${limit} { enqueue("alarms", msg); }
    ok
});
`;

const FILES = {
  'primer.toml': '[access]\nacl_file = "acl"\n[storage]\ndaily_write_budget = "2G"\n[devices]\ntwin = true\n',
  acl: ['#', '$CONTROL/#', '$queue/#'].map((one) => `topic readwrite ${one}\n`).join('') + 'topic deny door/vault\n' +
    'user bridge/office\ntopic readwrite #\n',
  'heat.rhai': heat(80),
  'lower.rhai': heat(75),
};

async function gateway(name, more = '') {
  const probe = net.createServer().listen(0, '127.0.0.1');
  await once(probe, 'listening');
  const address = `127.0.0.2:${probe.address().port}`; // the probe keeps the port
  const cluster = `--node ${name} --cluster-bind ${address} --advertise ${address}${more}`;
  return new Broker(`-c primer.toml --data data --max-outbox 256K ${cluster}`, FILES).start();
}

async function work(broker) {
  await broker.says('queue create alarms --max-messages 20000', /alarms/);
  await broker.says('log create temperatures --bind plant/+/temp', /open/);
  await broker.says('log reset temperatures export --to earliest', /export/);
  await broker.says('rules apply heat.rhai', /is active/);
  await broker.subscriber('historian', 'plant/#');
  await broker.subscriber('panel', ['Plant/+/temp', 'door/+'], 1, { protocolVersion: 4 });
  await broker.subscriber('billing', 'meter/+/power', 1, { clean: false, protocolVersion: 4 });
  const nvr = await broker.subscriber('nvr', 'cam/#');
  // A few large frames fill the outbox while a busy machine pauses the broker, so they wait for the stall.
  const frame = () => '/9j/4AAQSkZJRgAB'.repeat(nvr.isStalled ? 1000 : 10);
  const workers = [];
  for (const at of [1, 2]) {
    workers.push(await broker.subscriber(`worker-${at}`, '$queue/alarms', 1, { properties: { receiveMaximum: 5 } }));
    await broker.publisher(`cam-${at}`, `cam/${at}/frame`, 20 * at, frame);
  }
  for (const at of [1, 2, 3, 4]) {
    await broker.publisher(`plc-${at}`, `plant/${at}/temp`, 4, (n) => `{"celsius":${70 + ((n * 7) % 15)}}`, { qos: 1 });
  }
  await broker.publisher('meter-1', 'meter/1/power', 2, (n) => `${4200 + (n % 9)}`, { qos: 1 });
  await broker.publisher('door-3', 'door/hall', 1, (n) => (n % 2 ? 'open' : 'closed'), { retain: true });
  await (await broker.client('lamp')).publishAsync('lamp/state', '{"on":true}', { qos: 1, retain: true });
  return { nvr, workers };
}

function stall(client) {
  client.isStalled = true;
  client.stream.unpipe();
  client.keepaliveManager.destroy();
  setInterval(() => client.stream.write(Buffer.from([0xc0, 0])), 20_000); // PINGREQ
}

async function twins(broker) {
  for (const turn of [0, 1, 0, 1, 0]) {
    const options = { port: broker.port, host: '127.0.0.1', localAddress: `127.0.0.${7 + turn}` };
    const connect = Buffer.from('\x10\x11\0\x04MQTT\x04\x02\0\0\0\x05plc-7', 'latin1');
    const socket = net.connect(options).on('error', () => {});
    socket.write(connect);
    await once(socket, 'data');
  }
}

/** Pushes 2 jobs a second. The worker finishes 1.4, and its window is so large that it holds the whole backlog. */
async function slowWorker(broker) {
  await broker.says('queue create labels --prefetch 1000', /labels/);
  const worker = await broker.subscriber('printer', '$queue/labels', 1);
  worker.handleMessage = (_, done) => setTimeout(done, 1e3 / 1.4);
  await broker.publisher('packer', '$queue/labels', 2, String, { qos: 1 });
}

/** Lets a device connect every 4 seconds, until the broker refuses it. */
async function restless(broker, id) {
  for (let turn = 0; turn < 200; turn += 1) {
    const client = await broker.client(id).catch(() => null);
    if (!client) return;
    await sleep(4_000);
    await client.endAsync();
  }
}

const stuckCommand = async (broker) =>
  (await broker.client('old-app')).publishAsync('lamp/set', 'ON', { qos: 1, retain: true });

async function secondSite(broker, name = 'gate-2', more = '') {
  const { join } = JSON.parse(await broker.run('cluster create --json'));
  const other = await gateway(name, ` --join ${join}${more}`);
  await broker.says('cluster ready --json', /"is_ready":true/);
  return other;
}

/** Bridges the meters and the doors to the head office, and returns the broker there. */
async function headOffice(tab) {
  const office = await new Broker('--max-packet-size 4K').start();
  const out = [
    { topic: 'meter/#', to: 'sites/7/meter/#', except: ['meter/+/debug'] },
    { topic: 'door/hall', to: 'sites/7/door/hall', lane: 'doors', priority: 7 },
  ];
  const keys = { address: `mqtt://127.0.0.1:${office.port}`, client_id: 'site-7', bytes_max: '1M', out };
  const definition = { ...keys, in: [{ topic: 'sites/7/do/#', to: 'do/#' }] };
  await tab.request('POST', 'bridges', { name: 'office', definition });
  return office;
}

/** Asks for credentials as ThingsBoard's firmware does, and returns the answer. */
async function provision(broker, claim, deviceName) {
  const client = await broker.subscriber('', '/provision/response', 0, { username: 'provision' });
  client.publish('/provision/request', JSON.stringify({ ...claim, deviceName }));
  const [, answer] = await once(client, 'message');
  await client.endAsync();
  return JSON.parse(answer);
}

/** Registers the lamp, gives the lamp a twin and a product, and lets a valve wait for approval. */
async function fleet(broker, tab) {
  const [key, secret] = ['valves', 'at-least-16-characters'];
  const dev = { ids: 'lamp', name: 'Hall lamp', mf: 'Shelly', mdl: 'Duo RGBW', sw: '1.14.0' };
  const announcement = { topic: 'homeassistant/light/lamp/config', payload: JSON.stringify({ dev }), retain: true };
  await tab.request('POST', 'publish', announcement);
  await tab.request('POST', 'devices', { ids: ['lamp'], groups: ['lights'], tags: { room: 'hall' }, secret: false });
  await tab.request('POST', 'claims', { key, secret, names: 'hall-*', count: 50, groups: ['hall'], approve: 'manual' });
  await provision(broker, { provisionDeviceKey: key, provisionDeviceSecret: secret }, 'hall-valve');
  await broker.says('device twin lamp --desired {"on":true,"level":80} --reported {"on":true,"level":35}', /version/);
}

/** Freezes a node for long enough to count as lost. */
async function cutOff(broker, other) {
  other.process.kill('SIGSTOP');
  await broker.says('cluster status', /lost/);
  await sleep(500);
  return () => other.process.kill('SIGCONT');
}

module.exports = {
  cutOff, fleet, gateway, headOffice, heat, provision, restless, secondSite, slowWorker, stall, stuckCommand, twins,
  work,
};
