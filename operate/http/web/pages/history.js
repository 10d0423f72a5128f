// The lower part of the overview: incidents, past alarms, and the audit trail.

import { useGet } from '../api.js';
import { clock, count, span } from '../format.js';
import { may } from '../live.js';
import { here, html, incidents, switches, table } from '../ui.js';

const KINDS = { '': 'All', drop: 'Drops', refusal: 'Rejections', ending: 'Disconnects', change: 'Changes' };

const AUDITS = { '': 'All', change: 'Changes', sign_in: 'Sign-ins', refusal: 'Rejections' };
const ACTIONS = { change: 'Change', sign_in: 'Sign-in', refusal: 'Rejected' };

function Audit({ kind, page }) {
  const trail = useGet('/audit', { kind, page, limit: 20 }).data;
  const who = (one) => [ACTIONS[one.kind], one.user ?? one.client, one.from, `on ${one.node}`].join(' · ');
  return html`
    <h2>Audit log</h2>
    <div class="row">${switches('audit', AUDITS, { older: '' })}</div>
    ${table(trail?.data, [
      ['Time', (one) => clock(one.unix_ms), 'tight'],
      ['Event', (one) => html`${one.count > 1 && `${count(one.count)} × `}${one.what}<small>${who(one)}</small>`],
    ], { empty: 'No entries' })}
    ${trail?.meta.hasnext && html`<p><a href=${here({ older: trail.meta.page + 1 })}>Older →</a></p>`}`;
}

export function History({ query: { kind, page, audit, older } }) {
  const ended = useGet('/alarms', { activated: false, limit: 20 }).data?.data;
  const lately = useGet('/incidents', { kind, page }).data;
  return html`
    <div class="columns">
      <section>
        <h2>Incidents</h2>
        <div class="row">${switches('kind', KINDS, { page: '' })}</div>
        ${incidents(lately?.data)}
        ${lately?.meta.hasnext && html`<p><a href=${here({ page: lately.meta.page + 1 })}>Older →</a></p>`}
      </section>
      <section>
        <h2>Alarm history</h2>
        ${table(ended, [
          ['Activated', (one) => clock(one.activate_at), 'tight'],
          ['Alarm', (one) => one.message],
          ['Duration', (one) => span(one.duration), 'right'],
        ])}
        ${may('administrator') && html`<${Audit} kind=${audit} page=${older} />`}
      </section>
    </div>`;
}
