// Body of the function node between `mqtt in` and `mqtt out`. It takes one job after another. See README.md.
const note = global.get('note');
const [name, ms, ...words] = String(msg.payload).split(' ');
const what = words.join(' ');
const work = async () => {
  note(`begin ${name} ${msg.topic}`);
  if (what === 'extend') node.send({ topic: msg.topic, payload: 'extend 1h' });
  await new Promise((resolve) => setTimeout(resolve, Number(ms)));
  if (what === 'crash') global.get('crash')();
  note(`done ${name}`);
  if (msg.topic.startsWith('$ack/')) node.send({ ...msg, payload: ['', 'extend'].includes(what) ? 'ack' : what });
};
context.set('last', (context.get('last') ?? Promise.resolve()).then(work));
