// Shows the page that the URL names, and polls for its data.
//
// A page is a function of the URL's parameters. It returns an element, a function update that
// fetches and shows the current data, and optionally a function close. The argument of update is
// the latest response of /console/api/status.

import { api, session, token } from './api.js';
import { updateDemo } from './demo.js';
import { card, field, form, h, message, render } from './dom.js';
import { healthPage } from './health.js';
import { hotKeysPage } from './hot.js';
import { keysPage } from './keys.js';
import { nodePage } from './node.js';
import { ringPage } from './ring.js';

const pollMs = 1500;
const pages = new Map([
  ['health', healthPage], ['ring', ringPage], ['keys', keysPage],
  ['hot', hotKeysPage], ['node', nodePage],
]);

const main = document.querySelector('main');
let page = null; // null while the page asks for a token
let cluster = null;
const failures = new Map(); // the latest error of each poller that is failing

function route() {
  const [, path, query] = location.hash.match(/^#\/([^?]*)\??(.*)$/) ?? [];
  const name = pages.has(path) ? path : 'health';
  for (const link of document.querySelectorAll('nav a')) {
    link.ariaCurrent = link.hash === `#/${name}` ? 'page' : null;
    if (link.ariaCurrent) document.title = `${link.textContent} · Cambium`;
  }
  page?.close?.();
  page = pages.get(name)(new URLSearchParams(query), pollPage);
  main.replaceChildren(page.element);
  pollPage();
}

// poller returns a function that runs work now, and from then on periodically. Runs never overlap,
// and pause while the tab is hidden.
function poller(work) {
  let timer;
  let running = false;
  let again = false;
  async function run() {
    again = running;
    if (running) return;
    clearTimeout(timer);
    running = true;
    try {
      if (page && !document.hidden) await work();
      failures.delete(work);
    } catch (error) {
      failures.set(work, error);
    }
    running = false;
    timer = setTimeout(run, again ? 0 : pollMs);
    showFailures();
  }
  return run;
}

const pollPage = poller(() => cluster && page.update(cluster));
const pollDemo = poller(() => session.demo && updateDemo(pollAll));
const pollStatus = poller(async () => {
  const first = !cluster;
  cluster = await api('status');
  showSession();
  if (first) [pollPage, pollDemo].forEach((poll) => poll());
});

function pollAll() {
  [pollStatus, pollPage, pollDemo].forEach((poll) => poll());
}

function showFailures() {
  const errors = [...failures.values()];
  const refusal = errors.find((error) => error.status === 401);
  if (refusal && page) askForToken(token.get() && refusal.message);
  const failed = page && errors[0];
  main.classList.toggle('stale', Boolean(failed));
  render(document.querySelector('#alert'), failed && message('critical',
    h('strong', null, 'This page is out of date: '), `${failed.message}. Retrying…`));
}

function showSession() {
  const signOut = () => {
    token.clear();
    location.reload();
  };
  render(document.querySelector('#session'),
    h('span', null, 'As seen by ', h('strong', null, cluster.status.self.name)),
    cluster.caller && h('span', null, cluster.caller),
    token.get() && h('button.small', { onclick: signOut }, 'Sign out'));
}

function askForToken(reason) {
  page.close?.();
  page = null;
  token.clear();
  render(document.querySelector('#session'));
  const input = h('input', { type: 'password', name: 'token', required: '', pattern: '\\s*[!-~]+\\s*' });
  const signIn = () => {
    token.set(input.value.trim());
    location.reload();
  };
  main.replaceChildren(h('div.narrow', null, card('Sign in',
    'This cluster uses TLS. The role of your token decides what you can see and change.',
    reason && message('critical', reason),
    form('row', signIn, field('Token', input), h('button.primary', null, 'Sign in')),
    h('p.note', null, 'An operator creates a token with ',
      h('code', null, 'kvctl cert create-token'), '. The browser forgets it when you close the tab.'))));
}

addEventListener('hashchange', route);
document.addEventListener('visibilitychange', pollAll);
route();
pollStatus();
