// Appends to the log `l` with MQTT.js, and prints the reason code: mqttjs_producer.js PORT EPOCH NUMBER
const [port, epoch, number] = process.argv.slice(2);
const client = require('mqtt').connect({ host: '127.0.0.1', port: Number(port), protocolVersion: 5 });
const userProperties = { 'primer-producer': 'p', 'primer-epoch': epoch, 'primer-seq': number };
client.on('packetreceive', (packet) => packet.cmd === 'puback' && console.log(`RC:${packet.reasonCode}`));
client.publish('$log/l', 'x', { qos: 1, properties: { userProperties } }, () => client.end());
