// Fields of the forms for queues, logs and bridges. The guides explain each key.

/** @typedef {import('./definition.js').Field} Field */
/** @typedef {import('./definition.js').Section} Section */

/** @type {Field[]} */
const DELIVERY = [
  { key: 'max_deliveries', label: 'Max delivery attempts', kind: 'number', usual: '20' },
  { key: 'lease', label: 'Lease timeout', usual: 'auto' },
  { key: 'prefetch', label: 'Prefetch count', kind: 'number', hint: 'adaptive' },
  {
    key: 'key',
    label: 'Ordering key',
    usual: 'nothing',
    options: { nothing: 'None', topic: 'Topic', publisher: 'Publisher' },
  },
  { key: 'by_key', label: 'Preserve order per key', kind: 'flag' },
  { key: 'at_most_once', label: 'Deliver at most once', kind: 'flag' },
  { key: 'explicit_ack', label: 'Require explicit acknowledgments', kind: 'flag' },
];

const SYNC = { batch: 'Sync before ack', background: 'Sync in background' };

/** @type {Section[]} */
export const QUEUE = [
  {
    title: 'Messages',
    fields: [{ key: 'bind', label: 'Topic filters (one per line)', kind: 'lines', hint: 'alarms/#' }],
  },
  {
    title: 'Limits',
    fields: [
      { key: 'max_messages', label: 'Max messages', kind: 'number', hint: 'unlimited', isLimit: true },
      { key: 'max_bytes', label: 'Max size', kind: 'size', hint: 'up to the disk limit', isLimit: true },
      { key: 'ttl', label: 'Message TTL', usual: 'never', isLimit: true },
      {
        key: 'overflow',
        label: 'Overflow behavior',
        usual: 'auto',
        options: {
          auto: 'Auto (reject direct publishes, drop oldest for bound topics)',
          reject: 'Reject new messages',
          drop_oldest: 'Drop oldest',
          dead_letter: 'Dead-letter oldest',
        },
        isLimit: true,
      },
    ],
  },
  {
    title: 'Delivery',
    isFolded: true,
    fields: [
      { key: 'retry_delay', label: 'Retry delay', usual: 'auto' },
      { key: 'dedupe_window', label: 'Deduplication window', usual: '0s' },
      { key: 'group_expiry', label: 'Idle group expiry', usual: '30d', isLimit: true },
      { key: 'priority', label: 'Priority (0–9)', kind: 'number', usual: '4' },
      ...DELIVERY,
    ],
  },
  {
    title: 'Durability',
    isFolded: true,
    fields: [
      { key: 'sync', label: 'Sync mode', usual: 'batch', options: { ...SYNC, memory: 'Memory only' } },
      { key: 'copies', label: 'Copies (number or "all")', kind: 'word', hint: 'cluster default' },
      { key: 'local', label: 'Separate queue on each node', kind: 'flag' },
    ],
  },
];

/** @type {Section[]} */
export const LOG = [
  {
    title: 'Records',
    fields: [{ key: 'bind', label: 'Topic filters (one per line)', kind: 'lines', hint: 'plant/#' }],
  },
  {
    title: 'Limits',
    fields: [
      { key: 'max_age', label: 'Max age', usual: '7d', isLimit: true },
      { key: 'max_bytes', label: 'Max size', kind: 'size', usual: '1G', isLimit: true },
      { key: 'max_messages', label: 'Max records', kind: 'number', hint: 'unlimited', isLimit: true },
    ],
  },
  { title: 'Delivery', isFolded: true, fields: DELIVERY },
  {
    title: 'Durability',
    isFolded: true,
    fields: [
      { key: 'sync', label: 'Sync mode', usual: 'batch', options: SYNC },
      { key: 'copies', label: 'Copies', kind: 'number', usual: '2' },
      {
        key: 'replication',
        label: 'Replication mode',
        usual: 'chain',
        options: { chain: 'Chain', parallel: 'Parallel' },
      },
      {
        key: 'when_blocked',
        label: 'When unavailable',
        usual: 'queue',
        options: { queue: 'Buffer publishes', reject: 'Reject publishes' },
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
  { key: 'to', label: 'Target topic', hint: 'unchanged' },
  { key: 'except', label: 'Exclude', kind: 'lines' },
  { key: 'qos', label: 'QoS', kind: 'number', usual: '1', options: { 0: '0', 1: '1', 2: '2' } },
];

/** @type {Section[]} */
export const BRIDGE = [
  {
    title: 'Remote',
    fields: [
      {
        key: 'address',
        label: 'Address (add failover addresses on separate lines)',
        kind: 'lines',
        hint: 'mqtts://host, https://…, postgres://… or kafka://…',
        isRequired: true,
      },
      { key: 'username', label: 'Username' },
      { key: 'password', label: 'Password', kind: 'secret' },
      { key: 'client_id', label: 'Client ID', hint: 'HOST-ID.NAME', isShown: isMqtt },
      { key: 'sas_key', label: 'Device SAS key', kind: 'secret', isShown: hasScheme(/azure-devices/) },
      {
        key: 'body',
        label: 'Body format',
        usual: 'json',
        options: { json: 'JSON array', lines: 'One payload per line', payload: 'Single payload' },
        isShown: isHttp,
      },
      { key: 'headers', label: 'Headers', kind: 'pairs', hint: 'Authorization: Bearer …', isShown: isHttp },
      { key: 'table', label: 'Table', hint: 'messages', isShown: isPostgres },
      { key: 'columns', label: 'Columns', kind: 'pairs', hint: 'room: topic.2', isShown: isPostgres },
      {
        key: 'sasl',
        label: 'SASL mechanism',
        usual: 'plain',
        options: { plain: 'PLAIN', 'scram-sha-256': 'SCRAM-SHA-256', 'scram-sha-512': 'SCRAM-SHA-512' },
        isShown: hasScheme(/^kafka/),
      },
    ],
  },
  {
    title: 'Outgoing topics',
    fields: [{ key: 'out', label: 'Outgoing topic', columns: [...MAPPING, { key: 'lane', label: 'Lane' }] }],
  },
  {
    title: 'Incoming topics',
    fields: [{ key: 'in', label: 'Incoming topic', columns: MAPPING, isShown: isMqtt }],
  },
  {
    title: 'Outbox',
    fields: [
      { key: 'max_bytes', label: 'Max size per lane', hint: 'up to the disk limit', isLimit: true },
      { key: 'max_messages', label: 'Max messages', kind: 'number', hint: 'unlimited', isLimit: true },
      { key: 'ttl', label: 'Message TTL', hint: 'never', isLimit: true },
      {
        key: 'overflow',
        label: 'Overflow behavior',
        usual: 'drop_oldest',
        options: { drop_oldest: 'Drop oldest', reject: 'Reject new messages' },
        isLimit: true,
      },
      { key: 'rate', label: 'Rate limit (messages/s)', kind: 'number', hint: 'unlimited' },
      { key: 'live_first', label: 'Send new messages before the backlog', kind: 'flag' },
    ],
  },
  {
    title: 'TLS and credential files (paths on the broker host)',
    isFolded: true,
    fields: [
      { key: 'cafile', label: 'CA certificate', hint: 'system trust store' },
      { key: 'certfile', label: 'Client certificate' },
      { key: 'keyfile', label: 'Client key' },
      { key: 'password_file', label: 'Password file', hint: '/etc/primer/office.password' },
    ],
  },
  {
    title: 'Connection',
    isFolded: true,
    fields: [
      {
        key: 'version',
        label: 'MQTT version',
        options: { '': 'Auto-detect', '5.0': '5.0', '3.1.1': '3.1.1', 3.1: '3.1' },
        isShown: isMqtt,
      },
      { key: 'keep_alive', label: 'Keep alive', hint: '60s', isShown: isMqtt },
      { key: 'notify', label: 'Status topic', hint: 'sites/7/online', isShown: isMqtt },
      { key: 'proxy', label: 'Proxy', hint: 'http://host:3128' },
      { key: 'node', label: 'Run on node', hint: 'any node' },
      { key: 'enabled', label: 'Enabled', kind: 'flag', usual: 'true' },
    ],
  },
];
