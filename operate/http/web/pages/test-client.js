// MQTT client in the page. The connection stays while the user looks at other pages.

import { clock, preview } from '../format.js';
import { may, state, update } from '../live.js';
import { MqttClient } from '../mqtt.js';
import { action, choice, code, field, form, heading, hint, html, problem, table } from '../ui.js';

const MESSAGES_MAX = 100;
const NAME = `dashboard-${Math.random().toString(36).slice(2, 6)}`;

const filters = new Set();
const messages = [];
let client, ending, redraw;

function receive({ payload, ...rest }) {
  if (state.paused) return;
  messages.unshift({ ...rest, text: preview(payload), time: Date.now() });
  messages.splice(MESSAGES_MAX);
  redraw ??= setTimeout(() => ((redraw = null), update({})), 100);
}

function closed(why) {
  [client, ending] = [null, client && why];
  filters.clear();
  update({});
}

async function connect(login) {
  const next = new MqttClient(login, receive, closed);
  await next.connected;
  [client, ending] = [next, ''];
}

async function subscribe({ filter, qos }) {
  const consumes = /^\$(queue|dead|share)\//.test(filter);
  if (consumes && !confirm(`Consume from ${filter}? Other consumers will not get those messages.`)) return;
  await client.subscribe(filter, Number(qos));
  filters.add(filter);
}

const unsubscribe = (filter) => () => client.unsubscribe(filter).then(() => filters.delete(filter));

const publish = ({ topic, payload, qos, retain }) => client.publish(topic, payload, Number(qos), retain === 'yes');

addEventListener('state', () => {
  if (may('operator')) return;
  client?.close();
  messages.length = 0;
});

export function TestClient() {
  if (!may('operator')) return html`<h1>Test client</h1><p class="muted">Operators can use the test client.</p>`;
  const qos = () => choice('QoS', 'qos', [1, 0, 2]);
  const login = html`
    <h2>Connection</h2>
    ${form('Connect', connect, field('Client identifier', 'id', { defaultValue: NAME }), field('User', 'user'),
      field('Password', 'password', { type: 'password' }))}`;
  const tools = html`
    <h2>Subscriptions</h2>
    ${form('Subscribe', subscribe, field('Filter', 'filter', { required: true, placeholder: 'plant/#' }), qos())}
    <div class="row">${[...filters].map((one) => action('operator', `Leave ${one}`, unsubscribe(one)))}</div>
    <h2>New message</h2>
    ${form('Publish', publish, field('Topic', 'topic', { required: true, pattern: '[^#+]+' }),
      field('Payload', 'payload'), qos(), choice('Retain', 'retain', ['no', 'yes']))}`;
  const note = 'Connects like a device, with the password and the rights of a device.';
  return html`
    ${heading('Test client', note, client && action('operator', 'Disconnect', () => client.close()))}
    ${problem(ending)}
    <div class="workbench">
      <section class="panel" key=${client ? 'tools' : 'login'}>${client ? tools : login}</section>
      <section>
        <h2>Received</h2>
        ${table(messages, [
          ['Time', (one) => clock(one.time), 'tight'],
          ['Topic', (one) => code(one.topic)],
          ['Payload', (one) => code(one.text)],
          ['QoS', (one) => `${one.qos}${one.retain ? ', retained' : ''}`, 'right wide'],
        ], { empty: hint('Messages appear here after you subscribe. In a terminal:', "primer sub -v -t '#'") })}
      </section>
    </div>`;
}
