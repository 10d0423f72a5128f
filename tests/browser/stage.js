// Real brokers, real clients and a real browser. `tests/tests/http/browser.rs` sets the environment.

const assert = require('node:assert/strict');
const { execFile, spawn } = require('node:child_process');
const { once } = require('node:events');
const fs = require('node:fs');
const os = require('node:os');
const path = require('node:path');
const { setTimeout: sleep } = require('node:timers/promises');
const mqtt = require('mqtt');
const { chromium } = require('playwright-core');

const PROGRAM = path.resolve(process.env.PRIMER_BIN);
const PATIENCE_MS = 45_000;
const PHONE = { width: 390, height: 844 };
const DESK = { width: 1440, height: 900 };
const cleanups = [];

async function until(what, check) {
  for (const end = Date.now() + PATIENCE_MS; Date.now() < end; await sleep(100)) {
    const found = await check();
    if (found) return found;
  }
  assert.fail(`not in time: ${what()}`);
}

class Broker {
  dir = fs.mkdtempSync(path.join(os.tmpdir(), 'primer-'));
  port = 0;
  address = '127.0.0.1:0';

  constructor(args, files = {}) {
    this.args = args.split(' ');
    Object.entries(files).forEach(([name, text]) => fs.writeFileSync(path.join(this.dir, name), text));
    cleanups.push(() => (this.process.kill('SIGKILL'), fs.rmSync(this.dir, { recursive: true, maxRetries: 5 })));
  }

  /** A second start uses the same ports. */
  async start() {
    const args = ['serve', '--bind', '127.0.0.1', '-p', this.port, '--http-bind', this.address, ...this.args];
    let log = '';
    this.process = spawn(PROGRAM, args, { cwd: this.dir, env: {} });
    this.process.stderr.on('data', (text) => (log += text));
    [, this.address] = await until(() => log, () => log.match(/dashboard started.*?http:\/\/([\d.]+:\d+).*\n/));
    this.port = log.match(/listening for MQTT connections \S+ address=127.0.0.1:(\d+)/)[1];
    // A closed site does not log a sign-in link.
    const link = /http:\/\/\S+\/login\S+/;
    this.link = (log.match(link) ?? (await this.run('dashboard')).match(link))?.[0];
    return this;
  }

  async kill() {
    this.process.kill('SIGKILL');
    await once(this.process, 'exit');
  }

  /** Runs a command of `primer`, and returns all output. */
  run(words) {
    const socket = path.join(this.dir, 'primer.sock');
    const target = fs.existsSync(socket) ? ['--unix', socket] : ['-p', this.port];
    const args = [...words.split(' '), ...target];
    const options = { cwd: this.dir, env: {}, timeout: PATIENCE_MS };
    return new Promise((resolve) => execFile(PROGRAM, args, options, (_, out, error) => resolve(out + error)));
  }

  async says(words, pattern) {
    let said;
    await until(() => `${pattern} in ${said}`, async () => pattern.test((said = await this.run(words))));
  }

  async client(clientId, options = {}) {
    const all = { clientId, protocolVersion: 5, reconnectPeriod: 0, ...options };
    const client = await mqtt.connectAsync(`mqtt://127.0.0.1:${this.port}`, all);
    cleanups.push(() => client.end(true));
    return client.on('error', () => {});
  }

  async subscriber(id, filter, qos = 0, options = {}) {
    const client = await this.client(id, options);
    await client.subscribeAsync(filter, { qos });
    return client;
  }

  /** Publishes until the returned function is called. */
  async publisher(id, topic, perSecond, payload, options = {}) {
    const client = await this.client(id);
    const burst = Math.ceil(perSecond / 20);
    let number = 0;
    const send = () => client.connected && client.publish(topic, payload(number++), options, () => {});
    const timer = setInterval(() => Array.from({ length: burst }, send), (1e3 * burst) / perSecond);
    cleanups.push(() => clearInterval(timer));
    return () => clearInterval(timer);
  }
}

/** Runs `primer demo`, and returns its two nodes and its cloud broker. */
async function demo() {
  const child = spawn(PROGRAM, ['demo', '--manual'], { env: {}, stdio: ['ignore', 'pipe', 'inherit'] });
  cleanups.push(() => child.kill());
  let said = '';
  child.stdout.on('data', (text) => (said += text));
  await until(() => said, () => said.includes('Dashboard'));
  return [...said.matchAll(/port (\d+), pid (\d+), files in (.*)/g)].map(([, port, pid, dir]) => {
    const address = fs.readFileSync(`${dir}/primer.toml`, 'utf8').match(/\[http\]\nbind = "(.*)"/)[1];
    const kill = (signal = 'SIGKILL') => process.kill(Number(pid), signal);
    return Object.assign(Object.create(Broker.prototype), { port, dir, address, kill });
  });
}

class Tab {
  static faults = [];
  static browser;

  /** Opens a link in a new profile, or beside another tab. */
  static async open(link, viewport, beside) {
    Tab.browser ??= await chromium.launch({ executablePath: process.env.CHROMIUM, args: ['--disable-gpu'] });
    const page = await (beside?.page.context() ?? (await Tab.browser.newContext({ viewport }))).newPage();
    const tab = Object.assign(new Tab(), { page });
    page.setDefaultTimeout(PATIENCE_MS);
    page.on('pageerror', (error) => Tab.faults.push(error.stack));
    page.on('console', (line) => /Security Policy/.test(line.text()) && Tab.faults.push(line.text()));
    page.on('dialog', (dialog) => ((tab.question = dialog.message()), dialog.accept()));
    await page.goto(link);
    return tab;
  }

  async go(place) {
    await this.page.evaluate((hash) => (location.assign(hash), scrollTo(0, 0), new Promise(setTimeout)), `#/${place}`);
  }

  /** Waits until the visible text matches. */
  async shows(pattern, selector = 'body') {
    let text;
    const read = async () => (await this.page.locator(selector).allInnerTexts()).join(' ').replace(/\s+/g, ' ');
    await until(() => `${pattern} in ${text} ${Tab.faults}`, async () => pattern.test((text = await read())));
  }

  press(name, role = 'button') {
    return this.page.getByRole(role, { name, exact: true }).first().click();
  }

  async submit(fields) {
    for (const [label, text] of Object.entries(fields)) await this.page.getByLabel(label, { exact: true }).fill(text);
    await this.page.keyboard.press('Enter');
  }

  /** Fills fields of the open dialog, or of one of its groups. */
  async fill(fields, group) {
    const part = group ? this.page.getByRole('group', { name: group, exact: true }) : this.page.getByRole('dialog');
    for (const [name, text] of Object.entries(fields)) await part.getByLabel(name).first().fill(text);
  }

  /** Sends a request to the REST API, as the user of this tab. */
  async request(method, path, data) {
    const { origin } = new URL(this.page.url());
    const reply = await this.page.request.fetch(`${origin}/api/v5/${path}`, { method, data, headers: { origin } });
    assert.ok(reply.ok(), await reply.text());
    return reply.status() === 204 ? null : reply.json();
  }

  /** Saves a picture for the documents. `PICTURES=docs/images` replaces those in the repository. */
  picture(name, height) {
    const clip = { x: 0, y: 0, ...this.page.viewportSize(), height };
    return this.page.screenshot({ path: `${process.env.PICTURES ?? 'target/screenshots'}/${name}.png`, clip });
  }

  /** Notes faults of accessibility and of the layout. */
  async audit(name) {
    if (!(await this.page.evaluate('window.axe?.version'))) await this.page.evaluate(require('axe-core').source);
    const found = await this.page.evaluate(async () => [
      ...(await axe.run({ resultTypes: ['violations'] })).violations.map((one) => `${one.id} ${one.nodes[0].html}`),
      ...(document.documentElement.scrollWidth > innerWidth ? ['wider than the screen'] : []),
      ...(document.body.innerText.match(/NaN|undefined|Infinity|\[object/) ?? []),
    ]);
    Tab.faults.push(...found.map((fault) => `${name}: ${fault}`));
  }
}

/** Runs the scenes in order, and leaves nothing running. */
async function play(scenes) {
  process.on('exit', () => cleanups.reverse().forEach((cleanup) => cleanup()));
  for (const [name, scene] of Object.entries(scenes)) {
    console.log(`${Math.round(process.uptime())} s: ${name}`);
    await scene();
  }
  await Tab.browser.close();
  assert.equal(Tab.faults.join('\n'), '');
  process.exit();
}

module.exports = { Broker, DESK, PHONE, Tab, demo, play, sleep, until };
