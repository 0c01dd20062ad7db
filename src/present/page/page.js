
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

  // Replaces only the characters that differ, so that a selection in the others survives.
  const patchText = (node, text) => {
    const old = node.data, shortest = Math.min(old.length, text.length);
    if (old === text) return;
    let start = 0, end = 0;
    while (start < shortest && old[start] === text[start]) start += 1;
    while (end < shortest - start && old.at(-1 - end) === text.at(-1 - end)) end += 1;
    node.replaceData(start, old.length - start - end, text.slice(start, text.length - end));
  };
  const patchAttributes = (node, wanted) => {
    // Only the reader opens and closes a section.
    for (const name of new Set([...node.getAttributeNames(), ...wanted.getAttributeNames()])) {
      const value = wanted.getAttribute(name);
      if (name === 'open' || value === node.getAttribute(name)) continue;
      if (value === null) node.removeAttribute(name);
      // The content security policy forbids setting a style as an attribute.
      else if (name === 'style') node.style.cssText = value;
      else node.setAttribute(name, value);
    }
  };
  // Gives `parent` the content of `wanted`, but keeps the nodes that it can, because a selection, the focus and a click
  // in progress end with their node. Siblings are matched by their tag and `data-key`, and then by their order.
  const patch = (parent, wanted) => {
    const identity = node => `${node.nodeName} ${node.dataset?.key ?? ''}`;
    const unused = new Map();
    for (const node of parent.childNodes) unused.set(identity(node), [...(unused.get(identity(node)) ?? []), node]);
    const pairs = [...wanted.childNodes].map(fresh => [unused.get(identity(fresh))?.shift() ?? fresh, fresh]);
    for (const node of [...unused.values()].flat()) node.remove();
    let next = parent.firstChild;
    for (const [node, fresh] of pairs) {
      if (node === next) next = next.nextSibling;
      else parent.insertBefore(node, next);
      if (node.isEqualNode(fresh)) continue;
      if (node instanceof Text) patchText(node, fresh.data);
      else {
        patchAttributes(node, fresh);
        patch(node, fresh);
      }
    }
  };

  let status = null, offset = 0, heard = 0, isUnreachable = false;
  // The headline and the advice while the credentials are rejected.
  let rejected = null;
  // What to do if no server responds, from the last status that had it.
  let outageAdvice = '';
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
  const age = (since, before = '', after = '') => {
    const at = Date.parse(since);
    return Number.isNaN(at) ? since : el('time', { datetime: since, title: since }, `${before}${ago(now() - at)}${after}`);
  };
  const pill = (word, kind) => el('span', { class: `pill ${kind}` }, word);

  // The command whose button was pressed last, and the label that reports the result.
  let copied = null;
  const copy = async (button, text) => {
    let label = 'Copied';
    try {
      await navigator.clipboard.writeText(text);
    } catch {
      // Plain HTTP has no Clipboard API, but can still copy a selection.
      getSelection().selectAllChildren(button.previousSibling);
      if (!document.execCommand('copy')) label = 'Selected';
    }
    copied = { text, label, until: performance.now() + 1500 };
    draw();
  };
  // The runbook page that shows what a `metawatch explain` command prints, or its plan for an incident. Any other
  // text has none.
  const pageOf = (text, incident) => {
    const [, name, cause] = /^metawatch explain ([\w-]+)(?: (\w+))?$/.exec(text) || [];
    const parts = incident ? [name, cause, encodeURIComponent(incident)] : [name, cause].filter(Boolean);
    return name && `runbook.md?topic=${parts.join('.')}`;
  };
  const code = text => el('code', {}, pageOf(text) ? el('a', { href: pageOf(text) }, text) : text);
  const command = text => {
    const label = copied?.text === text && performance.now() < copied.until ? copied.label : 'Copy';
    const button = el('button', { type: 'button', 'aria-label': `Copy: ${text}` }, label);
    button.addEventListener('click', () => copy(button, text));
    return el('div', { class: 'command', 'data-key': text }, code(text), button);
  };
  const details = (key, title, ...children) => el('details', { 'data-key': key }, el('summary', {}, title), ...children);

  const said = (opinions, more, routes) => {
    const list = (entries, says) => Object.entries(entries).map(([name, word]) => el('div', {}, serverName('b', name), says(word)));
    return [...list(opinions, word => ` lists it as ${words(word)}`), more > 0 && el('div', {}, `and ${more} more`),
      ...list(routes, word => ` has ${word === 'held' ? 'a' : 'no'} route to it`)].filter(Boolean);
  };

  const number = (term, value, of, kind) => el('div', { 'data-key': term }, el('dt', {}, term),
    el('dd', { class: kind }, value, of && el('span', { class: 'of' }, of)));
  const onHost = ({ instance }) => {
    const host = status.watchers?.find(one => one.instance === instance)?.host;
    return host ? ` on ${shortName(host)}` : '';
  };

  const HEADLINED_OTHERS = 2;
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
    const banner = isUnreachable ? 'metawatch is unreachable. This is the last known status.'
      : lost && status ? 'metawatch has stopped sending updates, so this status is out of date.' : '';
    // No incident carries this advice, because nothing can be judged while no server answers.
    const hearsNobody = !isUnreachable && (!status || lost || status.epoch.heard === 0);
    const advice = hearsNobody && el('p', { 'data-key': 'advice' }, prose(rejected ? `What to do: ${rejected[1]}.`
      : `If this continues, all servers may be down or unreachable. ${outageAdvice}.`));
    const [headline, ...rest] = status ? status.summary.split('; ') : [rejected ? rejected[0] : 'Waiting for the first poll'];
    const others = status && status.epoch.heard > 0 ? otherIncidents().slice(0, HEADLINED_OTHERS) : [];
    return [
      el('span', { class: `word ${lost ? 'unknown' : tone(word)}` }, word),
      el('div', {}, el('h1', {}, withNames(headline)), rest.length > 0 && el('p', {}, rest.join('; ')),
        others.map(one => el('p', { 'data-key': one.incident }, 'Also open: ', withNames(one.summary))),
        el('div', { class: 'soft small' }, facts), banner && el('div', { class: 'banner' }, banner), advice),
    ];
  };

  // Commands that a sentence mentions stand between backticks.
  const prose = (text, show) => text.split('`').map((part, at) => (at % 2 ? code(part) : withNames(part, show)));
  // As in `in_explanation`, names stay whole where the reader may have to restore an exact `server_name`.
  const namesFor = ({ cause }) => (['renamed', 'replaced', 'ghost', 'unlisted'].includes(cause?.kind) ? fullName : undefined);
  const assetName = one => [one.account_name || one.account, one.stream, one.consumer].filter(Boolean).join('/');
  const assetItem = (one, ...text) => el('li', { 'data-key': assetName(one) }, el('b', { class: 'name' }, assetName(one)), text);
  // An older watcher's status has no `asset_lists`.
  const listsOf = group => status.asset_lists?.find(one => one.group === group);
  const omitted = (listed, more) => more > 0 && el('p', { class: 'soft small' },
    prose(`${listed.length > 0 ? `Showing ${listed.length} of ${listed.length + more}` : `${more} in total`}. Run \`metawatch impact\` for more details.`));
  const reasons = one => {
    const lists = listsOf(one.group), losses = one.check === 'META_109' && lists, lost = losses ? losses.lost : [];
    // The cause repeats the first few of the losses.
    const because = (one.cause?.because || []).filter(text => !lost.some(it => text === `${assetName(it)}: ${it.reason}`));
    const items = [
      losses && losses.restarted.map(name => el('li', {}, serverName('b', name), ' restarted and came back without messages that it had stored')),
      because.map(text => el('li', {}, withNames(text, namesFor(one)))),
      lost.map(it => assetItem(it, `: ${it.reason}`)),
      one.diagnosis.map(d => el('li', {}, serverName('b', d.server), withNames(`: ${d.says} (${d.asked})`))),
    ].flat().filter(Boolean);
    const affected = one.check === 'META_107' && lists ? lists.affected.length + lists.more_affected : 0;
    return items.length > 0 && [el('ul', {}, items), losses && omitted(lost, losses.more_lost),
      affected > because.length && el('p', { class: 'soft small' }, `${affected} are affected in total. See `, el('a', { href: '#assets' }, 'Streams and consumers'), '.')];
  };
  // An older watcher's status has no `explain`.
  const explain = one => one.explain || `metawatch explain ${one.check}${one.cause && one.cause.kind !== 'unknown' ? ` ${one.cause.kind}` : ''}`;
  const UNFOLDED_STEPS = 3;
  const steps = (one, kind) => {
    const step = advice => el('li', {}, prose(advice.do, namesFor(one)), advice.command && command(advice.command));
    const hasRunbook = one.advice.some(advice => advice.command?.startsWith('metawatch explain '));
    const all = [...one.advice, ...(hasRunbook ? [] : [{ do: 'read the runbook', command: explain(one) }])].map(step);
    const further = all.splice(UNFOLDED_STEPS);
    return [el('ol', { class: kind }, all),
      further.length > 0 && details('steps', plural(further.length, 'more step'), el('ol', { start: UNFOLDED_STEPS + 1 }, further)),
      el('a', { class: 'entry', href: pageOf(explain(one), one.incident) || 'runbook.md' }, 'Open the runbook entry')];
  };
  const about = one => el('div', { class: 'soft small' }, age(one.since, 'open for '), ` · ${one.check}`,
    status.counts.groups > 1 && ` · group ${one.group}`, one.flaps > 0 && ` · fired ${one.flaps + 1} times in a row`,
    ` · incident ${one.incident}`);
  const isCritical = one => one.state === 'firing' && one.severity === 'critical';
  const incidentCard = (one, ...children) => el('article', { class: `card incident ${isCritical(one) ? 'bad' : ''}`, 'data-key': one.incident }, children);
  // The title of the page names the worst incident, so its card begins with what to do.
  const worstIncident = (one, parts) => {
    const why = [reasons(one), parts.map(part => [serverName('h4', part.name), reasons(part)])];
    return incidentCard(one,
      el('h4', {}, 'What to do'), steps(one, 'first'),
      (why[0] || parts.length > 0) && details('evidence', 'Evidence', why), about(one));
  };
  const otherIncident = one => incidentCard(one,
    el('div', { class: 'top' }, isCritical(one) ? pill('CRITICAL', 'critical') : pill(one.state === 'firing' ? 'WARNING' : 'SUSPECTED', 'warning'),
      el('h3', {}, withNames(one.summary))),
    steps(one),
    reasons(one) && details('evidence', 'Evidence', reasons(one)), about(one));
  // The table of the peers shows those that a lost quorum lacks.
  const isPart = one => {
    const [worst] = status.incidents;
    return worst.check === 'META_006' && worst.state === 'firing' && one.check === 'META_001' && one.group === worst.group && !one.evidence?.answers;
  };
  const otherIncidents = () => status.incidents.slice(1).filter(one => !isPart(one));
  const incidents = () => {
    const [worst, ...rest] = status.incidents;
    if (!worst) return [];
    // The title is about the outage then, so each card needs its own.
    if (status.epoch.heard === 0) return [el('h2', {}, 'Open incidents'), status.incidents.map(otherIncident)];
    const others = otherIncidents();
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
    const asset = (one, local) => assetItem(one,
      one.state && ` is ${one.state}`, ` (${one.online} of ${plural(one.replicas, 'replica')} ${local ? 'reachable' : 'online'})`, one.reason && `: ${one.reason}`);
    const hurt = ({ group, impact, local }) => {
      const { affected = impact.worst || [], more_affected: more } = listsOf(group) ?? {};
      return [el('dl', { class: 'numbers' }, harms(impact, local ? ' from here' : '').filter(([, count]) => count > 0).map(([term, count, kind]) =>
        number(term, count, !impact.complete && ' or more', kind))),
      details('assets', 'Affected streams and consumers', el('ul', { class: 'notes said' }, affected.map(one => asset(one, local))), omitted(affected, more),
        el('p', { class: 'soft small' }, `Based on the stream list from ${ago(impact.age_ms)} ago.`))];
    };
    const progress = one => el('label', {}, one.summary,
      el('progress', { max: 100, value: one.state !== 'unknown' && String(one.percent) }));
    // META_109 reports lost messages.
    const behind = one => one.catch_up.filter(peer => !peer.lost_messages || peer.streams > 0 || peer.lacking > 0);
    const cards = (status.assets || []).filter(one => one.summary || behind(one).length).map(one => el('article', { class: 'card', 'data-key': one.group },
      status.counts.groups > 1 && el('h3', {}, 'Meta group ', el('span', { class: 'name' }, one.group)),
      one.summary && hurt(one), behind(one).map(progress)));
    return cards.length ? [el('h2', {}, 'Streams and consumers'), cards] : [];
  };

  const peer = one => {
    const kind = verdicts[one.verdict] || 'unknown';
    const lines = said(one.opinions, one.more_opinions, one.routes);
    const against = one.witnesses.length ? one.witnesses.map(word => el('div', {}, witness(word))) : one.says;
    const name = one.name === null ? `peer ${one.id}` : one.name;
    return el('tr', { 'data-key': one.id },
      el('td', {}, el('b', { class: `name ${kind === 'ok' ? '' : `fg-${kind}`}` }, fullName(name))),
      el('td', { 'data-label': 'Cluster' }, el('span', { class: 'name' }, one.cluster || '–')),
      el('td', {}, one.state),
      el('td', { class: 'num', 'data-label': 'Last seen' }, one.contact),
      el('td', { class: 'num', 'data-label': 'Lag' }, one.lag === null ? '–' : one.lag),
      el('td', { class: 'verdict' }, pill(one.verdict === 'unknown' && one.state === leaderless ? noLeader : verdict(one.verdict), kind), one.cause && el('span', { class: 'cause' }, causeText(one.cause))),
      el('td', { class: 'wide' }, against && el('div', { class: 'said' }, against),
        lines.length > 0 && details('reports', 'What other servers report', el('div', { class: 'said' }, lines))));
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
    return el('article', { class: 'card', 'data-key': one.group },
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
      el('tbody', {}, one.peers.map(peer))),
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
  const dateFormat = new Intl.DateTimeFormat([], { month: 'short', day: 'numeric', hour: '2-digit', minute: '2-digit', second: '2-digit', hourCycle: 'h23' });
  const date = at => (Number.isNaN(new Date(at).getTime()) ? '?' : dateFormat.format(new Date(at)));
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
    return el('li', { 'data-key': `${record.incident} ${record.since}` }, el('time', { class: 'soft small', title: record.since, datetime: record.since }, date(record.since)),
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
      button.addEventListener('click', () => { chosen = ms; draw(); });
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
      // A past event says nothing about the present, so none is green. An older watcher's events have no `status`.
      const label = one.status && one.status !== 'OK' ? pill(one.status, tone(one.status)) : pill(one.state.toUpperCase(), 'neutral');
      const at = new Date(Date.parse(one.at));
      const time = Number.isNaN(at.getTime()) ? one.at : at.toLocaleTimeString([], { hourCycle: 'h23' });
      return el('li', { 'data-key': `${one.incident} ${one.seq}` }, el('time', { class: 'soft small', title: one.at, datetime: one.at }, time),
        el('span', {}, label), el('span', { class: 'what' }, withNames(one.summary)));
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
    const row = one => el('tr', { 'data-key': one.instance },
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
    const fact = (term, value, bad) => el('div', { 'data-key': term }, el('dt', {}, term), el('dd', { class: bad ? 'bad' : '' }, value));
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

  const sections = { incidents, assets, groups, history, recent, notes, watchers, watcher };
  const draw = () => {
    const show = (id, content) => {
      const wanted = el('div', {}, content);
      wanted.normalize();
      patch(byId(id), wanted);
    };
    show('head', head());
    for (const [id, make] of Object.entries(sections)) show(id, status && make());
  };
  const stale = () => isUnreachable || (status !== null && performance.now() - heard > Math.max(10000, 4 * status.interval_ms));

  const take = (next, rejection) => {
    // A request between two polls gets the same status again, and a reserve repeats the last one that it got.
    const repeats = next !== null && next.timestamp === status?.timestamp;
    if (!repeats) heard = performance.now();
    status = next;
    rejected = forPeople.rejections[rejection];
    if (next === null) return;
    outageAdvice = next.outage_advice ?? outageAdvice;
    shortNames = shortNamesOf(status.groups);
    const at = Date.parse(status.timestamp);
    if (!repeats && !Number.isNaN(at)) offset = at - Date.now();
  };
  // Takes the data that is embedded in a copy of this page.
  const takePage = page => {
    const embedded = id => page.getElementById(id).textContent;
    const next = JSON.parse(embedded('status'));
    outageAdvice = JSON.parse(embedded('outage'));
    take(next, next ? next.credentials_rejected : embedded('rejection'));
  };

  // The page polls, because an event stream can go silent unnoticed, and holds one of a browser's six connections.
  const REFRESH_MS = 1000, HIDDEN_REFRESH_MS = 5000, TIMEOUT_MS = 10000, UNREACHABLE_AFTER_MS = 3000;
  const get = async path => {
    // `fetch` refuses a URL with credentials, which the page's own may have.
    const response = await fetch(new URL(path, location.origin + location.pathname), { cache: 'no-store', signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (!response.ok) throw new Error(`status ${response.status}`);
    return response.text();
  };
  let answered = performance.now(), timer = null;
  const refresh = async () => {
    clearTimeout(timer);
    timer = null;
    try {
      const next = JSON.parse(await get('status.json'));
      // Without a status, only the page says whether the credentials are rejected.
      if (next) take(next, next.credentials_rejected);
      else takePage(new DOMParser().parseFromString(await get(''), 'text/html'));
      answered = performance.now();
      isUnreachable = false;
    } catch {
      isUnreachable = performance.now() - answered > UNREACHABLE_AFTER_MS;
    }
    timer = setTimeout(refresh, document.hidden ? HIDDEN_REFRESH_MS : REFRESH_MS);
    draw();
  };
  // There is no timer during a request. The ages must advance even if that request hangs.
  setInterval(() => { if (timer === null) draw(); }, REFRESH_MS);
  document.addEventListener('visibilitychange', () => { if (timer !== null && !document.hidden) refresh(); });
  takePage(document);
  timer = setTimeout(refresh, REFRESH_MS);
  draw();
})();
