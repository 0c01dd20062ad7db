// Pages for metawatch's critical alerts.
//
// npm install @nats-io/transport-node; node alerts.mjs host:4222,host:4222 user password
//
// It pages whenever an incident opens, catches up from the heartbeats, and pages when those stop.

import { connect } from "@nats-io/transport-node";

const [servers = "127.0.0.1:4222", user, pass] = process.argv.slice(2);
// A watcher may start without knowing what is open. After this time it has seen every fault itself.
const SETTLED = 600_000;
let looked = performance.now();
// By id: the number of the last event, what the incident is about, which watcher of which system reported it
// last, and when; whether its page is open, and what that said.
const incidents = new Map();
// By id: all ids of the system, who watches it and since when; when the last heartbeat came, what it listed,
// and how long the next one may take; whether we paged because none came.
// At first, the system without an id stands for whoever may be watching.
const systems = new Map([["", { ids: [], watcher: "", last: looked, patience: 30_000, quiet: false }]]);

function onAlert(event) {
  const { check, group, peer, system = "", monitor, summary, state, merged = [] } = event;
  learn(event, summary, `${check} ${group.name} ${peer?.id}`, { system, watcher: monitor.instance });
  // Watchers that could not hear each other opened these for the same fault. They end together.
  if (state === "resolved") for (const incident of merged) close(incident);
}

function onHeartbeat(beat) {
  const source = { system: beat.system ?? "", watcher: beat.monitor.instance };
  const system = hear(beat, source);
  const listed = new Set();
  for (const one of beat.active) {
    const about = `${one.check} ${one.group} ${one.peer}`;
    listed.add(one.incident).add(about);
    // Heartbeats before 0.4.0 do not say which alerts are part of a lost quorum.
    // None is for over a minute after its end.
    if (one.check === "META_006" && one.state === "firing") system.lost = { group: one.group, at: system.last };
    if (one.check === "META_001" && one.group === system.lost?.group && system.last - system.lost.at < 60_000) {
      one.quorum_incident = "unknown";
    }
    // Its event may be on its way, so what only one heartbeat lists can wait for the next.
    const words = one.summary ?? `${one.check} ${one.name}, since ${one.since}`;
    if (!system.listed.has(one.incident)) continue;
    // No single event may hide what the heartbeats go on showing.
    const known = incidents.get(one.incident);
    if (known && system.last - known.seen > 3_000) known.seq = 0;
    learn(one, words, about, source);
  }
  system.listed = listed;
  const calm = beat.status === "ok" || beat.calm;
  const complete = beat.active.length === beat.incidents;
  for (const [incident, known] of incidents) {
    if (!known.open || !["", ...system.ids].includes(known.system)) continue;
    const knows = known.watcher === source.watcher || system.last - system.since > SETTLED;
    // An incident can go on as part of another one about the same.
    if (listed.has(incident) || listed.has(known.about)) {
      Object.assign(known, source, { seen: system.last });
      // It is over if nothing is critical, or if a complete list lacks it. The last event may be newer.
    } else if ((calm || (complete && knows)) && system.last - known.seen > system.patience) {
      close(incident);
    }
  }
}

/** Takes in an event, or an incident that heartbeats list. */
function learn({ incident, seq, state, severity, quorum_incident: isFolded }, words, about, source) {
  if (incidents.size > 1_000) for (const [one, { open }] of incidents) if (!open) incidents.delete(one);
  const known = incidents.get(incident) ?? { seq: 0, open: false };
  // Else a later one came before.
  if (!(seq >= known.seq)) return;
  incidents.set(incident, Object.assign(known, source, { seq, about, seen: performance.now() }));
  if (state === "resolved") {
    close(incident, words);
  } else if (state === "firing" && severity === "critical" && !known.open && !isFolded) {
    Object.assign(known, { open: true, words });
    console.log(`PAGE     ${words}`);
  }
}

function close(incident, words) {
  const known = incidents.get(incident);
  if (!known?.open) return;
  known.open = false;
  console.log(`all well ${words ?? `${known.words}: over`}`);
}

/** Returns what is known of the system that a heartbeat is about. */
function hear({ system_aliases: aliases = [], interval_ms: interval = 0 }, { system, watcher }) {
  const now = performance.now();
  const ids = [system, ...aliases];
  const told = Math.min(14_400_000, Math.max(10_000, 4 * interval));
  let patience = told;
  let known = { watcher, since: now, listed: new Set() };
  // It may have had another id, or none because its watchers had not seen it yet.
  for (const [name, before] of systems) {
    if (name !== "" && !before.ids.some((id) => ids.includes(id))) continue;
    systems.delete(name);
    patience = Math.min(patience, before.told ?? told); // A longer one must be told twice.
    if (before.quiet) console.log(`all well metawatch is heard again ${system}`.trimEnd());
    if (before.watcher === watcher && now - before.last <= before.patience) known = before;
  }
  systems.set(system, Object.assign(known, { ids, last: now, patience, told, quiet: false }));
  // The first one was heard longest ago.
  if (systems.size > 64) systems.delete(systems.keys().next().value);
  return known;
}

/** Pages if heartbeats are missing. To be called every second. */
function lookForQuiet() {
  const now = performance.now();
  for (const [name, system] of systems) {
    // If we stood still ourselves, as on a suspended host, heartbeats may wait to be read.
    if (now - looked > 3_000) system.last = now;
    if (now - system.last > system.patience && !system.quiet) {
      system.quiet = true;
      console.log(`PAGE     metawatch is quiet: nobody watches ${name}`.trimEnd());
    }
  }
  looked = now;
}

// With the default pings and timeout it would stay on a frozen server for minutes.
const options = { user, pass, pingInterval: 1_000, timeout: 2_000, maxReconnectAttempts: -1 };
console.error(`waiting for ${servers}`);
const client = await connect({ ...options, servers: servers.split(","), waitOnFirstConnect: true });
for (const [subject, act] of [["metawatch.alert.>", onAlert], ["metawatch.heartbeat", onHeartbeat]]) {
  const callback = (refused, message) => {
    try {
      if (refused) throw refused;
      act(message.json());
    } catch (error) {
      console.error(`${subject}: ${error.message}`);
    }
  };
  client.subscribe(subject, { callback });
}
await client.flush();
console.log("listening");
setInterval(lookForQuiet, 1_000);
const error = await client.closed();
console.log(`PAGE     the alerts of metawatch cannot be heard any more: ${error?.message ?? "closed"}`);
process.exit(1);
