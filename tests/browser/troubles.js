// Troubles for the plant of `primer demo`, and the clients that have them.

const { once } = require('node:events');
const fs = require('node:fs');
const net = require('node:net');
const { Broker, demo, sleep } = require('./stage.js');

/** Returns the rule of the demo with another limit. */
const heat = (limit) => fs.readFileSync('operate/demo/src/heat.rhai', 'utf8').replace('> 80', `> ${limit}`);

const FILES = {
  acl: ['#', '$CONTROL/#', '$queue/#'].map((one) => `topic readwrite ${one}\n`).join('') + 'topic deny door/vault\n' +
    'topic read $log/#\n',
  'lower.rhai': heat(75),
};
const ACCESS = '[access]\nacl_file = "acl"\nrestrict_bridges = false\n';
const BUDGET = '[storage]\ndaily_write_budget = "2G"\n';

/** Starts the demo, and gives its nodes limits that a client can run into. */
async function plant() {
  const [first, second, cloud] = await demo();
  for (const node of [first, second]) {
    const usual = fs.readFileSync(`${node.dir}/primer.toml`, 'utf8');
    const strict = `${usual.replace('[storage]\n', BUDGET)}${ACCESS}[sessions]\nmax_outbox = "256K"\n`;
    for (const [name, text] of Object.entries({ ...FILES, 'primer.toml': strict })) {
      fs.writeFileSync(`${node.dir}/${name}`, text);
    }
    await node.says('reload', /daily_write_budget/);
  }
  return [first, second, cloud];
}

/** Connects the clients that later get into trouble. */
async function suspects(broker) {
  await broker.subscriber('panel', ['Plant/+/temp', 'door/+'], 1, { protocolVersion: 4 });
  const nvr = await broker.subscriber('nvr', 'cam/#');
  // A few large frames fill the outbox while a busy machine pauses the broker, so they wait for the stall.
  const frame = () => '/9j/4AAQSkZJRgAB'.repeat(nvr.isStalled ? 1000 : 10);
  const workers = [];
  const properties = { receiveMaximum: 2 };
  for (const at of [1, 2]) {
    workers.push(await broker.subscriber(`pager-${at}`, '$share/pager/$queue/alarms', 1, { properties }));
    await broker.publisher(`cam-${at}`, `cam/${at}/frame`, 20 * at, frame);
  }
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

/** Adds a third node, which has no clients. */
async function office(broker) {
  const { join } = JSON.parse(await broker.run('cluster invite --json'));
  const probe = net.createServer().listen(0, '127.0.0.1');
  await once(probe, 'listening');
  const address = `127.0.0.2:${probe.address().port}`; // the probe keeps the port
  const cluster = `--node office --set cluster.zone=town --cluster-bind ${address} --set cluster.advertise=${address} --join ${join}`;
  const files = { ...FILES, 'primer.toml': ACCESS + BUDGET };
  const node = await new Broker(`--data data --rules ${broker.dir}/../rules ${cluster}`, files).start();
  await broker.says('cluster ready --json', /"is_ready":true/);
  return node;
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
  other.kill('SIGSTOP');
  await broker.says('cluster status', /lost/);
  await sleep(500);
  return () => other.kill('SIGCONT');
}

module.exports = {
  cutOff, fleet, heat, office, plant, provision, restless, slowWorker, stall, stuckCommand, suspects,
  twins,
};
