// A worker for the queue `jobs`, with MQTT.js 5. Run: node mqttjs_worker.js [HOST [PORT]]
const mqtt = require('mqtt');

// A permanent failure: retrying the job will not help.
class BadJob extends Error {}

async function handle(payload) {
  if (payload.length === 0) throw new BadJob('the job is empty');
  console.log('done:', payload.toString()); // do your work here
}

const [host = 'localhost', port = 1883] = process.argv.slice(2);
const client = mqtt.connect({ host, port: Number(port) });
client.on('error', (error) => console.error('reconnecting:', error.message));
client.subscribe('$ack/+/$queue/jobs', { qos: 1 }); // MQTT.js resubscribes after reconnecting

// Jobs arrive one at a time. To run slow jobs concurrently: primer queue update jobs --prefetch 10
client.on('message', async (topic, payload) => {
  let answer = 'ack';
  try {
    await handle(payload);
  } catch (error) {
    console.error('failed:', error.message);
    // Dead-letter permanent failures, and retry everything else.
    answer = error instanceof BadJob ? `reject ${error.message}` : 'nack';
  }
  client.publish(topic, answer, { qos: 1 });
});
