
'use strict';
(() => {
  const byId = id => document.getElementById(id);
  // What would reorder or hide text is shown as its code, as on a terminal. Text only ever becomes text.
  const hidden = /[\u0000-\u001f\u007f-\u009f\u00ad\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\u{e0000}-\u{e007f}]/gu;
  const clean = text => String(text).replace(hidden, one => `\\u{${one.codePointAt(0).toString(16)}}`);
  const add = (node, child) => {
    if (child === null || child === undefined || child === false || child === '') return;
    if (Array.isArray(child)) child.forEach(one => add(node, one));
    else node.append(child instanceof Node ? child : clean(child));
  };
  const el = (tag, attributes, ...children) => {
    const node = document.createElement(tag);
    for (const [name, value] of Object.entries(attributes || {})) if (value) node.setAttribute(name, clean(value));
    add(node, children);
    return node;
  };

  let status = null, offset = 0, heard = 0, opened = new Set(), drawn = {}, waiting = false, link = 'connecting';
  // The headline and the advice while the credentials are rejected. Without a status, a separate event announces that.
  let rejected = null, announced = byId('rejection').textContent;
  // What to do if no server responds, from the last status that had it.
  let outageAdvice = JSON.parse(byId('outage').textContent);
  const now = () => Date.now() + offset;
  const tones = { OK: 'ok', WARNING: 'warning', CRITICAL: 'critical', UNKNOWN: 'unknown' };
  const tone = word => tones[word] || 'unknown';
  const verdicts = { clear: 'ok', gone: 'unknown', unknown: 'unknown', suspect: 'warning', fault: 'critical' };
  const words = text => String(text).replaceAll('_', ' ');
  const forPeople = JSON.parse(byId('words').textContent);
  const verdict = word => forPeople.verdicts[word] || words(word);
  const [leaderless, noLeader] = forPeople.withoutLeader;
  const witness = word => forPeople.witnesses[word] || words(word);
  const causeText = word => forPeople.causes[word] || words(word);
  const known = value => (value === null || value === undefined ? '?' : String(value));
  const plural = (count, one) => `${count} ${one}${count === 1 ? '' : 's'}`;

  // The rule of `ShortNames::of_groups`, repeated here because the document carries only full names.
  const withoutSharedSuffix = names => {
    const suffixes = [...(names[0] || '').matchAll(/\.(?=\D)/g)].map(dot => names[0].slice(dot.index));
    const shared = suffixes.find(suffix => names.every(name => name.length > suffix.length && name.endsWith(suffix))) || '';
    return names.map(name => [name, name.slice(0, name.length - shared.length)]);
  };
  const shortNamesOf = groups => {
    const names = groups.map(one => one.peers.map(peer => peer.name).filter(Boolean));
    const isDistinct = map => new Set(map.values()).size === map.size && [...map].every(([full, short]) => full === short || !map.has(short));
    return [new Map(names.flatMap(withoutSharedSuffix)), new Map(withoutSharedSuffix(names.flat()))].find(isDistinct) || new Map();
  };
  let shortNames = new Map();
  const shortName = name => shortNames.get(name) ?? name;
  const serverName = (tag, name) => el(tag, { class: 'name', title: name }, shortName(name));
  const fullName = name => [serverName('span', name), el('span', { class: 'suffix' }, name.slice(shortName(name).length))];
  const withNames = (text, show = name => serverName('span', name)) =>
    text.split(/([\s,;()'"]|[.:](?=\s|$))/).map(word => (shortName(word) === word ? word : show(word)));

  const ago = ms => {
    const s = Math.max(0, Math.floor(ms / 1000));
    if (s < 60) return `${s} s`;
    if (s < 3600) return `${Math.floor(s / 60)} min ${s % 60} s`;
    if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor(s / 60) % 60} min`;
    return `${Math.floor(s / 86400)} d ${Math.floor(s / 3600) % 24} h`;
  };
  const age = (since, before, after) => {
    const at = Date.parse(since);
    if (Number.isNaN(at)) return clean(since);
    const node = el('time', { datetime: since, title: since, 'data-before': before, 'data-after': after });
    node.dataset.at = at;
    tick(node);
    return node;
  };
  const tick = node => {
    const text = `${node.dataset.before || ''}${ago(now() - Number(node.dataset.at))}${node.dataset.after || ''}`;
    if (node.textContent !== text) node.textContent = text;
  };
  const pill = (word, kind) => el('span', { class: `pill ${kind}` }, word);

  const copy = async (button, text) => {
    try {
      await navigator.clipboard.writeText(text);
    } catch {
      // Without the right to the clipboard the command is selected, to be copied by hand.
      const range = document.createRange();
      range.selectNodeContents(button.previousSibling);
      getSelection().removeAllRanges();
      getSelection().addRange(range);
      button.textContent = 'Selected';
      return;
    }
    button.textContent = 'Copied';
    setTimeout(() => { button.textContent = 'Copy'; }, 1500);
  };
  // The runbook page that shows what a `metawatch explain` command prints. Any other text has none.
  const pageOf = text => {
    const [, name, cause] = /^metawatch explain ([\w-]+)(?: (\w+))?$/.exec(text) || [];
    return name && `runbook.md?topic=${name}${cause ? `.${cause}` : ''}`;
  };
  const code = text => el('code', {}, pageOf(text) ? el('a', { href: pageOf(text) }, text) : text);
  const command = (text, key) => {
    const button = el('button', { type: 'button', 'aria-label': `Copy: ${text}`, 'data-key': `copy ${key}` }, 'Copy');
    button.addEventListener('click', () => copy(button, text));
    return el('div', { class: 'command' }, code(text), button);
  };
  const details = (key, title, ...children) => {
    const node = el('details', {}, el('summary', { 'data-key': `open ${key}` }, title), ...children);
    node.open = opened.has(key);
    node.addEventListener('toggle', () => { node.open ? opened.add(key) : opened.delete(key); });
    return node;
  };

  const said = (opinions, more, routes) => {
    const list = (entries, says) => Object.entries(entries).map(([name, word]) => el('div', {}, serverName('b', name), says(word)));
    return [...list(opinions, word => ` lists it as ${words(word)}`), more > 0 && el('div', {}, `and ${more} more`),
      ...list(routes, word => ` has ${word === 'held' ? 'a' : 'no'} route to it`)].filter(Boolean);
  };

  const number = (term, value, of, kind) => el('div', {}, el('dt', {}, term),
    el('dd', { class: kind }, value, of && el('span', { class: 'of' }, of)));
  const onHost = ({ instance }) => {
    const host = status.watchers?.find(one => one.instance === instance)?.host;
    return host ? ` on ${shortName(host)}` : '';
  };

  const head = () => {
    const lost = stale();
    const word = lost ? 'STALE' : status ? status.status : rejected ? 'UNKNOWN' : 'WAITING';
    document.title = status ? clean(`${word} · ${status.incidents.length ? status.summary : 'metawatch'}`) : 'metawatch';
    document.body.classList.toggle('stale', lost && Boolean(status));
    byId('head').className = `is-${lost ? 'unknown' : tone(word)}`;
    const facts = status ? [
      age(status.timestamp, 'updated ', ' ago'),
      status.system ? ` · system ${status.system}` : '', 
      status.source ? ` · from the active watcher${onHost(status.source)}` : '',
    ] : rejected ? '' : 'metawatch is still connecting, or the active watcher is not sending its status.';
    const banner = link === 'lost' ? 'metawatch is unreachable. This is the last known status.'
      : lost && status ? 'metawatch has stopped sending updates, so this status is out of date.' : '';
    // No incident carries this advice, because nothing can be judged while no server answers.
    const hearsNobody = link !== 'lost' && (!status || lost || status.epoch.heard === 0);
    const advice = hearsNobody && el('p', {}, prose(rejected ? `What to do: ${rejected[1]}.`
      : `If this continues, all servers may be down or unreachable. ${outageAdvice}.`));
    const [headline, ...rest] = status ? status.summary.split('; ') : [rejected ? rejected[0] : 'Waiting for the first poll'];
    return [
      el('span', { class: `word ${lost ? 'unknown' : tone(word)}` }, word),
      el('div', {}, el('h1', {}, withNames(headline)), rest.length > 0 && el('p', {}, rest.join('; ')),
        el('div', { class: 'soft small' }, facts), banner && el('div', { class: 'banner' }, banner), advice),
    ];
  };

  // Commands that a sentence mentions stand between backticks.
  const prose = (text, show) => text.split('`').map((part, at) => (at % 2 ? code(part) : withNames(part, show)));
  // As in `in_explanation`, names stay whole where the reader may have to restore an exact `server_name`.
  const namesFor = ({ cause }) => (['renamed', 'replaced', 'ghost', 'unlisted'].includes(cause?.kind) ? fullName : undefined);
  const reasons = one => {
    const because = (one.cause && one.cause.because) || [];
    const says = one.diagnosis.map(d => el('li', {}, serverName('b', d.server), withNames(`: ${d.says} (${d.asked})`)));
    return because.length + says.length > 0 && el('ul', {}, because.map(text => el('li', {}, withNames(text, namesFor(one)))), says);
  };
  // An older watcher's status has no `explain`.
  const explain = one => one.explain || `metawatch explain ${one.check}${one.cause && one.cause.kind !== 'unknown' ? ` ${one.cause.kind}` : ''}`;
  const UNFOLDED_STEPS = 3;
  const steps = (one, kind) => {
    const step = (advice, at) => el('li', {}, prose(advice.do, namesFor(one)), advice.command && command(advice.command, `${one.incident} ${at}`));
    const hasRunbook = one.advice.some(advice => advice.command?.startsWith('metawatch explain '));
    const all = [...one.advice, ...(hasRunbook ? [] : [{ do: 'read the runbook', command: explain(one) }])].map(step);
    const further = all.splice(UNFOLDED_STEPS);
    return [el('ol', { class: kind }, all),
      further.length > 0 && details(`steps ${one.incident}`, plural(further.length, 'more step'), el('ol', { start: UNFOLDED_STEPS + 1 }, further)),
      el('a', { class: 'entry', href: pageOf(explain(one)) || 'runbook.md', 'data-key': `runbook ${one.incident}` }, 'Open the runbook entry')];
  };
  const about = one => el('div', { class: 'soft small' }, age(one.since, 'open for '), ` · ${one.check}`,
    status.counts.groups > 1 && ` · group ${one.group}`, one.flaps > 0 && ` · fired ${one.flaps + 1} times in a row`,
    ` · incident ${one.incident}`);
  const isCritical = one => one.state === 'firing' && one.severity === 'critical';
  // The title of the page names the worst incident, so its card begins with what to do.
  const worstIncident = (one, parts) => {
    const why = [reasons(one), parts.map(part => [serverName('h4', part.name), reasons(part)])];
    return el('article', { class: `card incident ${isCritical(one) ? 'bad' : ''}` },
      el('h4', {}, 'What to do'), steps(one, 'first'),
      (why[0] || parts.length > 0) && details(`reasons ${one.incident}`, 'Evidence', why), about(one));
  };
  const otherIncident = one => el('article', { class: `card incident ${isCritical(one) ? 'bad' : ''}` },
    el('div', { class: 'top' }, isCritical(one) ? pill('CRITICAL', 'critical') : pill(one.state === 'firing' ? 'WARNING' : 'SUSPECTED', 'warning'),
      el('h3', {}, withNames(one.summary))),
    steps(one),
    reasons(one) && details(`reasons ${one.incident}`, 'Evidence', reasons(one)), about(one));
  const incidents = () => {
    const [worst, ...rest] = status.incidents;
    if (!worst) return [];
    // The title is about the outage then, so each card needs its own.
    if (status.epoch.heard === 0) return [el('h2', {}, 'Open incidents'), status.incidents.map(otherIncident)];
    // The table of the peers shows those that a lost quorum lacks.
    const isPart = one => worst.check === 'META_006' && worst.state === 'firing' && one.check === 'META_001'
      && one.group === worst.group && !one.evidence?.answers;
    const others = rest.filter(one => !isPart(one));
    const more = status.counts.incidents - status.incidents.length;
    return [worstIncident(worst, rest.filter(isPart)),
      others.length > 0 && [el('h2', {}, 'Other open incidents'), others.map(otherIncident)],
      more > 0 && el('p', { class: 'soft' }, `and ${plural(more, 'more incident')}`)];
  };

  const harms = ({ streams, consumers }, side = '') => [
    [`Streams unavailable${side}`, streams.unavailable, 'bad'], [`Consumers unavailable${side}`, consumers.unavailable, 'bad'],
    ['Streams degraded', streams.no_margin, 'warn'], ['Consumers degraded', consumers.no_margin, 'warn'],
  ];
  const assets = () => {
    const asset = (one, local) => el('li', {},
      el('b', { class: 'name' }, [one.account_name || one.account, one.stream, one.consumer].filter(Boolean).join('/')),
      one.state && ` is ${one.state}`, ` (${one.online} of ${plural(one.replicas, 'replica')} ${local ? 'reachable' : 'online'})`, one.reason && `: ${one.reason}`);
    const hurt = ({ group, impact, local }) => [
      el('dl', { class: 'numbers' }, harms(impact, local ? ' from here' : '').filter(([, count]) => count > 0).map(([term, count, kind]) =>
        number(term, count, !impact.complete && ' or more', kind))),
      details(`assets ${group}`, 'Most affected streams and consumers', el('ul', { class: 'notes said' }, (impact.worst || []).map(one => asset(one, local))),
        el('p', { class: 'soft small' }, prose(`Based on the stream list from ${ago(impact.age_ms)} ago. Run \`metawatch impact\` to list everything that is affected.`)))];
    const progress = one => el('label', {}, one.summary,
      el('progress', { max: 100, value: one.state !== 'unknown' && String(one.percent) }));
    // META_109 reports lost messages.
    const behind = one => one.catch_up.filter(peer => !peer.lost_messages || peer.streams > 0 || peer.lacking > 0);
    const cards = (status.assets || []).filter(one => one.summary || behind(one).length).map(one => el('article', { class: 'card' },
      status.counts.groups > 1 && el('h3', {}, 'Meta group ', el('span', { class: 'name' }, one.group)),
      one.summary && hurt(one), behind(one).map(progress)));
    return cards.length ? [el('h2', {}, 'Streams and consumers'), cards] : [];
  };

  const peer = (group, one) => {
    const kind = verdicts[one.verdict] || 'unknown';
    const lines = said(one.opinions, one.more_opinions, one.routes);
    const against = one.witnesses.length ? one.witnesses.map(word => el('div', {}, witness(word))) : one.says;
    const name = one.name === null ? `peer ${one.id}` : one.name;
    return el('tr', {},
      el('td', {}, el('b', { class: `name ${kind === 'ok' ? '' : `fg-${kind}`}` }, fullName(name))),
      el('td', { 'data-label': 'Cluster' }, el('span', { class: 'name' }, one.cluster || '–')),
      el('td', {}, one.state),
      el('td', { class: 'num', 'data-label': 'Last seen' }, one.contact),
      el('td', { class: 'num', 'data-label': 'Lag' }, one.lag === null ? '–' : one.lag),
      el('td', { class: 'verdict' }, pill(one.verdict === 'unknown' && one.state === leaderless ? noLeader : verdict(one.verdict), kind), one.cause && el('span', { class: 'cause' }, causeText(one.cause))),
      el('td', { class: 'wide' }, against && el('div', { class: 'said' }, against),
        lines.length > 0 && details(`peer ${group.group} ${one.id}`, 'What other servers report', el('div', { class: 'said' }, lines))));
  };
  const group = (one, incidents) => {
    // Don't promise to tolerate a failure if a replica is broken, or a silent peer's disk may be hung.
    const mayBeTooHigh = one.online > one.answering || incidents.some(it => it.check === 'META_107' && it.group === one.group);
    const left = one.failures_left > 0 && mayBeTooHigh ? null : one.failures_left;
    const dots = one.peers.slice(0, 24).map(peer => el('i', {
      class: `fg-${verdicts[peer.verdict] || 'unknown'} ${peer.verdict === 'clear' ? '' : 'hollow'}`,
      title: `${peer.name === null ? peer.id : peer.name}: ${verdict(peer.verdict)}`,
    }));
    const where = [one.clusters.length ? `${one.clusters.length === 1 ? 'cluster' : 'clusters'} ${one.clusters.join(', ')}` : '',
      one.domain ? `domain ${one.domain}` : '', one.rescue ? 'quorum lowered by an operator (rescue)' : '',
      one.leader && !one.complete ? "the leader's peer list is incomplete" : ''].filter(Boolean).join(' · ');
    const heads = ['Peer', 'Cluster', 'State', 'Last seen', 'Lag', 'Status', 'Evidence'];
    return el('article', { class: 'card' },
      el('div', { class: 'top' }, pill(one.status, tone(one.status)),
        el('h3', {}, 'Meta group ', el('span', { class: 'name' }, one.group)), el('div', { class: 'dots', 'aria-hidden': 'true' }, dots)),
      el('div', { class: 'soft small' }, where),
      el('dl', { class: 'numbers' },
        one.leader ? number('Leader', serverName('span', one.leader)) : number('Leader', one.answering > 0 ? 'none' : 'unknown', '', 'bad'),
        one.online === null ? number('Responding', one.answering, ` of ${known(one.size)}`) : number('Online', one.online, ` of ${known(one.size)}`),
        number('Quorum', known(one.quorum)),
        left !== null && left >= 0 && number('Can tolerate', left, left === 1 ? ' failure' : ' failures', left === 0 && one.size > 2 && 'bad'),
        one.online !== null && one.answering !== one.online && number('Responding', one.answering)),
      one.leaderless !== 'no leader' && one.leaderless && el('p', { class: 'soft small' }, one.leaderless),
      el('table', {}, el('thead', {}, el('tr', {}, heads.map(text =>
        el('th', { scope: 'col', class: text === 'Last seen' || text === 'Lag' ? 'num' : '' }, text)))),
      el('tbody', {}, one.peers.map(row => peer(one, row)))),
      one.more_peers > 0 && el('p', { class: 'soft small' }, `and ${one.more_peers} more peers`));
  };
  const groups = () => {
    if (rejected) return [];
    const { counts } = status;
    const more = counts.groups - status.groups.length;
    const title = counts.groups === 1 ? 'Meta group' : `${counts.groups} meta groups, ${counts.groups_not_ok} not OK`;
    return [el('h2', {}, title), status.groups.map(one => group(one, status.incidents)),
      counts.groups === 0 && el('p', { class: 'card' }, 'No server has reported a meta group.'),
      more > 0 && el('p', { class: 'soft' }, `and ${more} more (the worst are shown first)`)];
  };

  const spans = [['10 min', 6e5], ['1 h', 36e5], ['24 h', 864e5], ['7 d', 6048e5]];
  let chosen = 0;
  const date = at => new Date(at).toLocaleString([], { month: 'short', day: 'numeric', hour: '2-digit', minute: '2-digit', second: '2-digit', hourCycle: 'h23' });
  const gravity = record => (record.fired && record.severity === 'critical' ? 'critical' : 'warning');
  // Each time that an incident was open has its own times, cause, severity and impact.
  const periods = record => record.periods.map((period, place) => {
    const next = record.periods[place + 1];
    const own = period.summary === undefined ? {} : { cause: undefined, impact: undefined };
    return { ...record, ...own, ended: undefined, ...period, ...(next && { end_unknown: true, updated: next.since, reason: undefined }) };
  });
  // One whose end nobody saw is drawn up to the last event.
  const end = record => (record.ended || record.end_unknown ? Date.parse(record.ended || record.updated) : now());
  const timeline = (records, span) => {
    const tracks = new Map();
    const track = (group, id, name) => {
      const key = JSON.stringify([group, id]);
      if (!tracks.has(key)) tracks.set(key, [status.counts.groups > 1 ? `${group}: ${shortName(name)}` : shortName(name), el('div', { class: 'track' })]);
      return tracks.get(key)[1];
    };
    const hurt = status.groups.filter(one => records.some(record => record.group === one.group));
    for (const one of hurt) for (const peer of one.peers) track(one.group, peer.id, peer.name ?? `peer ${peer.id}`);
    const back = at => Math.min(100, Math.max(0, (now() - at) / span * 100));
    for (const record of records) {
      const [from, to] = [Date.parse(record.since), end(record)];
      const title = `${date(from)}, ${ago(to - from)}: ${record.summary}`;
      const bar = el('span', { class: `fg-${gravity(record)}`, role: 'img', title });
      Object.assign(bar.style, { right: `${back(to)}%`, width: `${back(from) - back(to)}%` });
      track(record.group, record.peer, record.peer ? record.name : 'whole group').append(bar);
    }
    const rows = [...tracks.values()].sort(([one], [other]) => one.localeCompare(other, [], { numeric: true }));
    return el('div', { class: 'timeline' }, rows.map(([name, bars]) => [el('b', { class: 'name' }, name), bars]),
      el('div', { class: 'axis' }, el('span', {}, date(now() - span)), el('span', {}, 'now')));
  };
  const past = record => {
    const verb = ['META_007', 'META_109'].includes(record.check) ? 'reported for'
      : record.reason === 'removed' ? 'removed from the meta group after' : 'lasted';
    const lasted = record.ended ? `${verb} ${ago(end(record) - Date.parse(record.since))}` : 'resolution not seen';
    const harm = record.impact ? harms(record.impact).filter(([, count]) => count > 0) : [];
    const facts = [record.check, status.counts.groups > 1 && `group ${record.group}`, record.cause && causeText(record.cause),
      ...(record.lost || []), ...harm.map(([term, count]) => `${term.toLowerCase()}: ${record.impact.complete ? '' : 'at least '}${count}`)];
    return el('li', {}, el('time', { class: 'soft small', title: record.since, datetime: record.since }, date(record.since)),
      el('span', {}, pill(gravity(record).toUpperCase(), gravity(record))),
      el('span', { class: 'what', title: record.summary }, withNames(record.summary.split('; ')[0]), el('div', { class: 'soft small' }, lasted, facts.map(fact => fact && ` · ${fact}`))));
  };
  const history = () => {
    const all = (status.history?.incidents || []).flatMap(periods).sort((one, other) => Date.parse(one.since) - Date.parse(other.since));
    if (!all.length) return [];
    const reach = Math.min(864e5, Math.max(...all.map(record => now() - Date.parse(record.since))));
    const span = chosen || (spans.find(([, ms]) => ms >= reach) || spans[2])[1];
    const records = all.filter(record => end(record) >= now() - span).reverse();
    const choice = ([label, ms]) => {
      const button = el('button', { type: 'button', 'aria-pressed': String(ms === span), 'data-key': `span ${ms}` }, label);
      button.addEventListener('click', () => { chosen = ms; soon(); });
      return button;
    };
    // What is open stands at the top of the page.
    const over = records.filter(record => record.ended || record.end_unknown);
    const list = some => el('ol', { class: 'events past' }, some.map(past));
    return [el('h2', {}, 'History'), el('div', { class: 'card' }, el('div', { class: 'spans' }, spans.map(choice)),
      records.length ? timeline(records, span) : el('p', { class: 'soft' }, 'No incidents were recorded in this period.'),
      list(over.slice(0, 8)), over.length > 8 && details('history', `${over.length - 8} earlier`, list(over.slice(8))),
      status.history.left_out > 0 && el('p', { class: 'soft small' }, `${status.history.left_out} more not shown. See `, el('code', {}, 'metawatch history')))];
  };

  const recent = () => {
    if (!status.recent.length) return [];
    const line = one => {
      const over = one.state === 'resolved' && one.reason !== 'removed';
      const lost = one.reason === 'forgotten' || one.reason === 'displaced';
      const word = over ? (lost ? 'UNKNOWN' : 'OK') : one.state === 'firing' && one.severity === 'critical' ? 'CRITICAL' : 'WARNING';
      const at = new Date(Date.parse(one.at));
      const time = Number.isNaN(at.getTime()) ? one.at : at.toLocaleTimeString([], { hourCycle: 'h23' });
      return el('li', {}, el('time', { class: 'soft small', title: one.at, datetime: one.at }, time),
        el('span', {}, pill(word, tone(word))), el('span', { class: 'what' }, withNames(one.summary)));
    };
    const events = el('ol', { class: 'events' }, status.recent.map(line));
    // Those of open incidents repeat what stands above them.
    return [el('h2', {}, 'Recent events'), el('div', { class: 'card' },
      status.incidents.length ? details('events', plural(status.recent.length, 'event'), events) : events)];
  };
  const notes = () => {
    const { missing, expected, heard } = status.epoch;
    const more = expected - heard - missing.length;
    const silent = missing.join(', ') + (more > 0 ? ` and ${more} more` : '');
    const isListed = name => status.groups.some(one => one.peers.some(peer => peer.name === name && peer.verdict !== 'clear'));
    const all = [!missing.every(isListed) ? `no response from ${silent}` : '', ...status.notes].filter(Boolean);
    return all.length ? [el('h2', {}, 'Notes'), el('div', { class: 'card' }, el('ul', { class: 'notes' }, all.map(text => el('li', {}, text))))] : [];
  };
  const watchers = () => {
    if (!(status.watchers?.length > 1)) return [];
    const row = one => el('tr', {},
      el('td', {}, serverName('b', one.host || '?'), one.instance === status.watcher.instance && ' (this page)'),
      el('td', { class: 'verdict' }, one.role === 'active' ? pill('active', 'ok') : words(one.role)),
      el('td', { class: 'wide', 'data-label': 'Name' }, one.name),
      el('td', { class: 'wide', 'data-label': 'Connected to' }, one.server ? serverName('span', one.server) : '–'),
      el('td', { class: 'wide', 'data-label': 'Last seen' }, age(one.heard, '', ' ago')));
    const heads = ['Host', 'Role', 'Name', 'Connected to', 'Last seen'].map(text => el('th', { scope: 'col' }, text));
    const more = status.watcher.publishing.watchers - status.watchers.length;
    return [el('h2', {}, 'All watchers'), el('div', { class: 'card' },
      el('table', {}, el('thead', {}, el('tr', {}, heads)), el('tbody', {}, status.watchers.map(row))),
      more > 0 && el('p', { class: 'soft small' }, `and ${more} more`))];
  };
  const watcher = () => {
    const one = status.watcher;
    const fact = (term, value, bad) => el('div', {}, el('dt', {}, term), el('dd', { class: bad ? 'bad' : '' }, value));
    const p = one.publishing;
    const results = { all_heard: 'finished', quiet: 'no more replies', deadline: 'timed out', full: 'too many replies', denied: 'permission denied' };
    const troubles = p ? [p.lost > 0 && fact('Events lost', p.lost, true), p.unsaved && fact('State file', 'cannot be written', true),
      !p.connected && fact('Alert connection', 'lost', true)].filter(Boolean) : [];
    const counters = el('dl', { class: 'facts' },
      p && fact('Watchers', p.watchers), fact('Uptime', age(one.since)), fact('Polls', one.epochs),
      one.blind_epochs > 0 && fact('Failed polls', one.blind_epochs, true),
      fact('Last poll', `${status.epoch.heard} of ${status.epoch.expected} servers in ${status.epoch.elapsed_ms} ms`),
      fact('Poll result', results[status.epoch.ended] || words(status.epoch.ended)),
      fact('Replies', one.replies), fact('Late replies', one.late), fact('Rejected replies', one.rejected, one.rejected > 0),
      fact('Duplicate replies', one.duplicate), one.conflicting > 0 && fact('Conflicting replies', one.conflicting, true),
      one.dropped > 0 && fact('Dropped replies', one.dropped, true),
      p && [fact('Events sent', p.sent), fact('Events queued', p.waiting),
        Object.entries(p.losses).map(([kind, count]) => fact(`Lost: ${words(kind)}`, count, true)),
        fact('Subjects', `${p.prefix}.>`)]);
    return [el('h2', {}, 'This watcher'), el('div', { class: 'card' },
      el('dl', { class: 'facts' }, fact('Name', one.name + onHost(one)), p && fact('Role', words(p.role)), troubles),
      details('counters', 'Counters', counters))];
  };

  // Draws what has changed, and leaves the focus where it was.
  const draw = () => {
    waiting = false;
    const focused = document.activeElement && document.activeElement.dataset.key;
    byId('head').replaceChildren(...[].concat(head()).filter(Boolean));
    if (status) {
      const parts = {
        incidents: [incidents, [status.incidents, status.counts, status.epoch.heard === 0]], groups: [groups, [status.groups, status.counts, rejected]],
        assets: [assets, status.assets], watchers: [watchers, status.watchers],
        history: [history, [status.history?.incidents, chosen, Math.floor(now() / 5000)]],
        recent: [recent, [status.recent, status.incidents.length]], notes: [notes, [status.notes, status.groups, status.epoch.missing, status.epoch.expected - status.epoch.heard]], watcher: [watcher, [status.watcher, status.epoch]],
      };
      for (const [id, [make, of]] of Object.entries(parts)) {
        const text = JSON.stringify([of, [...shortNames].sort()]);
        if (drawn[id] === text) continue;
        drawn[id] = text;
        const node = document.createDocumentFragment();
        add(node, make());
        byId(id).replaceChildren(node);
      }
    } else {
      // What was shown before is the past.
      for (const id of Object.keys(drawn)) byId(id).replaceChildren();
      drawn = {};
    }
    if (focused) for (const node of document.querySelectorAll('[data-key]')) if (node.dataset.key === focused) { node.focus({ preventScroll: true }); break; }
  };
  const soon = () => {
    if (waiting || document.hidden) return;
    waiting = true;
    requestAnimationFrame(draw);
  };
  const stale = () => link === 'lost' || (status !== null && performance.now() - heard > Math.max(10000, 4 * status.interval_ms));
  let wasStale = false;
  setInterval(() => {
    if (document.hidden) return;
    if (stale() !== wasStale) { wasStale = !wasStale; soon(); }
    document.querySelectorAll('time[data-at]').forEach(tick);
  }, 1000);
  document.addEventListener('visibilitychange', soon);

  const take = text => {
    let next;
    try { next = JSON.parse(text); } catch { return; }
    // A reserve repeats the last state that it got.
    const repeats = next !== null && next.timestamp === status?.timestamp;
    if (!repeats) heard = performance.now();
    status = next;
    rejected = forPeople.rejections[next ? next.credentials_rejected : announced];
    announced = '';
    if (next === null) return soon();
    outageAdvice = next.outage_advice ?? outageAdvice;
    shortNames = shortNamesOf(status.groups);
    const keys = new Set(status.groups.flatMap(one => one.peers.map(peer => `peer ${one.group} ${peer.id}`)).concat(status.incidents.flatMap(one => [`steps ${one.incident}`, `reasons ${one.incident}`])));
    opened = new Set([...opened].filter(key => keys.has(key) || !/^(peer|steps|reasons) /.test(key)));
    const at = Date.parse(status.timestamp);
    if (!repeats && !Number.isNaN(at)) offset = at - Date.now();
    soon();
  };
  let source = null;
  const connect = () => {
    source = new EventSource('events');
    source.addEventListener('rejection', event => { announced = JSON.parse(event.data); });
    source.addEventListener('status', event => { link = 'up'; take(event.data); });
    source.addEventListener('error', () => {
      // metawatch ends every stream after an hour, and the browser opens the next one after 2 s.
      setTimeout(() => {
        if (source.readyState === EventSource.OPEN) return;
        link = 'lost';
        soon();
      }, 3000);
      // A refusal ends the source for good; after a lost connection it comes back by itself.
      if (source.readyState === EventSource.CLOSED) setTimeout(connect, 5000);
    });
  };
  take(byId('status').textContent);
  draw();
  connect();
})();
