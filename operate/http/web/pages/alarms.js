// Present and past alarms, and incidents.

import { url, useGet } from '../api.js';
import { clock, plural, span } from '../format.js';
import { frame } from '../live.js';
import { asCommand, findings, here, html, incidents, switches, table } from '../ui.js';

const KINDS = { '': 'All', drop: 'Drops', refusal: 'Refusals', ending: 'Endings', change: 'Changes' };

export function Alarms({ query: { kind, page } }) {
  const { alarms } = frame();
  const ended = useGet('/alarms', { activated: false, limit: 20 }).data?.data;
  const lately = useGet('/incidents', { kind, page }).data;
  return html`
    <h1>${alarms.length ? plural(alarms.length, 'alarm') : 'No alarm'}</h1>
    ${findings(alarms)}
    <div class="columns">
      <section>
        <h2>Incidents</h2>
        <div class="row">${switches('kind', KINDS, { page: '' })}</div>
        ${incidents(lately?.data)}
        ${lately?.meta.hasnext && html`<p><a href=${here({ page: lately.meta.page + 1 })}>Older →</a></p>`}
      </section>
      <section>
        <h2>Past alarms</h2>
        ${table(ended, [
          ['From', (one) => clock(one.activate_at), 'tight'],
          ['Alarm', (one) => one.message],
          ['For', (one) => span(one.duration), 'right'],
        ])}
      </section>
    </div>
    ${asCommand(['primer', 'top', '--once'], url('/alarms'))}`;
}
