// A worker for the queue `jobs`, with MQTT.js 5. Run: node mqttjs_worker.js [HOST [PORT]]
const mqtt = require('mqtt');

// The job will never work.
class BadJob extends Error {}

async function handle(payload) {
  if (payload.length === 0) throw new BadJob('the job is empty');
  console.log('done:', payload.toString()); // your work
}

const [host = 'localhost', port = 1883] = process.argv.slice(2);
const client = mqtt.connect({ host, port: Number(port) });
client.on('error', (error) => console.error('connecting again:', error.message));
client.subscribe('$ack/+/$queue/jobs', { qos: 1 }); // MQTT.js subscribes again on each new connection

// One job at a time is in `handle`. To run slow jobs side by side: primer queue update jobs --prefetch 10
client.on('message', async (topic, payload) => {
  let answer = 'ack';
  try {
    await handle(payload);
  } catch (error) {
    console.error('failed:', error.message);
    // A job that will never work goes to the dead letters. Any other may work later.
    answer = error instanceof BadJob ? `reject ${error.message}` : 'nack';
  }
  client.publish(topic, answer, { qos: 1 });
});
