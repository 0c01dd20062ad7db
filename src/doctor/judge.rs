//! Evaluates the servers' responses for `doctor`, and turns them into report items with advice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Deserialize;

use super::{Grant, Item, Outcome};
use crate::base::stamp::{human_duration, parse_wall_ns};
use crate::base::text::{join_some, printable};
use crate::decide::advice::note_without_a_group;
use crate::decide::check;
use crate::message::PREFIX;
use crate::observe::view::{GroupView, Part, ServerView};
use crate::observe::wire::version::{
    TESTED, deletes_redeclared_streams, full_disk_deletes_meta_log, release,
};
use crate::observe::wire::{REPLY_BYTES_MAX, healthz_can_deadlock};
use crate::pipeline::Step;
use crate::publish::event::{self, GROUPS_NAMED_MAX};

/// If clocks differ by more than this, times in alerts and in server logs are hard to compare.
const CLOCK_MAX: Duration = Duration::from_secs(1);

/// What is known about the account of the polling connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AccountFacts<'a> {
    /// The account name, if the server reported it.
    pub(crate) name: Option<&'a str>,
    /// How many servers responded to `JSZ`.
    pub(crate) heard: usize,
    /// Whether the `JSZ` request got "no responders".
    pub(crate) nobody_answers: bool,
    /// Whether the account imports the `$SYS` requests from the system account. In that case, `PING` requests
    /// work but requests to a single server don't.
    pub(crate) imported: bool,
}

/// The hint for a user outside the system account. A new server has a system account, but no user in it.
pub(crate) const SYSTEM_USER_HINT: &str = "connect as a user of the system account, which is set by \
    system_account in the server's configuration ($SYS by default). To add a user, follow \
    \"Permissions\" in the manual, because a wrong edit can disable the server's authentication, or lock your \
    clients out";

/// Replaces [`SYSTEM_USER_HINT`] for a server that requires no authentication. This hint includes a
/// configuration line that is unsafe elsewhere: if a server gets its credentials from command-line flags, the
/// line lets anyone connect after a reload (measured, 2.10 and 2.15).
pub(crate) const FIRST_SYSTEM_USER_HINT: &str = "connect as a user of the system account. If you have just \
    added one, look in the server's log for a failed reload. This server does not require authentication. \
    If its only flag is -c, and it has no accounts, authorization, mqtt or websocket block, add this line to \
    its configuration: accounts { $SYS { users: [ { user: metawatch, password: \"change-me\" } ] } }. \
    \"Permissions\" in the manual covers the other cases, and how to reload and check the server. A wrong \
    edit can lock your clients out, or keep the server from starting";

/// Reports whether the polling connection's user is in the system account.
pub(crate) fn account(facts: &AccountFacts<'_>) -> Item {
    let name = printable(facts.name.unwrap_or("this account"));
    let item = |outcome, text: String| Item::new("account", outcome, text);
    match facts {
        AccountFacts { nobody_answers: true, .. } => {
            let text = format!("{name} is not the system account (no responders for $SYS requests)");
            item(Outcome::Failed, text).next(SYSTEM_USER_HINT)
        }
        AccountFacts { heard: 0, .. } => item(Outcome::Unknown, format!("no server responded in {name}"))
            .next("check the permissions below, and look for stalled storage on the servers"),
        AccountFacts { imported: true, .. } => {
            let text = format!(
                "{name} imports the requests from the system account. It receives no shutdown events, so a stop \
                 is only noticed when the server stops responding"
            );
            item(Outcome::Note, text)
        }
        AccountFacts { name: Some(_), .. } => item(Outcome::Ok, format!("{name}, the system account")),
        AccountFacts { name: None, .. } => item(Outcome::Ok, "the system account".to_owned()),
    }
}

/// Returns a report item if we are connected to a leaf node. A standalone leaf node is recognizable because
/// its cluster name equals its server name (measured, 2.10 to 2.15).
pub(crate) fn leaf(server_id: &str, servers: &[ServerView]) -> Option<Item> {
    let own = servers.iter().find(|server| server.id.as_str() == server_id)?;
    if own.cluster.is_empty() || own.cluster != own.name {
        return None;
    }
    let name = &own.name;
    Some(if servers.len() == 1 {
        let text = format!(
            "only the leaf node {name} responded, so its system account is not connected to the hub's"
        );
        Item::new("account", Outcome::Failed, text)
            .next("connect to a hub server, or add the system account to the leaf node's remotes")
    } else {
        let text = format!(
            "{name} is a leaf node, so this watcher cannot see any other server if the leaf connection drops"
        );
        Item::new("account", Outcome::Note, text)
    })
}

/// Reports the versions of the servers that responded.
pub(crate) fn versions(servers: &[ServerView]) -> Option<Item> {
    let mut by_version: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for server in servers {
        by_version.entry(server.version.as_str()).or_default().push(server.name.to_string());
    }
    let releases: BTreeSet<Option<(u32, u32)>> = by_version.keys().map(|version| release(version)).collect();
    let description = match by_version.iter().next() {
        None => return None,
        Some((version, names)) if by_version.len() == 1 => {
            format!("{version} on {}", server_count_text(names.len()))
        }
        Some(_) => {
            let each = by_version
                .iter()
                .map(|(version, names)| format!("{version} on {}", join_some(names.clone())));
            each.collect::<Vec<_>>().join("; ")
        }
    };
    let old = releases.iter().flatten().any(|release| release < TESTED.start());
    let [oldest, newest] = [TESTED.start(), TESTED.end()].map(|(major, minor)| format!("{major}.{minor}"));
    let item = |outcome, text: String| Item::new("versions", outcome, text);
    Some(if old {
        item(Outcome::Warning, format!("{description}: older than the oldest tested version ({oldest})"))
            .next("upgrade the servers")
    } else if by_version.len() > 1 {
        item(Outcome::Warning, format!("mixed: {description}")).next("finish upgrading the servers")
    } else if releases.iter().flatten().any(|release| release > TESTED.end()) {
        item(Outcome::Note, format!("{description}: newer than the newest tested version ({newest})"))
    } else {
        item(Outcome::Ok, description)
    })
}

/// These versions and later ones have none of the three bugs below.
const UPGRADE: &str = "upgrade to nats-server 2.14.5 or later (on 2.12, to 2.12.15 or later)";

/// Reports the servers whose nats-server version can deadlock during a full health check. metawatch skips
/// that check on those servers.
pub(crate) fn deadlock(servers: &[ServerView]) -> Option<Item> {
    let can_hang = |server: &&ServerView| healthz_can_deadlock(server.version.as_str());
    let names = join_some(servers.iter().filter(can_hang).map(|server| server.name.to_string()));
    let text = format!(
        "a full health check can hang JetStream on {names}, so metawatch skips it and cannot detect some \
         consumer faults"
    );
    let next = format!("{UPGRADE}. Until then, make sure that nothing polls the full /healthz");
    (!names.is_empty()).then(|| Item::new("versions", Outcome::Note, text).next(next))
}

/// Reports the meta group peers whose nats-server version deletes its meta log when the disk is full. On
/// Kubernetes, a liveness probe then causes the loss before anyone can react to a page.
pub(crate) fn meta_log_loss(servers: &[ServerView]) -> Option<Item> {
    let names = affected_peers(servers, full_disk_deletes_meta_log);
    let text = format!(
        "a full disk or a permission error deletes the meta log on {names}. If that happens on most servers, \
         restarting them deletes every stream"
    );
    let next =
        format!("{UPGRADE}. Until then, alert on free disk space, and read `metawatch explain meta-log`");
    (!names.is_empty()).then(|| Item::new("versions", Outcome::Warning, text).next(next))
}

/// Reports the meta group peers whose nats-server version deletes a stream that an application has declared again.
/// The version that a server starts with decides, so the restart for the upgrade is safe.
pub(crate) fn redeclared_stream_loss(servers: &[ServerView]) -> Option<Item> {
    let names = affected_peers(servers, deletes_redeclared_streams);
    let text = format!(
        "a restart can delete the messages of R1 streams on {names}. That happens if an application has declared \
         the stream again, as many do when they reconnect"
    );
    let next = format!(
        "{UPGRADE}. Install the new version before you stop each server, so that it never starts with the old one again"
    );
    (!names.is_empty()).then(|| Item::new("versions", Outcome::Warning, text).next(next))
}

/// Returns the names of the meta group peers whose version has a bug.
fn affected_peers(servers: &[ServerView], has_bug: fn(&str) -> bool) -> String {
    let affected =
        servers.iter().filter(|server| server.part == Part::Member && has_bug(server.version.as_str()));
    join_some(affected.map(|server| server.name.to_string()))
}

fn server_count_text(count: usize) -> String {
    if count == 1 { "1 server".to_owned() } else { format!("{count} servers") }
}

/// Reports each meta group's leader and online peers, or only totals if there are many groups.
pub(crate) fn groups(step: &Step) -> Vec<Item> {
    let groups = &step.view.groups;
    if groups.is_empty() {
        let text = format!(
            "no meta group: {} responded, but without clustered JetStream",
            server_count_text(step.view.servers.len())
        );
        let failure = Item::new("group", Outcome::Failed, text).next(
            "check that this is the right system. Do not enable clustering on a single \
             server that has streams, because it then deletes them",
        );
        let warning = note_without_a_group(&step.view).map(|text| Item::new("group", Outcome::Note, text));
        return [failure].into_iter().chain(warning).collect();
    }
    if groups.len() > GROUPS_NAMED_MAX {
        let led = groups.iter().filter(|group| group.authority.is_some()).count();
        let outcome = if led == groups.len() { Outcome::Ok } else { Outcome::Warning };
        let text = format!(
            "{}, {led} of the groups have a leader",
            event::sums(step.view.groups.len(), &step.view.epoch)
        );
        return vec![Item::new("group", outcome, text)];
    }
    groups.iter().map(|view| group(view, step)).collect()
}

fn group(group: &GroupView, step: &Step) -> Item {
    let impact = check::impact(group, &step.findings);
    // Whether the streams tolerate a failure too is left to `failure_cost`, so promise nothing here.
    let has_spare_peers = impact.failures_left > Some(0);
    let online = if has_spare_peers {
        event::peers_online_briefly(group, impact)
    } else {
        event::peers_online(group, impact)
    };
    let healthy = check::of_group(&step.findings, &group.key).iter().all(|finding| finding.verdict.is_well());
    let leader = group.authority.as_ref().map_or_default(|leader| format!(", leader {}", leader.name));
    let text = format!("{}{leader}: {online}", group.key);
    let outcome = match group.authority {
        Some(_) if healthy => return Item::new("group", Outcome::Ok, text),
        Some(_) => Outcome::Note,
        None => Outcome::Warning,
    };
    Item::new("group", outcome, text).next("run metawatch check to see what is wrong")
}

/// A reading of a server's clock, with the times of the request and the response, in nanoseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClockReading {
    /// The name of the server.
    pub(crate) server: String,
    /// When the request was sent, by our clock.
    pub(crate) asked_ns: i64,
    /// When the response arrived, by our clock.
    pub(crate) heard_ns: i64,
    /// The time in the response, by the server's clock.
    pub(crate) told_ns: i64,
}

impl ClockReading {
    /// Reads the server's clock from its response to any system request.
    pub(crate) fn of(payload: &[u8], asked_ns: i64, heard_ns: i64) -> Option<Self> {
        #[derive(Deserialize)]
        struct Reply {
            server: Server,
        }
        #[derive(Deserialize)]
        struct Server {
            name: String,
            time: String,
        }
        let fits = payload.len() <= REPLY_BYTES_MAX;
        let Server { name, time } =
            fits.then(|| serde_json::from_slice::<Reply>(payload).ok()).flatten()?.server;
        let told_ns = parse_wall_ns(&time)?;
        Some(Self { server: printable(&name).into_owned(), asked_ns, heard_ns, told_ns })
    }

    /// Returns the server's clock offset in nanoseconds, after allowing for the round-trip time. The offset
    /// is positive if the server's clock is ahead of ours.
    fn ahead_ns(&self) -> i64 {
        if self.told_ns > self.heard_ns {
            self.told_ns.saturating_sub(self.heard_ns)
        } else {
            self.told_ns.saturating_sub(self.asked_ns).min(0)
        }
    }
}

/// Reports how the servers' clocks differ from ours.
pub(crate) fn clocks(readings: &[ClockReading]) -> Option<Item> {
    let off = |reading: &&ClockReading| Duration::from_nanos(reading.ahead_ns().unsigned_abs());
    let worst = readings.iter().max_by_key(off)?;
    let distance = off(&worst);
    if distance <= CLOCK_MAX {
        let text =
            format!("within {} s of this host on {}", CLOCK_MAX.as_secs(), server_count_text(readings.len()));
        return Some(Item::new("clocks", Outcome::Ok, text));
    }
    let wrong = readings.iter().filter(|reading| off(reading) > CLOCK_MAX).count();
    let side = if worst.ahead_ns() > 0 { "ahead of" } else { "behind" };
    let text = format!(
        "{} is {} {side} this host, so times in alerts and server logs will not match",
        worst.server,
        human_duration(distance)
    );
    let whose = if wrong > 1 && wrong == readings.len() {
        "check the clock of this host, because it differs from every server".to_owned()
    } else {
        format!("synchronize the clocks ({wrong} of {} differ)", server_count_text(readings.len()))
    };
    Some(Item::new("clocks", Outcome::Warning, text).next(whose))
}

/// Who is currently subscribed to alerts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// There are subscribers. The set has their names, if the servers reported them.
    Somebody(BTreeSet<String>),
    /// There are no subscribers.
    Nobody,
    /// The server is too old to support message tracing.
    TooOld,
    /// The subscribers couldn't be determined, for the given reason.
    Unknown(&'static str),
}

/// Returns who would have received a trace-only message, according to a server's trace event.
pub(crate) fn reached(report: &[u8]) -> BTreeSet<String> {
    #[derive(Deserialize)]
    struct Report {
        #[serde(default)]
        events: Vec<Event>,
    }
    #[derive(Deserialize)]
    struct Event {
        #[serde(rename = "type")]
        kind: String,
        #[serde(default, rename = "kind")]
        of: u8,
        #[serde(default)]
        name: String,
        #[serde(default)]
        acc: String,
        #[serde(default)]
        stream: String,
        /// Why the message wouldn't have been delivered, such as the subscriber's deny list.
        #[serde(default)]
        error: String,
    }
    /// The kind of a client connection in nats-server (`server/client.go`).
    const CLIENT: u8 = 0;
    let fits = report.len() <= REPLY_BYTES_MAX;
    let report = fits.then(|| serde_json::from_slice::<Report>(report).ok()).flatten();
    let events = report.into_iter().flat_map(|report| report.events);
    let who = |event: Event| match event.kind.as_str() {
        "se" => Some(format!("account {}", printable(&event.acc))),
        "js" => Some(format!("stream {}", printable(&event.stream))),
        "eg" if event.of == CLIENT && event.name.is_empty() => Some("a client without a name".to_owned()),
        "eg" if event.of == CLIENT => Some(printable(&event.name).into_owned()),
        _ => None,
    };
    events.filter(|event| event.error.is_empty()).filter_map(who).collect()
}

/// Reports whether alerts reach anybody.
pub(crate) fn arrival(reach: &Reach, prefix: &str, account: Option<&str>) -> Item {
    let subject = format!("{prefix}.alert.>");
    let item = |outcome, text: String| Item::new("alerts", outcome, text);
    match reach {
        Reach::Somebody(who) if who.is_empty() => item(Outcome::Ok, format!("{subject} has subscribers")),
        Reach::Somebody(who) => {
            let subscribers = if who.len() == 1 { "a subscriber" } else { "subscribers" };
            item(Outcome::Ok, format!("{subject} has {subscribers} ({})", join_some(who.iter().cloned())))
        }
        Reach::Nobody => {
            let account = account.map_or_default(|account| format!(" in {}", printable(account)));
            item(Outcome::Warning, format!("{subject} has no subscribers{account}")).next(
                "start metawatch forward. If your subscribers are in another account, import the subject \
                 there, or publish to that account with --alert-creds",
            )
        }
        // A server without message tracing can't reveal the subscribers. The user can't fix that in the
        // configuration, so it is only a note.
        Reach::TooOld => {
            let why = "listing them requires nats-server 2.11 or later";
            item(Outcome::Note, format!("subscribers of {subject} are unknown, because {why}"))
        }
        Reach::Unknown(why) => item(Outcome::Unknown, format!("subscribers of {subject}: {why}")),
    }
}

/// Reports which stream stores alerts, based on the response to `$JS.API.STREAM.NAMES`.
pub(crate) fn stream(
    response: Option<&[u8]>,
    denied: bool,
    reach: &Reach,
    grant: Grant,
    prefix: &str,
) -> Item {
    #[derive(Deserialize)]
    struct Names {
        #[serde(default)]
        streams: Option<Vec<String>>,
        error: Option<ApiError>,
    }
    #[derive(Deserialize)]
    struct ApiError {
        #[serde(default)]
        description: String,
    }
    // The example file `stream-history.json` uses the default subject prefix, so a user with another prefix
    // must edit it.
    let subjects = if prefix == PREFIX {
        String::new()
    } else {
        format!(", and change its subject to {prefix}.alert.>")
    };
    let add = format!(
        "nats stream add --config FILE, as a user who may create streams in this account. To get FILE, run metawatch example \
         stream-history.json{subjects}"
    );
    let names = response.and_then(|response| serde_json::from_slice::<Names>(response).ok());
    let item = |outcome, text: String| Item::new("stream", outcome, text);
    match names {
        Some(Names { error: Some(error), .. }) => {
            item(Outcome::Failed, format!("JetStream returned an error: {}", printable(&error.description)))
                .next(add)
        }
        Some(Names { streams, .. }) => match streams.unwrap_or_default().as_slice() {
            [] => item(Outcome::Failed, "no stream stores alerts, so they stay queued".to_owned()).next(add),
            [name] => item(Outcome::Ok, format!("{} stores alerts", printable(name))),
            several => {
                let names = join_some(several.iter().map(|name| printable(name).into_owned()));
                item(
                    Outcome::Warning,
                    format!("{names} all store alerts, so any of them may acknowledge one"),
                )
                .next("keep the subject in only one of them")
            }
        },
        None if *reach == Reach::Nobody => item(
            Outcome::Failed,
            "nobody receives alerts, so no stream stores them and they stay queued".to_owned(),
        )
        .next(add),
        None if denied => item(
            Outcome::Note,
            "this user has no permission to check whether a stream stores alerts".to_owned(),
        )
        .granting(grant),
        None => item(Outcome::Failed, "JetStream is not responding in this account".to_owned()).next(
            "use an account that has JetStream (--alert-context or --alert-creds). The system account \
             cannot use JetStream",
        ),
    }
}
