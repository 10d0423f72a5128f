// A worker for the queue `jobs`, with MQTT.js 5. Run: node mqttjs_worker.js [HOST [PORT]]
const mqtt = require('mqtt');

async function handle(payload) {
  const text = new TextDecoder('utf-8', { fatal: true }).decode(payload);
  console.log('done:', text); // your work
}

const [host = 'localhost', port = 1883] = process.argv.slice(2);
const client = mqtt.connect({ host, port: Number(port) });
client.on('error', (error) => console.error('connecting again:', error.message));
client.subscribe('$ack/+/$queue/jobs', { qos: 1 }); // MQTT.js subscribes again on each new connection

// Several jobs can be in `handle` at once.
client.on('message', async (topic, payload) => {
  let answer = 'ack';
  try {
    await handle(payload);
  } catch (error) {
    console.error('failed:', error.message);
    // A job that will never work goes to the dead letters. Any other may work later.
    answer = error instanceof TypeError ? `reject ${error.message}` : 'nack 10s';
  }
  client.publish(topic, answer, { qos: 1 });
});
