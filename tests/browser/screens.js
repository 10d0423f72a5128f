// Every page in four states, two sizes and two schemes: pictures into target/screenshots, and checks by axe-core.

const plant = require('./plant.js');
const { DESK, PHONE, Tab, play } = require('./stage.js');

const PAGES = [
  'overview', 'activity', 'clients', 'clients?name=nvr&topic=cam/1/frame', 'queues', 'queues?name=alarms',
  'logs', 'logs?name=temperatures', 'bridges', 'bridges?name=office', 'devices', 'devices?name=lamp',
  'topics?view=retained&prefix=lamp/',
  'rules', 'rules?name=heat.rhai', 'store', 'cluster', 'alarms', 'access', 'settings', 'test',
].filter((place) => place.match(process.env.PAGES ?? '')); // `PAGES=bridges` is quicker

let broker, tab, devices, other, office;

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
    await tab.shows(/^Primer(?!.*(Loading|Counting|trying again))/);
    await shoot(`${state}/${name}`);
    await afterEach(name);
  }
}

async function setOffline(isOffline) {
  await tab.page.context().setOffline(isOffline);
  await tab.page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')));
  await tab.shows(isOffline ? /No connection: as of/ : /^$/, 'header [role=alert]');
}

play({
  async empty() {
    broker = await plant.gateway('gate-1');
    tab = await Tab.open(`http://${broker.address}`, DESK);
    await tab.shows(/Sign in/);
    await shoot('empty/sign-in');
    await tab.page.goto(broker.link);
    await tour('empty');
  },
  async busy() {
    devices = await plant.work(broker);
    office = await plant.headOffice(tab);
    await plant.fleet(broker, tab);
    other = await plant.secondSite(broker);
    await tab.go('activity');
    await tab.shows(/door\/hall/);
    await tour('busy');
  },
  async 'in trouble, and disconnected'() {
    await office.kill();
    [devices.nvr, ...devices.workers].forEach(plant.stall);
    await broker.run('queue update alarms --max-messages 3000');
    await broker.run('pub -t plant/1/temp -m hot -q 1');
    await plant.stuckCommand(broker);
    await plant.cutOff(broker, other);
    await broker.says('why nvr', /slow_consumer/);
    await plant.twins(broker);
    await tour('trouble', async (name) => {
      await setOffline(true);
      await shoot(`disconnected/${name}`);
      await setOffline(false);
    });
  },
});
