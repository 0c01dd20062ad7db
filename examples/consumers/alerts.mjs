// An example pager for metawatch's critical alerts. It implements the three rules in docs/consumers.md.
// It needs Node.js 26 or later:
//
// npm install @nats-io/transport-node
// NATS_URL=nats://host1:4222,nats://host2:4222 NATS_USER=pager NATS_PASSWORD=… node alerts.mjs
//
// In operator mode, set NATS_CREDS to a credentials file instead of the user and password.
// The servers, the user and the password can also be given as arguments, in that order.
// With TLS, use host names, because this client cannot verify a certificate against an IP address.

import { readFileSync } from "node:fs";
import { connect, credsAuthenticator } from "@nats-io/transport-node";

/**
 * @typedef {{check: string, group: string, peer?: string, state: string, severity: string, summary?: string,
 *   quorum_incident?: string}} Alert
 * @typedef {{system?: string, system_aliases?: string[], status: string, summary: string, calm?: boolean,
 *   interval_ms: number, incidents: number, active: Alert[],
 *   groups: {name: string, answering?: number, quorum?: number}[],
 *   epoch: {heard: number}, left_out?: {groups?: number}}} Heartbeat
 */

// Call your paging service from these two functions.
/** @param {string} key @param {string} text */
const page = (key, text) => console.log(`PAGE     ${key} ${text}`);
/** @param {string} key */
const endPage = (key) => console.log(`all well ${key}`);

/** @param {Alert} alert */
const about = (alert) => `${alert.check}/${alert.group}/${alert.peer ?? "_"}`;
/** @param {Heartbeat} beat */
const seesNoMember = (beat) =>
  beat.left_out?.groups ? !beat.epoch.heard : beat.groups.every((group) => group.answering === 0);

/**
 * A server or a site can stay down for days, so its alert must not hide a later outage of the others.
 * @param {Heartbeat} beat
 */
function reportsOutage(beat) {
  const critical = beat.active.filter((alert) => alert.severity === "critical");
  const reported = beat.groups.map(({ name, quorum = 1 }) => {
    const checks = critical.filter((alert) => alert.group === name).map((alert) => alert.check);
    const offline = checks.filter((check) => check === "META_001").length;
    return checks.includes("META_006") || checks.includes("META_101") || offline >= quorum;
  });
  return critical.length > 0 && reported.every(Boolean);
}

/** Tracks the open alerts of one NATS system. */
class System {
  now = 0; // Counts ticks, so that a pause of this process does not look like missing heartbeats.
  /** @type {Map<string, {key: string, listedAt: number}>} */
  pages = new Map(); // Each open alert's key, and when it was last listed.
  quietKey = "";
  heartbeatDue = 20;
  sightDue = Infinity;
  interval = 3600;
  hadMetaGroup = false;

  /** @param {string} name @param {Heartbeat} beat */
  onHeartbeat(name, beat) {
    const critical = beat.active.filter((alert) => alert.severity === "critical");
    // Extend the timeout only after two consecutive heartbeats report a longer interval.
    const before = this.interval;
    this.interval = Math.min(3600, beat.interval_ms / 1000 || 0);
    this.heartbeatDue = this.now + Math.max(20, 4 * Math.min(before, this.interval));
    this.hadMetaGroup ||= beat.groups.length > 0;

    // Rule 1: page for each critical alert that is not part of a lost quorum.
    const paging = critical.filter((alert) => !alert.quorum_incident);
    for (const alert of paging) {
      const open = this.pages.get(about(alert));
      const key = open?.key ?? `${name}/${about(alert)}`;
      if (!open) page(key, alert.summary ?? beat.summary);
      this.pages.set(about(alert), { key, listedAt: this.now });
    }

    const isBlind = seesNoMember(beat) && !reportsOutage(beat) && (this.hadMetaGroup || !beat.epoch.heard);
    this.sightDue = isBlind ? Math.min(this.sightDue, this.now + 60) : Infinity;
    if (isBlind) return;

    // Rule 2: resolve an alert once it has been gone for 5 seconds, because another watcher may still list it.
    const isCalm = beat.calm || beat.status === "ok";
    const listsAll = beat.status === "alerting" && beat.active.length === beat.incidents;
    const undecided = beat.active.filter((alert) => alert.state === "suspected" || alert.quorum_incident);
    const stillOpen = [...beat.active.map(about), ...undecided.map((alert) => `META_006/${alert.group}/_`)];
    for (const [alert, { key, listedAt }] of this.pages) {
      if ((isCalm || (listsAll && !stillOpen.includes(alert))) && this.now - listedAt > 5) {
        this.pages.delete(alert);
        endPage(key);
      }
    }
    if (this.quietKey && (isCalm || paging.length || (listsAll && !undecided.length) || !this.hadMetaGroup)) {
      endPage(this.quietKey);
      this.quietKey = "";
    }
  }

  /** Rule 3: page when monitoring stops. @param {string} name */
  tick(name) {
    this.now += 1;
    if (this.now > Math.min(this.heartbeatDue, this.sightDue) && !this.quietKey) {
      const why = this.now > this.heartbeatDue ? "no heartbeats from metawatch" : "metawatch sees no meta group";
      this.quietKey = `${name}/quiet`;
      page(this.quietKey, `${why}: nobody is watching`);
    }
  }
}

const systems = new Map([["", new System()]]); // The empty ID is for a system whose ID is not known yet.

/** @param {Heartbeat} beat */
function onHeartbeat(beat) {
  const name = beat.system ?? (systems.size === 1 ? [...systems.keys()][0] : "");
  const former = [name, ...(beat.system_aliases ?? []), ""].find((id) => systems.has(id)) ?? name;
  if (!systems.has(former) && systems.size >= 64) return;
  const system = systems.get(former) ?? new System();
  system.onHeartbeat(name, beat);
  systems.delete(former);
  systems.set(name, system);
}

// Start the timer before connecting, so that rule 3 pages even if no server is reachable.
setInterval(() => systems.forEach((system, name) => system.tick(name)), 1_000);

const { NATS_URL, NATS_USER, NATS_PASSWORD, NATS_CREDS } = process.env;
const [servers = NATS_URL || "127.0.0.1:4222", user = NATS_USER, pass = NATS_PASSWORD] = process.argv.slice(2);
// The file is read for each connection attempt, so renewed credentials need no restart.
const authenticator = NATS_CREDS ? credsAuthenticator(() => readFileSync(NATS_CREDS)) : undefined;
// With the default ping interval and timeout, the client would stay on a frozen server for minutes. It retries
// that server first, and without `resolve: false` it would wait for each of the server's addresses to time out.
const options = { user, pass, pingInterval: 500, timeout: 2_000, resolve: false, maxReconnectAttempts: -1 };
// The client ignores the scheme, and would send the password to a server without TLS in plain text.
const tls = /tls:\/\//i.test(servers) ? {} : undefined;
for (;;) {
  let client;
  try {
    client = await connect({ ...options, authenticator, tls, servers: servers.split(",") });
    console.log("listening");
    for await (const message of client.subscribe("metawatch.heartbeat")) {
      try {
        onHeartbeat(message.json());
      } catch (error) {
        console.error(`not a heartbeat: ${error}`);
      }
    }
  } catch (error) {
    console.error(`waiting for a server: ${error}`);
  }
  await client?.close();
  await new Promise((resolve) => setTimeout(resolve, 2_000));
}
