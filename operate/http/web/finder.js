// Search over clients, queues, rules and topics.

import { useEffect, useState } from 'preact/hooks';
import { useGet } from './api.js';
import { field, href, html, link, table } from './ui.js';

export function Finder() {
  const [typed, setTyped] = useState('');
  const [text, setText] = useState('');
  useEffect(() => {
    const timer = setTimeout(setText, 200, typed);
    return () => clearTimeout(timer);
  }, [typed]);
  const has = (name) => name.toLowerCase().includes(text.toLowerCase());
  const all = useGet('/overview', { filter: text, limit: 6, node: '' }, text !== '').data;
  const retained = useGet('/mqtt/retainer/messages', { like_topic: text, limit: 6 }, text !== '').data?.data ?? [];
  const rules = useGet('/rules', { limit: 1000 }).data?.data.filter(({ id }) => has(id)) ?? [];
  const gone = useGet('/incidents', { limit: 500 }).data?.data.map(({ client }) => client).filter(has) ?? [];
  const found = all && [
    ...[...new Set([...all.clients.map(({ id }) => id), ...gone])].slice(0, 6).map((id) => ['client', 'clients', id]),
    ...all.queues.map(({ name }) => ['queue', 'queues', name]),
    ...rules.slice(0, 6).map(({ id, script }) => ['rule', 'rules', script, id]),
    ...retained.map(({ topic }) => ['retained', 'topics', topic]),
    ...all.flows.filter(({ topic }) => has(topic)).map(({ topic }) => ['flow', 'activity', '', topic]),
  ].sort((a, b) => (a[3] ?? a[2]).length - (b[3] ?? b[2]).length); // the closest match first
  const onKeyDown = ({ key }) => {
    if (key === 'Enter' && found?.[0]) location.assign(href(found[0][1], { name: found[0][2] }));
  };
  const onInput = (event) => setTyped(event.target.value);
  return html`
    ${field('Client, topic, queue or rule', 'text', { autofocus: true, onInput, onKeyDown })}
    ${text && table(found, [['Name', ([, page, name, text]) => link(page, name, text)], ['Type', ([kind]) => kind]])}`;
}
