// MQTT client in the page. The connection stays while the user looks at other pages.

import { clock, preview } from '../format.js';
import { may, state, update } from '../live.js';
import { MqttClient } from '../mqtt.js';
import { action, choice, code, field, form, heading, hint, html, problem, requiresRole, table } from '../ui.js';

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
  if (consumes && !confirm(`Consume from ${filter}? Other consumers will not receive these messages.`)) return;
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
  if (!may('operator')) return html`<h1>Test client</h1>${requiresRole('operator', 'The test client')}`;
  const qos = () => choice('QoS', 'qos', [1, 0, 2]);
  const login = html`
    <h2>Connection</h2>
    ${form('Connect', connect, field('Client ID', 'id', { defaultValue: NAME }), field('Username', 'user'),
      field('Password', 'password', { type: 'password' }))}`;
  const tools = html`
    <h2>Subscriptions</h2>
    ${form('Subscribe', subscribe, field('Topic filter', 'filter', { required: true, placeholder: 'plant/#' }), qos())}
    <div class="row">${[...filters].map((one) => action('operator', `Unsubscribe ${one}`, unsubscribe(one)))}</div>
    <h2>Publish</h2>
    ${form('Publish', publish, field('Topic', 'topic', { required: true, pattern: '[^#+]+' }),
      field('Payload', 'payload'), qos(), choice('Retain', 'retain', ['no', 'yes']))}`;
  const note = 'Connects as a regular MQTT client, with its own credentials and permissions.';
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
        ], { empty: hint('Subscribe to a topic to see messages here, or run:', "primer sub -v -t '#'") })}
      </section>
    </div>`;
}
