//! The parser for scenario scripts. `tests/data/scenarios/README.md` explains the language. A script has a
//! header that describes the servers, and then lines with a time and *clauses*, such as `s3 crashed`.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::name::{Name, PeerId};
use crate::decide::diagnosis::Question;
use crate::simulation::model::{
    Group, PeerRow, ReplyMode, Server, World, healthz, raftz_with_empty_log, raftz_with_write_error, run_id,
    server,
};

/// A fault that affects a whole epoch rather than one server.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum EpochFault {
    #[default]
    Usual,
    NoReplies,
    Denied,
    Disconnected,
    Dropped,
}

/// The simulated system and settings that a scenario script has built up so far.
#[derive(Default)]
pub(crate) struct Script {
    pub(crate) world: World,
    /// The initial, healthy system from the script's header, which the clause `all well` restores.
    healthy: World,
    pub(crate) settings: Vec<(String, String)>,
    pub(crate) epoch_fault: EpochFault,
    pub(crate) announced: Vec<(Server, String, bool)>,
    /// The `HEALTHZ` and `RAFTZ` replies that have arrived since the last epoch.
    pub(crate) health: Vec<(Question, String)>,
    pub(crate) statsz: bool,
    /// The server that metawatch is connected to; empty if the script does not say.
    pub(crate) connected_to: String,
    /// Whether metawatch restarts before the epoch and keeps only its saved state.
    pub(crate) restarts: bool,
    pub(crate) keeps_history: bool,
    /// Each lost contact, as the reporting server, the silent peer, and the time since their last contact.
    lost_contacts: Vec<(String, String, Duration)>,
    step: Option<Duration>,
}

impl Script {
    /// Applies a `group` or `with` line of the script's header. Returns `false` for any other line.
    pub(crate) fn header(&mut self, line: &str) -> bool {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("group") => {
                self.healthy.groups.push(group(words));
                self.world = self.healthy.clone();
                self.statsz = true;
            }
            Some("with") => {
                let name = words.next().expect("a setting").to_owned();
                self.settings.push((name, words.next().expect("a value").to_owned()));
            }
            _ => return false,
        }
        true
    }

    /// Parses the time to the next epoch and the number of epochs: `5s`, `+500ms`, `…` or `…×10`.
    pub(crate) fn time(&mut self, word: &str, now: Duration, first: bool) -> Result<(Duration, u32), String> {
        let duration =
            |text: &str| crate::support::parse_duration(text).map_err(|error| format!("{text}: {error}"));
        let (word, epochs) = match word.split_once('×') {
            Some((word, epochs)) => (word, epochs.parse().map_err(|error| format!("{epochs}: {error}"))?),
            None => (word, 1),
        };
        let step = match word.strip_prefix('+') {
            Some(step) => *self.step.insert(duration(step)?),
            None if word == "…" => self.step.unwrap_or(Duration::from_secs(1)),
            None => duration(word)?
                .checked_sub(now)
                .filter(|step| first || !step.is_zero())
                .ok_or("goes backwards")?,
        };
        Ok((step, epochs))
    }

    /// Adds `step` to the time since the last contact with each silent peer. A leader lists a peer as current
    /// for 10 s after the last contact.
    pub(crate) fn pass_time(&mut self, step: Duration) {
        for (reporter, peer, age) in &mut self.lost_contacts {
            *age += step;
            let contact = (age.as_secs() < 10, i64::try_from(age.as_millis()).unwrap_or(i64::MAX));
            self.world.groups[0].edit_row(reporter, peer, |listing: &mut PeerRow| {
                (listing.current, listing.active_ms) = contact
            });
        }
    }

    pub(crate) fn reset_epoch_inputs(&mut self) {
        self.epoch_fault = EpochFault::Usual;
        self.announced.clear();
        self.health.clear();
    }

    /// Applies one clause of a script line, such as `s3 crashed`, to the simulated system.
    pub(crate) fn apply(&mut self, clause: &str) -> Result<(), String> {
        let words: Vec<&str> = clause.split_whitespace().collect();
        match words[..] {
            [reporter, "stops", "hearing", ref peers @ ..] => {
                let ended = |peer: &&str| (reporter.to_owned(), (*peer).to_owned(), Duration::ZERO);
                self.lost_contacts.extend(peers.iter().map(ended));
            }
            ["all", "well"] => {
                self.lost_contacts.clear();
                self.world = World { gateways: self.world.gateways, ..self.healthy.clone() };
            }
            ["clusters", "have", "gateways"] => self.world.gateways = true,
            ["nobody", "answers"] => self.epoch_fault = EpochFault::NoReplies,
            ["access", "denied"] => self.epoch_fault = EpochFault::Denied,
            ["connection", "lost"] => self.epoch_fault = EpochFault::Disconnected,
            ["messages", "dropped"] => self.epoch_fault = EpochFault::Dropped,
            ["metawatch", "restarts"] => self.restarts = true,
            ["another", "watcher", "takes", "over"] => (self.restarts, self.keeps_history) = (true, true),
            ["connected", "to", name] => self.connected_to = name.to_owned(),
            ["no", "STATSZ"] => self.statsz = false,
            ["nobody", "leads"] => self.world.groups[0].leader = None,
            ["nobody", "leads", domain] => self.group_of(domain)?.leader = None,
            ["quorum", quorum] => self.world.groups[0].quorum = Some(number(quorum)?),
            ["rescue", "quorum", quorum] => {
                self.world.groups[0].rescue = true;
                self.world.groups[0].quorum = Some(number(quorum)?);
            }
            [who, ref rest @ ..] => return self.of_server(who, rest),
            [] => {}
        }
        Ok(())
    }

    fn group_of(&mut self, who: &str) -> Result<&mut Group, String> {
        let at = self.world.groups.iter().position(|group| match who.split_once('/') {
            Some((domain, name)) => {
                group.servers.iter().any(|server| server.domain == domain && server.name == name)
            }
            None => {
                let name = who.rsplit(':').next().unwrap_or(who);
                group.servers.iter().any(|server| server.name == name || server.domain == who)
            }
        });
        at.map(|at| &mut self.world.groups[at]).ok_or(format!("nobody is called {who}"))
    }

    fn of_server(&mut self, who: &str, words: &[&str]) -> Result<(), String> {
        self.lost_contacts.retain(|(_, peer, _)| words != ["well"] || peer != who);
        let group = self.group_of(who)?;
        let name = who.rsplit(['/', ':']).next().unwrap_or(who);
        if let ["leads"] = words {
            group.leader = Some(name.to_owned());
            group.listing.retain(|(reporter, _), _| reporter != name);
            return Ok(());
        }
        if let ["says", peer, rest @ ..] = words {
            return apply_row_clause(group, name, peer, rest);
        }
        if let ["is", "removed"] = words {
            group.peers.remove(name);
            return Ok(());
        }
        if let ["joins"] = words {
            group.peers.insert(name.to_owned());
            return Ok(());
        }
        if let ["well"] = words {
            group.listing.retain(|(_, peer), _| peer != name);
        }
        let server = match who.split_once(':') {
            Some((cluster, _)) => group.server_in(cluster, name),
            None => group.server(name),
        };
        let server = server.ok_or(format!("nobody is called {who}"))?;
        if let ["replies", reply @ ..] = words {
            let reply = health_reply(server, reply)?;
            self.health.push(reply);
            return Ok(());
        }
        if let ["tells", kind, stream @ ..] = words {
            let server = server.clone();
            self.announced.push((server, format!("{kind} {}", stream.join(" ")), false));
            return Ok(());
        }
        if let ["announces", kind, how @ ..] = words {
            let mut server = server.clone();
            if *how == ["as", "an", "earlier", "run"] {
                server.run -= 1;
            }
            self.announced.push((server, (*kind).to_owned(), *how == ["late"]));
            return Ok(());
        }
        change(server, words)
    }
}

/// Parses a `replies …` clause into a health request and the server's reply.
fn health_reply(server: &Server, words: &[&str]) -> Result<(Question, String), String> {
    let asked = Question::Health(Name::new(&run_id(server)));
    Ok(match words {
        ["HEALTHZ", "ok"] => (asked, healthz(server, None)),
        ["HEALTHZ", error @ ..] => (asked, healthz(server, Some(&error.join(" ")))),
        ["RAFTZ", "with", "a", "write", "error"] => (Question::Raft, raftz_with_write_error(server)),
        ["RAFTZ", "with", "an", "empty", "log"] => (Question::Raft, raftz_with_empty_log(server)),
        ["directly"] => {
            (Question::Health(Name::new(PeerId::of_server(&server.name).as_str())), healthz(server, None))
        }
        other => return Err(format!("nobody replies {}", other.join(" "))),
    })
}

fn number(word: &str) -> Result<i64, String> {
    word.parse().map_err(|error| format!("{word}: {error}"))
}

/// Applies a clause that changes one server, such as `crashed` or `version 2.15`.
fn change(server: &mut Server, words: &[&str]) -> Result<(), String> {
    match words {
        ["silent"] => server.reply_mode = ReplyMode::Silent,
        ["crashed"] => (server.reply_mode, server.isolated) = (ReplyMode::Silent, true),
        ["loses", "its", "JSZ"] => server.reply_mode = ReplyMode::OnlyStatsz,
        ["well"] => {
            let fresh =
                crate::simulation::model::server(&server.name, &server.cluster, &server.domain, server.minor);
            *server = Server { run: server.run, ..fresh };
        }
        ["restarted"] => {
            server.run += 1;
            (server.reply_mode, server.isolated) = (ReplyMode::Peer, false);
        }
        ["heard", "by", "nobody"] => server.heard_by = Some(BTreeSet::new()),
        ["heard", "by", names @ ..] => {
            server.heard_by = Some(names.iter().map(|name| (*name).to_owned()).collect());
        }
        ["received", messages, "from", other] => {
            server.received.insert((*other).to_owned(), number(messages)?.unsigned_abs());
        }
        ["lists", "connections", list @ ..] => server.connections = Some(list.join(" ")),
        ["disabled"] => server.reply_mode = ReplyMode::Disabled,
        ["standalone"] => server.reply_mode = ReplyMode::Standalone,
        ["unreadable"] => server.reply_mode = ReplyMode::Unreadable,
        ["sends", "an", "error"] => server.reply_mode = ReplyMode::Error,
        ["loses", "its", "route", "to", other] => server.without_route_to.extend([(*other).to_owned()]),
        ["has", "no", "gateway", "to", clusters @ ..] => {
            server.without_gateway_to.extend(clusters.iter().map(|name| (*name).to_owned()));
        }
        ["cut"] => server.isolated = true,
        ["names", "nobody"] => server.follows = Some(None),
        ["names", leader] => server.follows = Some(Some((*leader).to_owned())),
        ["gives", "size", size] => server.size = Some(number(size)?),
        ["sends", "no", "list"] => server.no_list = true,
        ["lists", "row", row] => {
            server.lists_rows.push(serde_json::from_str(row).map_err(|error| format!("{row}: {error}"))?);
        }
        ["lists", peer] => server.also_lists.push((*peer).to_owned()),
        ["is", "forged"] => server.forged = true,
        ["renamed", name] => (server.name, server.run) = ((*name).to_owned(), server.run + 1),
        ["has", "no", "domain"] => server.domain.clear(),
        ["domain", domain] => server.domain = (*domain).to_owned(),
        ["cluster", cluster] => server.cluster = (*cluster).to_owned(),
        ["has", field, reported] => set_load(server, field, reported)?,
        ["version", version] if minor_of(version).is_none() || version.matches('.').count() != 1 => {
            server.version = Some((*version).to_owned());
        }
        ["version", version] => server.minor = minor(version),
        other => return Err(format!("a server does not {}", other.join(" "))),
    }
    Ok(())
}

/// Sets a usage figure in the server's JSZ reply: `streams 200`, `storage 91GB`, `snapshot 6s`, or a JSON
/// value. `nothing` removes the field.
fn set_load(server: &mut Server, field: &str, reported: &str) -> Result<(), String> {
    let units = [("kB", 1_000), ("MB", 1_000_000), ("GB", 1_000_000_000_u64)];
    let sized = units.iter().find_map(|(unit, bytes)| {
        reported.strip_suffix(unit)?.parse::<u64>().ok().map(|amount| amount * bytes)
    });
    let duration = crate::support::parse_duration(reported).ok().filter(|_| field == "snapshot");
    let value = match (sized, duration) {
        _ if reported == "nothing" => {
            server.load.remove(field);
            return Ok(());
        }
        (Some(bytes), _) => bytes.into(),
        (_, Some(duration)) => u64::try_from(duration.as_nanos()).map_err(|error| error.to_string())?.into(),
        (None, None) => serde_json::from_str(reported).map_err(|error| format!("{reported}: {error}"))?,
    };
    server.load.insert(field.to_owned(), value);
    Ok(())
}

/// Applies a clause such as `s1 says s3 offline` to the reporter's peer list.
fn apply_row_clause(group: &mut Group, reporter: &str, peer: &str, words: &[&str]) -> Result<(), String> {
    let millis = |word: &str| -> Result<i64, String> {
        let (sign, word) = word.strip_prefix('-').map_or((1, word), |word| (-1, word));
        let duration = crate::support::parse_duration(word).map_err(|error| format!("{word}: {error}"))?;
        Ok(sign * i64::try_from(duration.as_millis()).unwrap_or(i64::MAX))
    };
    let mut listing = |change: &dyn Fn(&mut PeerRow)| group.edit_row(reporter, peer, change);
    match words {
        ["offline"] => listing(&|listing| listing.offline = true),
        ["online"] => listing(&|listing| listing.offline = false),
        ["lost", ago] => {
            let ago = millis(ago)?;
            listing(&|listing| (listing.current, listing.active_ms) = (false, ago));
        }
        ["behind", ago] => {
            let ago = millis(ago)?;
            listing(&|listing| (listing.current, listing.active_ms) = (false, ago));
        }
        ["lag", lag] => {
            let lag = number(lag)?;
            listing(&|listing| listing.lag = lag);
        }
        ["never"] => listing(&|listing| (listing.current, listing.active_ms) = (false, 0)),
        ["current", ago] => {
            let ago = millis(ago)?;
            listing(&|listing| (listing.current, listing.active_ms) = (true, ago));
        }
        ["nameless"] => listing(&|listing| listing.forgot_name = true),
        ["nothing"] => listing(&|listing| listing.omitted = true),
        ["well"] => listing(&|listing| *listing = PeerRow::HEALTHY),
        other => return Err(format!("nobody says {}", other.join(" "))),
    }
    Ok(())
}

/// Returns the minor version: `2.14` → 14.
fn minor(version: &str) -> u32 {
    minor_of(version).expect("a version")
}

fn minor_of(version: &str) -> Option<u32> {
    version.split('.').nth(1).and_then(|minor| minor.parse().ok())
}

/// Parses `s1 s2 s3 leader s1 version 2.14 [domain d] [cluster c]`. `c2:s4` is a server in another cluster.
fn group<'a>(mut words: impl Iterator<Item = &'a str>) -> Group {
    let (mut names, mut version, mut domain, mut cluster) = (Vec::new(), 15, "", "c1");
    let mut leader = None;
    while let Some(word) = words.next() {
        match word {
            "leader" => leader = words.next().map(str::to_owned),
            "version" => version = minor(words.next().expect("a version")),
            "domain" => domain = words.next().expect("a domain"),
            "cluster" => cluster = words.next().expect("a cluster"),
            name => names.push(name),
        }
    }
    let servers: Vec<Server> = names
        .into_iter()
        .map(|name| match name.split_once(':') {
            Some((cluster, name)) => server(name, cluster, domain, version),
            None => server(name, cluster, domain, version),
        })
        .collect();
    let peers: BTreeSet<String> = servers.iter().map(|server| server.name.clone()).collect();
    Group { servers, peers, leader, ..Group::default() }
}
