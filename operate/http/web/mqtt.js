// Small MQTT 5.0 client over WebSocket, with a clean session.

const [CONNECT, CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP] = [1, 2, 3, 4, 5, 6, 7];
const [SUBSCRIBE, SUBACK, UNSUBSCRIBE, UNSUBACK, PINGREQ, DISCONNECT] = [8, 9, 10, 11, 12, 14];

/** Timers of a hidden tab run once a minute. */
const KEEP_ALIVE_S = 120;

const REASONS = {
  0x00: 'accepted', 0x10: 'no matching subscribers', 0x81: 'malformed packet', 0x82: 'protocol error',
  0x85: 'invalid client ID', 0x86: 'bad username or password', 0x87: 'not authorized', 0x8a: 'banned',
  0x8b: 'server shutting down', 0x8e: 'session taken over', 0x8f: 'invalid topic filter', 0x90: 'invalid topic',
  0x95: 'packet too large', 0x97: 'quota exceeded', 0x98: 'administrative action', 0x99: 'invalid payload',
};

const reason = (code) => REASONS[code] ?? `reason code 0x${code.toString(16)}`;
const utf8 = (text) => [...new TextEncoder().encode(text)];
const u16 = (number) => [number >> 8, number & 255];
const string = (text) => [...u16(utf8(text).length), ...utf8(text)];
const varint = (number) => (number < 128 ? [number] : [(number & 127) | 128, ...varint(number >> 7)]);
const readU16 = (data, at) => (data[at] << 8) | data[at + 1];

/** Returns the beginning and the end of the bytes whose length stands at `at` (MQTT 5.0, 1.5.5). */
function extent(data, at) {
  for (let length = 0, shift = 0; at < data.length; shift += 7) {
    length |= (data[at] & 127) << shift;
    if (data[at++] < 128) return [at, at + length];
  }
  return [at, Infinity];
}

export class MqttClient {
  #socket = new WebSocket(new URL('mqtt', location.href).href.replace('http', 'ws'), 'mqtt');
  #unread = new Uint8Array();
  /** Requests without an answer, by packet identifier. CONNECT has 0. */
  #waiting = new Map();
  #lastId = 0;
  #ending = 'connection closed';
  #onMessage;

  constructor({ id, user, password }, onMessage, onClose) {
    const flags = 2 | (user ? 128 : 0) | (password ? 64 : 0);
    const names = [id, ...[user, password].filter(Boolean)].flatMap(string);
    const timer = setInterval(() => this.#send(PINGREQ, 0), 30_000);
    this.#onMessage = onMessage;
    this.#socket.binaryType = 'arraybuffer';
    this.#socket.onopen = () => this.#send(CONNECT, 0, string('MQTT'), 5, flags, u16(KEEP_ALIVE_S), 0, names);
    this.#socket.onmessage = ({ data }) => this.#read(new Uint8Array(data));
    this.#socket.onclose = () => {
      clearInterval(timer);
      this.#waiting.forEach(({ reject }) => reject(new Error(this.#ending)));
      onClose(this.#ending);
    };
    this.connected = this.#answer(0);
  }

  subscribe(filter, qos) {
    return this.#ask((id) => this.#send(SUBSCRIBE, 2, id, 0, string(filter), qos));
  }

  unsubscribe(filter) {
    return this.#ask((id) => this.#send(UNSUBSCRIBE, 2, id, 0, string(filter)));
  }

  /** Returns the broker's answer in words. */
  async publish(topic, payload, qos, retain) {
    const send = (id) => this.#send(PUBLISH, (qos << 1) | retain, string(topic), id, 0, utf8(payload));
    if (qos > 0) return this.#ask(send);
    send([]);
    return 'sent';
  }

  close() {
    this.#ending = '';
    this.#send(DISCONNECT, 0);
    this.#socket.close();
  }

  #ask(send) {
    this.#lastId = (this.#lastId % 65_535) + 1;
    send(u16(this.#lastId));
    return this.#answer(this.#lastId);
  }

  #answer(id) {
    return new Promise((resolve, reject) => this.#waiting.set(id, { resolve, reject }));
  }

  #settle(id, code) {
    const waiting = this.#waiting.get(id);
    this.#waiting.delete(id);
    if (code < 0x80) waiting?.resolve(reason(code));
    else waiting?.reject(new Error(reason(code)));
  }

  #send(type, flags, ...parts) {
    const body = parts.flat();
    if (this.#socket.readyState !== WebSocket.OPEN) return;
    this.#socket.send(Uint8Array.from([(type << 4) | flags, ...varint(body.length), ...body]));
  }

  /** Packets need not end with frames [MQTT-6.0.0-2]. */
  #read(more) {
    let data = new Uint8Array(this.#unread.length + more.length);
    data.set(this.#unread);
    data.set(more, this.#unread.length);
    for (let [start, end] = extent(data, 1); end <= data.length; [start, end] = extent(data, 1)) {
      this.#handle(data[0] >> 4, data[0] & 15, data.subarray(start, end));
      data = data.subarray(end);
    }
    this.#unread = data;
  }

  #handle(type, flags, body) {
    const [id, code] = [readU16(body, 0), body[2] ?? 0];
    if (type === CONNACK) this.#settle(0, body[1]);
    if (type === PUBLISH) this.#receive((flags >> 1) & 3, Boolean(flags & 1), body);
    if (type === PUBACK || type === PUBREC) this.#settle(id, code);
    if (type === PUBREC && code < 0x80) this.#send(PUBREL, 2, u16(id));
    if (type === PUBREL) this.#send(PUBCOMP, 0, u16(id));
    if (type === SUBACK || type === UNSUBACK) this.#settle(id, body.at(-1));
    if (type === DISCONNECT) this.#ending = reason(body[0] ?? 0);
  }

  #receive(qos, retain, body) {
    const end = 2 + readU16(body, 0);
    const payload = body.subarray(extent(body, qos ? end + 2 : end)[1]);
    this.#onMessage({ topic: new TextDecoder().decode(body.subarray(2, end)), payload, qos, retain });
    if (qos) this.#send(qos === 1 ? PUBACK : PUBREC, 0, u16(readU16(body, end)));
  }
}
