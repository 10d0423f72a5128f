// Fields of the forms for queues, logs and bridges. The guides explain each key.

/** @typedef {import('./definition.js').Field} Field */
/** @typedef {import('./definition.js').Section} Section */

/** @type {Field[]} */
const DELIVERY = [
  { key: 'max_deliveries', label: 'Attempts before a dead letter', kind: 'number', usual: '20' },
  { key: 'lease', label: 'Time for one attempt', usual: 'auto' },
  { key: 'prefetch', label: 'Messages at each consumer', kind: 'number', hint: 'a second of its work' },
  {
    key: 'key',
    label: 'Key of a message',
    usual: 'nothing',
    options: { nothing: 'none', topic: 'its topic', publisher: 'its publisher' },
  },
  { key: 'by_key', label: 'Keep the order of each key', kind: 'flag' },
  { key: 'at_most_once', label: 'Deliver at most once', kind: 'flag' },
  { key: 'explicit_ack', label: 'Consumers answer with a publish', kind: 'flag' },
];

const SYNC = { batch: 'once it is on the disk', background: 'at once, and write it later' };

/** @type {Section[]} */
export const QUEUE = [
  {
    title: 'Messages',
    fields: [{ key: 'bind', label: 'Topic filters to collect, one in each line', kind: 'lines', hint: 'alarms/#' }],
  },
  {
    title: 'Limits',
    fields: [
      { key: 'max_messages', label: 'Maximum messages', kind: 'number', hint: 'no limit', isLimit: true },
      { key: 'max_bytes', label: 'Maximum size', kind: 'size', hint: 'what the disk holds', isLimit: true },
      { key: 'ttl', label: 'Messages expire after', usual: 'never', isLimit: true },
      {
        key: 'overflow',
        label: 'When it is full',
        usual: 'auto',
        options: {
          auto: 'refuse pushes, but trim for topics',
          reject: 'refuse new ones',
          drop_oldest: 'drop the oldest',
          dead_letter: 'dead-letter the oldest',
        },
        isLimit: true,
      },
    ],
  },
  {
    title: 'Delivery',
    isFolded: true,
    fields: [
      { key: 'retry_delay', label: 'Pause between attempts', usual: 'auto' },
      { key: 'dedupe_window', label: 'Drop duplicates within', usual: '0s' },
      { key: 'group_expiry', label: 'Idle groups expire after', usual: '30d', isLimit: true },
      { key: 'priority', label: 'Priority, 0 to 9', kind: 'number', usual: '4' },
      ...DELIVERY,
    ],
  },
  {
    title: 'Safety',
    isFolded: true,
    fields: [
      { key: 'sync', label: 'Accept a message', usual: 'batch', options: { ...SYNC, memory: 'in memory only' } },
      { key: 'copies', label: 'Copies, or "all"', kind: 'word', hint: 'as the cluster says' },
      { key: 'local', label: 'Each node has its own queue', kind: 'flag' },
    ],
  },
];

/** @type {Section[]} */
export const LOG = [
  {
    title: 'Records',
    fields: [{ key: 'bind', label: 'Topic filters to keep, one in each line', kind: 'lines', hint: 'plant/#' }],
  },
  {
    title: 'Limits',
    fields: [
      { key: 'max_age', label: 'Maximum age', usual: '7d', isLimit: true },
      { key: 'max_bytes', label: 'Maximum size', kind: 'size', usual: '1G', isLimit: true },
      { key: 'max_messages', label: 'Maximum records', kind: 'number', hint: 'no limit', isLimit: true },
    ],
  },
  { title: 'Delivery', isFolded: true, fields: DELIVERY },
  {
    title: 'Safety',
    isFolded: true,
    fields: [
      { key: 'sync', label: 'Accept a record', usual: 'batch', options: SYNC },
      { key: 'copies', label: 'Copies', kind: 'number', usual: '2' },
      {
        key: 'replication',
        label: 'Path of the copies',
        usual: 'chain',
        options: { chain: 'from node to node', parallel: 'from the head to all' },
      },
      {
        key: 'when_blocked',
        label: 'While it is out of reach',
        usual: 'queue',
        options: { queue: 'keep publishes', reject: 'refuse publishes' },
      },
    ],
  },
];

const hasScheme = (pattern) => (texts) => pattern.test(texts.address.trim());
const isMqtt = hasScheme(/^(?!http|postgres|kafka)/);
const isHttp = hasScheme(/^http/);
const isPostgres = hasScheme(/^postgres/);

/** @type {Field[]} */
const MAPPING = [
  { key: 'topic', label: 'Topic filter', hint: 'sensors/#', isRequired: true },
  { key: 'to', label: 'Becomes', hint: 'the same topic' },
  { key: 'except', label: 'Except', kind: 'lines' },
  { key: 'qos', label: 'QoS', kind: 'number', usual: '1', options: { 0: '0', 1: '1', 2: '2' } },
];

/** @type {Section[]} */
export const BRIDGE = [
  {
    title: 'Remote',
    fields: [
      {
        key: 'address',
        label: 'Address, and in further lines those that stand in',
        kind: 'lines',
        hint: 'mqtts://host, https://…, postgres://… or kafka://…',
        isRequired: true,
      },
      { key: 'username', label: 'User' },
      { key: 'password', label: 'Password', kind: 'secret' },
      { key: 'client_id', label: 'Client identifier', hint: 'HOST.NAME', isShown: isMqtt },
      { key: 'sas_key', label: 'Key of the device', kind: 'secret', isShown: hasScheme(/azure-devices/) },
      {
        key: 'body',
        label: 'Body',
        usual: 'json',
        options: { json: 'JSON array', lines: 'a payload in each line', payload: 'one payload' },
        isShown: isHttp,
      },
      { key: 'headers', label: 'Headers', kind: 'pairs', hint: 'Authorization: Bearer …', isShown: isHttp },
      { key: 'table', label: 'Table', hint: 'messages', isShown: isPostgres },
      { key: 'columns', label: 'Columns', kind: 'pairs', hint: 'room: topic.2', isShown: isPostgres },
      {
        key: 'sasl',
        label: 'Login',
        usual: 'plain',
        options: { plain: 'PLAIN', 'scram-sha-256': 'SCRAM-SHA-256', 'scram-sha-512': 'SCRAM-SHA-512' },
        isShown: hasScheme(/^kafka/),
      },
    ],
  },
  {
    title: 'Topics to send',
    fields: [{ key: 'out', label: 'Topics to send', columns: [...MAPPING, { key: 'lane', label: 'Lane' }] }],
  },
  {
    title: 'Topics to receive',
    fields: [{ key: 'in', label: 'Topics to receive', columns: MAPPING, isShown: isMqtt }],
  },
  {
    title: 'Outbox',
    fields: [
      { key: 'max_bytes', label: 'Maximum size of a lane', hint: 'what the disk holds', isLimit: true },
      { key: 'max_messages', label: 'Maximum messages', kind: 'number', hint: 'no limit', isLimit: true },
      { key: 'ttl', label: 'Messages expire after', hint: 'never', isLimit: true },
      {
        key: 'overflow',
        label: 'When it is full',
        usual: 'drop_oldest',
        options: { drop_oldest: 'drop the oldest', reject: 'refuse new ones' },
        isLimit: true,
      },
      { key: 'rate', label: 'Messages a second', kind: 'number', hint: 'no limit' },
      { key: 'live_first', label: 'New messages before the backlog', kind: 'flag' },
    ],
  },
  {
    title: 'Files on the broker’s machine',
    isFolded: true,
    fields: [
      { key: 'cafile', label: 'Trusted authorities', hint: 'those of the system' },
      { key: 'certfile', label: 'Own certificate' },
      { key: 'keyfile', label: 'Own private key' },
      { key: 'password_file', label: 'File with the password', hint: '/etc/primer/office.password' },
    ],
  },
  {
    title: 'Connection',
    isFolded: true,
    fields: [
      {
        key: 'version',
        label: 'Version of MQTT',
        options: { '': 'find out', '5.0': '5.0', '3.1.1': '3.1.1', 3.1: '3.1' },
        isShown: isMqtt,
      },
      { key: 'keep_alive', label: 'Keep alive', hint: '60s', isShown: isMqtt },
      { key: 'notify', label: 'Topic for its state', hint: 'sites/7/online', isShown: isMqtt },
      { key: 'proxy', label: 'Proxy', hint: 'http://host:3128' },
      { key: 'node', label: 'Only at the node', hint: 'any node' },
      { key: 'enabled', label: 'Enabled', kind: 'flag', usual: 'true' },
    ],
  },
];
