// Page for callers without a session.

import { request } from '../api.js';
import { connect } from '../live.js';
import { field, form, html, place, problem } from '../ui.js';

export const SignIn = () => html`
  <main class="narrow card">
    <img src="icon.svg" alt="" />
    <h1>Sign in to Primer</h1>
    ${place().query.link && problem('That link was used before, or is older than 15 minutes.')}
    ${form(
      'Sign in',
      (login) => request('post', '/login', {}, login).then(connect),
      field('User', 'username', { required: true, autocomplete: 'username' }),
      field('Password', 'password', { required: true, autocomplete: 'current-password', type: 'password' }),
    )}
    <h2>No user yet?</h2>
    <p class="muted">On the broker's machine, this command prints a link that signs you in:</p>
    <pre>primer dashboard</pre>
    <small>A restart of the broker signs everybody out.</small>
  </main>`;
