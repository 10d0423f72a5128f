// Page for callers without a session.

import { request } from '../api.js';
import { connect } from '../live.js';
import { field, form, html, place, problem } from '../ui.js';

export const SignIn = () => html`
  <main class="narrow card">
    <img src="icon.svg" alt="" />
    <h1>Sign in to Primer</h1>
    ${place().query.link && problem('This sign-in link has expired or has already been used.')}
    ${form(
      'Sign in',
      (login) => request('post', '/login', {}, login).then(connect),
      field('Username', 'username', { required: true, autocomplete: 'username' }),
      field('Password', 'password', { required: true, autocomplete: 'current-password', type: 'password' }),
    )}
    <h2>No account?</h2>
    <p class="muted">Run this command on the broker host to get a one-time sign-in link:</p>
    <pre>primer dashboard</pre>
    <small>Restarting the broker signs out all users.</small>
  </main>`;
