'use strict';
// Polls /ui/state, with the token of this tab if the user has signed in.

const POLL_MS = 1000;
const OUTAGE_POLL_MS = 250;     // while there is no primary
const REQUEST_TIMEOUT_MS = 2500;
const LOST_AFTER_MS = 3500;     // without a reply for this long, the connection counts as lost
const MAX_EVENTS = 200;
const CHART_WINDOW_MS = 300000;
const TOKEN_KEY = 'matriarch-token';

const pagePath = location.pathname.replace(/\/+$/, '');
const byId = (id) => document.getElementById(id);
const events = new Map();       // by Raft log index
const rendered = new Map();     // by element id: the data it was last rendered from
const lagSamples = [];          // oldest first
let latest = null;              // the last /ui/state
let repliedAt = Date.now();
let requestedAt = 0;
let isFetching = false;
let isRefetchNeeded = false;

// ---- DOM and formatting

// Strings become text nodes and are never parsed as HTML, because they may be operator input.
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children.filter(Boolean));
  return element;
}

const el = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);

// Rebuilds an element from `data`, unless that is unchanged or the user has selected text in it.
function render(id, data, build = (text) => text) {
  const key = JSON.stringify(data);
  if (rendered.get(id) === key) return;
  const element = byId(id);
  const selection = document.getSelection();
  if (selection && !selection.isCollapsed && element.contains(selection.anchorNode)) return;
  rendered.set(id, key);
  element.replaceChildren(...[build(data)].flat().filter(Boolean));
}

const note = (text) => el('p', { class: 'note' }, text);
const items = (lines) => lines.map((line) => el('li', {}, line));

// Each row is [term, text, class]. Rows without text are omitted.
const definitions = (rows) => el('dl', {}, ...rows.filter(([, text]) => text).flatMap(([term, text, tone]) =>
  [el('dt', {}, term), el('dd', { class: tone ?? '' }, text)]));

// Each row is { attributes, cells }, and each cell is text or [text, class].
const table = (columns, rows) => el('table', {},
  el('thead', {}, el('tr', {}, ...columns.map((title) => el('th', { scope: 'col' }, title)))),
  el('tbody', {}, ...rows.map(({ attributes, cells }) => el('tr', attributes ?? {}, ...cells.map((cell, index) => {
    const [text, tone] = [cell].flat();
    return el('td', { 'data-column': columns[index], class: tone ?? '' }, text);
  })))));

function bytes(count) {
  if (count === null) return 'unknown';
  const units = ['B', 'kB', 'MB', 'GB', 'TB'];
  let unit = 0;
  while (count >= 1024 && unit < units.length - 1) { count /= 1024; unit += 1; }
  return `${count >= 100 ? Math.round(count) : Number(count.toFixed(1))} ${units[unit]}`;
}

function duration(ms) {
  const seconds = ms / 1000;
  if (seconds < 1) return `${Math.max(0, Math.round(ms))} ms`;
  if (seconds < 10) return `${seconds.toFixed(1)} s`;
  if (seconds < 120) return `${Math.round(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

const dateTime = (time) => new Date(time).toISOString().slice(0, 19).replace('T', ' ');
const utc = (time) => `${dateTime(time)} UTC`;
const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// ---- Verdict and problems

const VERDICTS = { healthy: ['good', '●'], degraded: ['warn', '▲'], unavailable: ['bad', '■'] };

function staleNotice() {
  const silentMs = Date.now() - repliedAt;
  if (silentMs > LOST_AFTER_MS) {
    return latest
      ? `Stale view: connection to ${latest.answered_by} lost. Last updated ${utc(latest.at_unix_ms)}.`
      : 'Cannot load the cluster status from this member.';
  }
  return latest?.old_because ? `Stale view: ${latest.old_because}. Another member may have newer information.` : '';
}

// Also runs on a timer, so that a lost connection is shown.
function renderVerdict() {
  const notice = staleNotice();
  byId('banner').hidden = !notice;
  render('banner', notice);
  document.documentElement.classList.toggle('is-stale', Boolean(notice));
  if (!latest) return;
  const { verdict } = latest.summary;
  const [tone, shape] = VERDICTS[verdict] ?? VERDICTS.degraded;
  const text = capitalize(verdict) + (notice ? ' (stale view)' : '');
  document.documentElement.dataset.verdict = verdict;
  document.title = `${shape} ${text} · ${latest.cluster || 'Matriarch'}`;
  render('verdict', text, () =>
    el('span', { class: tone }, el('span', { class: 'shape', 'aria-hidden': 'true' }, shape), text));
}

function renderSummary(state) {
  const { headline, problems, warnings } = state.summary;
  render('cluster', state.cluster || 'Matriarch');
  render('source', `Reported by ${state.answered_by} at ${utc(state.at_unix_ms)}`);
  render('headline', headline);
  const facts = [
    `Primary: ${state.primary ?? 'none'}`,
    `Replication mode: ${state.durability.mode}`,
    `Voters reachable: ${state.voters.up} of ${state.voters.total}`,
  ];
  render('facts', facts, () => facts.map((fact) => el('span', {}, fact)));
  const { primary, pooled, read } = state.connect;
  render('connect', [['Primary', primary], ['Pooled', pooled], ['Read-only', read]], definitions);
  renderProblems('problems', problems);
  renderProblems('warnings', warnings);
}

function renderProblems(id, problems) {
  byId(id).parentElement.hidden = !problems.length;
  render(id, problems, () => problems.map((problem) =>
    el('li', { 'data-code': problem.code, 'data-member': problem.member ?? '' },
      el('strong', {}, problem.summary),
      definitions([['Cause', problem.cause], ['Remedy', problem.remedy]]))));
}

function renderOperations({ pause, maintenance, schedules, requests }) {
  const lines = [
    ...(pause ? [`Paused at ${utc(pause.time)} by ${pause.by}`] : []),
    ...maintenance.map(({ member, until, by }) => `${member} is in maintenance until ${utc(until)}, set by ${by}`),
    ...schedules.map(({ text, due, by }) => `Scheduled for ${due} by ${by}: ${text}`),
    ...requests.map(({ id, by, text }) => `Request ${id} by ${by} is in progress${text ? `: ${text}` : ''}`),
  ];
  byId('operations').parentElement.hidden = !lines.length;
  render('operations', lines, items);
}

// ---- Members

const ROLE_ORDER = ['primary', 'standby leader', 'sync standby', 'quorum standby', 'standby', 'unknown', 'witness'];
const isStandby = (member) => !['primary', 'standby leader', 'witness'].includes(member.role);

function memberState(member) {
  if (!member.is_heard) {
    return [member.report_age_ms === null ? 'unreachable' : `unreachable for ${duration(member.report_age_ms)}`, 'bad'];
  }
  if (member.busy) {
    const { with: task, done_bytes: done, total_bytes: total } = member.busy;
    return [total ? `${task} ${Math.floor(100 * (done ?? 0) / total)}%` : task, 'warn'];
  }
  return [member.state, !isStandby(member) || member.state === 'streaming' ? 'good' : 'warn'];
}

function memberRow(member) {
  const lag = (count) => (isStandby(member) ? bytes(member.is_heard ? count : null) : '');
  const isDelayed = member.is_heard && member.replay_lag_bytes > 0 && member.replay_delay_ms > 1000;
  return {
    attributes: { 'data-member': member.name },
    cells: [member.name, member.role, memberState(member), String(member.timeline ?? ''), lag(member.receive_lag_bytes),
      lag(member.replay_lag_bytes) + (isDelayed ? ` (${duration(member.replay_delay_ms)})` : '')],
  };
}

// A stopped server reports only its major version.
function serverVersion(number) {
  if (!number) return 'unknown';
  if (number < 10000) return String(number);
  return `${Math.floor(number / 10000)}${number % 10000 ? `.${number % 10000}` : ''}`;
}

function hostRow(member) {
  const ofDatabase = (text) => (member.role === 'witness' ? '' : text);
  return {
    attributes: { 'data-member': member.name },
    cells: [member.name, member.address ?? '', ofDatabase(serverVersion(member.server_version)), member.version || 'unknown',
      ofDatabase(bytes(member.is_heard ? member.free_bytes ?? null : null))],
  };
}

function renderMembers(state) {
  const members = [...state.members].sort((a, b) =>
    ROLE_ORDER.indexOf(a.role) - ROLE_ORDER.indexOf(b.role) || a.name.localeCompare(b.name));
  render('members', members.map(memberRow), (rows) =>
    table(['Member', 'Role', 'State', 'Timeline', 'Receive lag', 'Replay lag'], rows));
  render('hosts', members.map(hostRow), (rows) => table(['Member', 'Address', 'PostgreSQL', 'Matriarch', 'Disk free'], rows));
  if (!state.has_role) return;
  render('member-details', members.map((member) => [member.name,
    [member.lsn && `LSN ${member.lsn}`, ...member.why.map((line) => line.text)].filter(Boolean).join('\n')]), definitions);
}

// ---- Replication lag chart

const DASHES = ['none', '7 6', '1 5', '10 5 1 5'];

// Unknown lag is recorded as null and drawn as a gap, never as zero.
function sampleLag(state) {
  const at = performance.now();
  const lags = new Map(state.members.filter(isStandby).map((member) =>
    [member.name, member.is_heard && !state.old_because ? member.replay_lag_bytes : null]));
  lagSamples.push({ at, lags });
  while (lagSamples[0].at < at - CHART_WINDOW_MS) lagSamples.shift();
}

function lagPath(name, x, y) {
  let previousAt = -Infinity;
  return lagSamples.map(({ at, lags }) => {
    const lag = lags.get(name) ?? null;
    const isConnected = at - previousAt <= LOST_AFTER_MS;
    previousAt = lag === null ? -Infinity : at;
    if (lag === null) return '';
    const point = `${x(at).toFixed(1)} ${y(lag).toFixed(1)}`;
    return isConnected ? `L${point}` : `M${point}h0`;
  }).join('');
}

function lagChart(state) {
  const names = [...new Set(lagSamples.flatMap(({ lags }) => [...lags.keys()]))].sort();
  if (!names.length) return note('There are no standbys.');
  const newest = lagSamples.at(-1);
  const peak = Math.max(1024, ...lagSamples.map(({ lags }) => Math.max(0, ...lags.values())));
  const maxLag = 2 ** Math.ceil(Math.log2(peak));
  const spanMs = Math.max(1, Math.ceil((newest.at - lagSamples[0].at) / 60000)) * 60000;
  const [width, height, left, top, bottom] = [Math.max(200, byId('lag').clientWidth), 150, 56, 10, 126];
  const x = (at) => width - 2 - (width - 2 - left) * (newest.at - at) / spanMs;
  const y = (lag) => bottom - (bottom - top) * lag / maxLag;
  const label = (text, attributes) => svg('text', { class: 'soft', 'text-anchor': 'end', ...attributes }, text);
  // A member keeps its line style when roles change.
  const line = (name, d) => {
    const index = Math.max(0, state.members.findIndex((member) => member.name === name));
    return svg('path', { d, class: `series series-${index % 3}`, 'stroke-dasharray': DASHES[index % DASHES.length], 'data-member': name });
  };
  const current = (name) => (newest.lags.has(name) ? bytes(newest.lags.get(name)) : 'no longer a standby');
  return [
    svg('svg', { viewBox: `0 0 ${width} ${height}`, role: 'img', 'aria-label': 'Replay lag of each standby over time' },
      ...[0, maxLag / 2, maxLag].flatMap((lag) => [
        svg('path', { class: 'grid', d: `M${left} ${y(lag)}H${width}` }), label(bytes(lag), { x: left - 8, y: y(lag) + 4 })]),
      label(`−${spanMs / 60000} min`, { x: left, y: height - 6, 'text-anchor': 'start' }),
      label(utc(state.at_unix_ms).slice(11), { x: width, y: height - 6 }),
      ...names.map((name) => line(name, lagPath(name, x, y)))),
    el('ul', {}, ...names.map((name) =>
      el('li', {}, svg('svg', { 'aria-hidden': 'true' }, line(name, 'M1 4H27')), `${name}: ${current(name)}`))),
    note('WAL not yet replayed, sampled while this page is open.'),
  ];
}

// ---- Recoverable time range

function renderRecovery({ archive, archive_audit: audit }) {
  if (!archive && !audit) {
    render('recovery', 'Unknown: no member reports WAL archiving. Point-in-time recovery needs a backup repository.', note);
    return;
  }
  const from = !audit ? ['unknown: the archive has not been audited yet']
    : audit.first_recoverable_unix_ms === null ? ['none: no base backup is followed by continuous WAL', 'bad']
      : [utc(audit.first_recoverable_unix_ms)];
  const archiving = !archive ? ['not reported by any member', 'warn']
    : archive.failing_since_unix_ms === null ? ['working']
      : [`failing since ${utc(archive.failing_since_unix_ms)}`, 'bad'];
  render('recovery', [
    ['From', ...from],
    ['To', archive?.recoverable_unix_ms ? utc(archive.recoverable_unix_ms) : 'unknown'],
    ['Archiving', ...archiving],
    ['Queued WAL files', archive && String(archive.waiting)],
    ['Missing WAL files', audit?.missing_segments > 0 && String(audit.missing_segments), 'bad'],
    ['Last audit', audit && utc(audit.at_unix_ms)],
  ], definitions);
}

function renderBackups({ backups = {} }) {
  const { count, schedule, next_unix_ms: next, latest: last } = backups;
  render('backups', [
    ['In the repository', String(count ?? 'unknown'), count === 0 ? 'bad' : ''],
    ['Schedule', schedule ?? 'off'],
    ['Last scheduled', last ? `${utc(last.ended_unix_ms)}, ${bytes(last.bytes)}, from ${last.member}` : 'none'],
    ['Next', next && utc(next)],
  ], definitions);
}

function renderJobs({ jobs = [] }) {
  const tones = { ok: 'good', failing: 'bad', overdue: 'bad' };
  byId('jobs').parentElement.hidden = !jobs.length;
  render('jobs', jobs, () => table(['Job', 'State', 'Last success'], jobs.map(({ kind, target, state, last_success_unix_ms: at }) =>
    ({ cells: [target ? `${kind} ${target}` : kind, [state, tones[state]], at === null ? 'never' : utc(at)] }))));
}

// ---- Failover history and event log

function estimate({ precision, ms }) {
  if (precision === 'unknown') return precision;
  return precision === 'measured' ? duration(ms) : `${precision.replace('-', ' ')} ${duration(ms)}`;
}

const DISCARDED = { restore: 'after the target', 'restore-undo': 'since the restore', 'upgrade-undo': 'since the upgrade' };

function failoverRow(failover, nowMs) {
  const { kind, title = kind, outcome, from, to, at_unix_ms: at, outage, loss } = failover;
  const took = outcome === 'in progress' ? [`in progress for ${duration(nowMs - at)}`, 'bad']
    : outcome === 'completed' ? estimate(outage) : outcome;
  const text = capitalize(failover.message);
  return {
    attributes: { 'data-kind': kind },
    cells: [dateTime(at), capitalize(title.replace('-', ' ')) + (failover.drill === null ? '' : ' (drill)'),
      to === from ? `${from} (unchanged)` : `${from || 'none'} → ${to ?? 'none'}`, took,
      loss.ms === 0 ? (failover.resets_unlogged ? 'unlogged tables' : 'none') : DISCARDED[title] ?? estimate(loss), failover.note ? [`${text} (${failover.note})`, 'warn'] : text],
  };
}

function renderHistory(state) {
  render('history', state.failovers.map((failover) => failoverRow(failover, state.at_unix_ms)).reverse(), (rows) =>
    (rows.length ? table(['Time (UTC)', 'Type', 'Primary', 'Duration', 'Data loss', 'Cause'], rows)
      : note('No failover or switchover in the retained history.')));
}

function addEvents(received) {
  // After a gap, for example in a hidden tab, older events would look like the whole history.
  if (!received.some((event) => events.has(event.index))) events.clear();
  for (const event of received) events.set(event.index, event);
  const indexes = [...events.keys()].sort((a, b) => b - a);
  for (const index of indexes.splice(MAX_EVENTS)) events.delete(index);
  render('events', indexes, () => table(['Time (UTC)', 'Event', 'Member', 'Details'], indexes.map((index) => {
    const { at_unix_ms: at, what, member, message, who } = events.get(index);
    const actor = who === 'cluster' || message.includes(who) ? '' : ` (by ${who})`;
    return { cells: [dateTime(at), what, member, message + actor] };
  })));
}

// ---- Protocol details

function renderProtocol(state) {
  const { reign: epoch, lease, voters, durability, blocked } = state;
  const { rule: quorum } = durability;
  const quorumText = quorum && (quorum.k === 0 ? 'no acknowledgment required' : `ANY ${quorum.k} (${quorum.members.join(', ')})`);
  render('protocol', [
    ['Epoch', epoch && `${state.epoch}: ${epoch.holder}, timeline ${epoch.timeline}, ${epoch.phase}`
      + (epoch.ended_because ? ` (${epoch.ended_because})` : '')],
    ['Lease', lease.left_ms !== null && `${duration(lease.left_ms)} of ${duration(lease.length_ms)} left`],
    ['Fencing', lease.fence_in_ms !== null && `in ${duration(lease.fence_in_ms)} unless the lease is renewed`],
    ['Raft leader', voters.leader ?? 'none'],
    ['Fault tolerance', voters.tolerance],
    ['Synchronous quorum', quorum ? `${quorumText}, ${durability.is_proven ? 'verified' : 'not verified yet'}` : 'none'],
    ['Acknowledging commits', durability.confirming.join(', ') || 'no standby'],
    ['Durability', durability.losses.filter(Boolean).join('\n') || 'unknown'],
    ['Failover blocked', blocked && `waiting for ${blocked.missing.join(', ')}; at risk: ${blocked.at_risk}`],
  ], definitions);
  const forecast = state.if_primary_died.map((line) => line.text);
  render('forecast', forecast.length ? forecast : ['There is no primary.'], items);
  render('decisions', state.decisions.map(({ rule, text }) => [rule, text]), definitions);
}

// ---- Sign-in

// A token is never sent in plain text to a member that offers TLS.
function renderSignIn(state) {
  const needsTls = state.has_tls && location.protocol !== 'https:';
  document.documentElement.classList.toggle('has-role', state.has_role);
  byId('sign-in').hidden = state.has_role;
  byId('sign-in-form').hidden = needsTls;
  byId('needs-tls').hidden = !needsTls;
  byId('secure-page').href = location.href.replace(/^http:/, 'https:');
  byId('sign-out').hidden = !state.has_role || !sessionStorage.getItem(TOKEN_KEY);
}

function refuseToken() {
  sessionStorage.removeItem(TOKEN_KEY);
  render('sign-in-error', 'The token is unknown, has expired or has been revoked.');
}

byId('sign-in-form').addEventListener('submit', (event) => {
  event.preventDefault();
  const token = byId('token').value.trim();
  byId('token').value = '';
  if (!/^[ -~]+$/.test(token)) { refuseToken(); return; }
  sessionStorage.setItem(TOKEN_KEY, token);
  render('sign-in-error', '');
  refresh();
});

// The reload discards what the page has shown.
byId('sign-out').addEventListener('click', () => {
  sessionStorage.removeItem(TOKEN_KEY);
  location.reload();
});

// ---- Polling

function show(state) {
  renderSignIn(state);
  renderSummary(state);
  renderMembers(state);
  sampleLag(state);
  render('lag', lagSamples.at(-1).at, () => lagChart(state));
  render('footer', `Matriarch ${state.version}. This page is read-only; use clusterctl to make changes.`);
  if (!state.has_role) return;
  renderOperations(state);
  renderRecovery(state);
  renderBackups(state);
  renderJobs(state);
  renderHistory(state);
  addEvents(state.events);
  renderProtocol(state);
}

async function fetchState() {
  try {
    const token = sessionStorage.getItem(TOKEN_KEY);
    const headers = token ? { Authorization: `Bearer ${token}` } : {};
    const response = await fetch(`${pagePath}/state`, { headers, cache: 'no-store', signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
    const state = response.ok ? await response.json() : null;
    if (token && state?.has_role === false) refuseToken();
    return state;
  } catch {
    return null; // The banner reports a failure that persists.
  }
}

async function refresh() {
  if (isFetching) { isRefetchNeeded = true; return; }
  isFetching = true;
  requestedAt = Date.now();
  const state = await fetchState();
  isFetching = false;
  if (state) {
    show(state);
    latest = state;
    repliedAt = Date.now();
  }
  renderVerdict();
  if (isRefetchNeeded) { isRefetchNeeded = false; refresh(); }
}

// ---- Theme

const THEMES = ['auto', 'light', 'dark'];

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  byId('theme').textContent = `Theme: ${theme}`;
}

function savedTheme() {
  try {
    const saved = localStorage.getItem('matriarch-theme');
    return THEMES.includes(saved) ? saved : 'auto';
  } catch { return 'auto'; }
}

byId('theme').addEventListener('click', () => {
  const next = THEMES[(THEMES.indexOf(document.documentElement.dataset.theme) + 1) % THEMES.length];
  setTheme(next);
  try { localStorage.setItem('matriarch-theme', next); } catch { /* The choice lasts until the page is closed. */ }
});

setTheme(savedTheme());
refresh();
setInterval(() => {
  renderVerdict();
  const interval = latest?.primary ? POLL_MS : OUTAGE_POLL_MS;
  if (!document.hidden && Date.now() - requestedAt >= interval) refresh();
}, OUTAGE_POLL_MS);
document.addEventListener('visibilitychange', () => { if (!document.hidden) refresh(); });
