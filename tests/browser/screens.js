// Every page in four states, two sizes and two schemes: pictures into target/screenshots, and checks by axe-core.

const troubles = require('./troubles.js');
const { Broker, DESK, PHONE, Tab, play } = require('./stage.js');

const PAGES = [
  'overview', 'activity', 'clients', 'clients?name=nvr&topic=cam/1/frame', 'queues', 'queues?name=alarms',
  'logs', 'logs?name=history', 'bridges', 'bridges?name=cloud', 'devices', 'devices?name=lamp',
  'topics?view=retained&prefix=lamp/',
  'rules', 'rules?name=heat.rhai', 'store', 'cluster', 'access', 'settings', 'test',
].filter((place) => place.match(process.env.PAGES ?? '')); // `PAGES=bridges` is quicker

let broker, tab, devices, other, cloud;

async function shoot(name) {
  for (const [size, viewport] of Object.entries({ phone: PHONE, desk: DESK })) {
    await tab.page.setViewportSize(viewport);
    for (const colorScheme of ['dark', 'light']) {
      await tab.page.emulateMedia({ colorScheme, reducedMotion: 'reduce' });
      await tab.page.screenshot({ path: `target/screenshots/${name}-${size}-${colorScheme}.png`, caret: 'initial' });
      if ((size === 'phone') === (colorScheme === 'dark')) await tab.audit(`${name} ${size}`);
    }
  }
}

async function tour(state, afterEach = () => {}) {
  for (const place of PAGES) {
    const name = place.replace(/s\?name.*|\?.*/, '');
    await tab.go(state === 'empty' ? place.replace(/\?view.*/, '') : place);
    await tab.shows(/^Primer(?!.*(Loading|Reconnecting))/);
    await shoot(`${state}/${name}`);
    await afterEach(name);
  }
}

async function setOffline(isOffline) {
  await tab.page.context().setOffline(isOffline);
  await tab.page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')));
  await tab.shows(isOffline ? /Connection lost/ : /^$/, 'header [role=alert]');
}

play({
  async empty() {
    broker = await new Broker('--data data').start();
    tab = await Tab.open(`http://${broker.address}`, DESK);
    await tab.shows(/Sign in/);
    await shoot('empty/sign-in');
    await tab.page.goto(broker.link);
    await tour('empty');
  },
  async busy() {
    await broker.kill();
    [broker, other, cloud] = await troubles.plant();
    await tab.page.goto(await broker.run('dashboard'));
    devices = await troubles.suspects(broker);
    await troubles.fleet(broker, tab);
    await tab.go('activity');
    await tab.shows(/door\/hall/);
    await tour('busy');
  },
  async 'in trouble, and disconnected'() {
    await cloud.kill();
    [devices.nvr, ...devices.workers].forEach(troubles.stall);
    await broker.run('queue update alarms --max-messages 1500');
    await broker.run('pub -t plant/1/temp -m hot -q 1');
    await troubles.stuckCommand(broker);
    await troubles.cutOff(broker, other);
    await broker.says('why nvr', /slow_consumer/);
    await troubles.twins(broker);
    await tour('trouble', async (name) => {
      await setOffline(true);
      await shoot(`disconnected/${name}`);
      await setOffline(false);
    });
  },
});
