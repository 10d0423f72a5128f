// Settings of Node-RED for the tests: no editor, and only the nodes that the flows use, which halves its start.
const fs = require('fs');

module.exports = {
  httpAdminRoot: false,
  httpNodeRoot: false,
  credentialSecret: false,
  telemetry: { enabled: false },
  nodesIncludes: ['10-mqtt.js', '10-function.js', '15-change.js', '25-catch.js'],
  mqttReconnectTime: 500,
  functionGlobalContext: {
    note: (line) => fs.appendFileSync(process.env.LEDGER, `${line}\n`),
    crash: () => process.kill(process.pid, 'SIGKILL'),
  },
};
