// Worker with MQTT.js, which sends PUBACK when `handleMessage` has called back. See README.md.
const fs = require('fs');
const mqtt = require('mqtt');

const { PORT, VERSION, FILTERS, LEDGER } = process.env;
const note = (line) => fs.appendFileSync(LEDGER, `${line}\n`);
const client = mqtt.connect({ host: '127.0.0.1', port: Number(PORT), protocolVersion: Number(VERSION) });
let hasLeft = false;

client.subscribe(FILTERS.split(' '), { qos: 1 }, () => note('ready'));
client.handleMessage = ({ topic, payload }, done) => {
  if (hasLeft) return done(new Error('the worker has left'));
  const [name, ms, ...words] = payload.toString().split(' ');
  const what = words.join(' ');
  note(`begin ${name} ${topic}`);
  if (what === 'extend') client.publish(topic, 'extend 1h');
  setTimeout(() => {
    if (what === 'crash') throw new Error('this job ends its worker');
    note(`done ${name}`);
    if (topic.startsWith('$ack/')) client.publish(topic, ['', 'leave', 'extend'].includes(what) ? 'ack' : what, { qos: 1 });
    hasLeft = what === 'leave';
    done();
    if (hasLeft) client.end();
  }, Number(ms));
};
