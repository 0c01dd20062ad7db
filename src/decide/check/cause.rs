//! The most likely cause of what happened to a peer, with the reasons.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Context, Witness};
use crate::name::{Name, join_some, printable};
use crate::rules::STANDING_EPOCHS_MIN;
use crate::stamp::human_duration;
use crate::view::{Answer, Contact, GroupView, PeerView, Route, Streak};

/// The most likely cause, by the evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cause {
    /// What happened.
    pub kind: CauseKind,
    /// The reasons for the guess, as sentences without a period.
    pub because: Vec<String>,
}

/// What can happen to a peer or a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CauseKind {
    /// It was stopped in an orderly way, or put into lame duck mode.
    Stopping,
    /// Its process ended, or its host reset its connections.
    Crashed,
    /// It stopped answering without an announcement: it crashed, or cannot be reached.
    CrashedOrUnreachable,
    /// The server runs with JetStream off.
    JetstreamDisabled,
    /// The process is frozen, its host has disappeared, or packets are dropped.
    FrozenOrPartitioned,
    /// It has been offline for so long that it will probably never come back: renamed, replaced, or scaled
    /// down.
    Ghost,
    /// A new peer joined the group after this one was gone, perhaps in its place.
    Replaced,
    /// It runs and follows the leader, but is not a peer of the group.
    Unlisted,
    /// It has been down since before the current leader's term: stopped or crashed.
    DownBeforeTerm,
    /// No server can have its id: it comes from a damaged file on a server.
    DamagedId,
    /// The leader flags it as offline, but it answers and is in contact with that leader.
    FlagContradicted,
    /// The leader hears from it, but metawatch does not: the path between it and metawatch is broken.
    HiddenFromUs,
    /// It runs, and other servers of its cluster hear from it, but neither the leader nor metawatch does.
    PartlyCutOff,
    /// It takes part in the group and answers other requests, but not the one for its JetStream (`JSZ`).
    MonitoringStuck,
    /// Group: fewer members answer than are needed for a quorum.
    TooFewMembers,
    /// Group: enough members answer, but they elect no leader.
    NoLeaderElected,
    /// Group: enough members answer again, and may be electing a leader.
    ElectionUnderWay,
    /// Group: its servers answer with names that no member lists.
    Renamed,
    /// Group: a leader without a majority removed peers from its own list; the removal has no effect.
    RemovalNotAgreed,
    /// Group: only its leader is left, and its version cannot decide anything alone.
    LeaderAlone,
    /// Group: no member answers, but other servers do.
    GroupUnheard,
    /// Group: its leader changed too often.
    LeaderFlapping,
    /// Its last meta snapshot took too long.
    SnapshotSlow,
    /// Group: it holds too many streams and consumers.
    StateGrowth,
    /// Group: peers were removed from it.
    SizeDecreased,
    /// Group: too many API requests are waiting at its leader.
    PendingHigh,
    /// It takes part in the group, but has not been current for a long time.
    Behind,
    /// It runs a different version than most members of its group.
    VersionMismatch,
    /// Its server was restarted.
    Restarted,
    /// Its streams have nearly used up what they have reserved.
    ReservationFilling,
    /// Its storage is nearly full.
    StorageFilling,
    /// Not known.
    Unknown,
}

/// Printed as the word that events carry.
impl fmt::Display for CauseKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Returns the most likely cause for a peer that there is evidence against.
pub(super) fn of_peer(
    group: &GroupView,
    peer: &PeerView,
    witnesses: &[Witness],
    context: &Context<'_>,
) -> Cause {
    let guesses = [
        damaged,
        unlisted,
        contradicted,
        disabled,
        ghost,
        replaced,
        announced,
        before_term,
        alive_but_silent,
        routes,
        silent,
        returning,
        contact,
    ];
    let facts = Facts { group, peer, witnesses, context };
    let mut cause = guesses.iter().find_map(|guess| guess(&facts)).unwrap_or_else(|| Cause {
        kind: CauseKind::Unknown,
        because: vec!["the cause is not known".to_owned()],
    });
    if group.unagreed_removal.as_ref().is_some_and(|held| held.lacks.contains(&peer.id)) {
        cause.because.push(
            "it is no longer in the leader's list, but too few members could agree on its removal".to_owned(),
        );
    }
    cause
}

struct Facts<'a> {
    group: &'a GroupView,
    peer: &'a PeerView,
    witnesses: &'a [Witness],
    context: &'a Context<'a>,
}

impl Facts<'_> {
    fn silent_for(&self) -> Option<Duration> {
        self.peer.symptoms.silence.map(Streak::duration)
    }

    /// Returns text such as `3 of 3 other members list it as offline`, if no list is authoritative.
    fn hearsay_in_words(&self) -> Option<String> {
        let (offline, lists) = self.peer.hearsay;
        (offline > 0).then(|| format!("{offline} of {lists} other members list it as offline"))
    }

    /// Returns text such as `the leader last heard from it 4.2 s ago`, or that it has not in its term.
    fn contact_in_words(&self) -> Option<String> {
        match (self.peer.leader_heard, self.peer.contact) {
            (Some(ago), _) => Some(format!("the leader last heard from it {} ago", human_duration(ago))),
            (None, Contact::Away(_)) => Some("the leader has not heard from it in this term".to_owned()),
            (None, Contact::Fresh | Contact::Unknown) => None,
        }
    }

    /// Returns text such as `it has not answered for 2.3 s`, or without a time if it was never heard.
    fn silence_in_words(&self) -> String {
        match (self.silent_for(), self.peer.last_heard) {
            (Some(silent), Some(_)) => format!("it has not answered for {}", human_duration(silent)),
            (_, Some(heard)) => {
                format!("its last answer was {} ago", human_duration(self.context.now.since(heard)))
            }
            (_, None) => "it has not answered since metawatch started".to_owned(),
        }
    }
}

fn one(kind: CauseKind, because: impl Into<String>) -> Option<Cause> {
    Some(Cause { kind, because: vec![because.into()] })
}

fn damaged(facts: &Facts<'_>) -> Option<Cause> {
    (!facts.peer.id.is_valid())
        .then(|| {
            one(
                CauseKind::DamagedId,
                "no server can have this id: it is not made of eight letters and digits",
            )
        })
        .flatten()
}

fn unlisted(facts: &Facts<'_>) -> Option<Cause> {
    let leader = facts.group.authority.as_ref().map_or_else(String::new, |leader| leader.name.to_string());
    facts.witnesses.contains(&Witness::Unlisted).then(|| Cause {
        kind: CauseKind::Unlisted,
        because: vec![
            format!("it answers and follows {leader}"),
            format!("it is missing in the complete list of {leader}"),
        ],
    })
}

fn contradicted(facts: &Facts<'_>) -> Option<Cause> {
    let leader = facts.group.authority.as_ref()?.name.to_string();
    facts.peer.contradicts_its_flag().then(|| Cause {
        kind: CauseKind::FlagContradicted,
        because: vec![
            format!("{leader} flags it as offline, but is in contact with it"),
            match facts.peer.answer {
                Answer::Member => "it answers as a member".to_owned(),
                Answer::None | Answer::Unreadable | Answer::Disabled | Answer::Standalone => {
                    "it answers STATSZ".to_owned()
                }
            },
        ],
    })
}

fn disabled(facts: &Facts<'_>) -> Option<Cause> {
    let peer = facts.peer;
    (peer.answer == Answer::Disabled).then(|| {
        let mut because = vec!["the server answers that its JetStream is off".to_owned()];
        because.extend(peer.symptoms.out_of_storage.as_ref().map(|stream| match stream.as_str() {
            "" => "it reported that its storage is full".to_owned(),
            stream => {
                format!(
                    "it reported that its storage is full: it could not store stream {}",
                    printable(stream)
                )
            }
        }));
        because.extend(facts.contact_in_words().filter(|_| facts.witnesses.contains(&Witness::Contact)));
        if peer.symptoms.off_since_start {
            because.push("it was restarted, and its JetStream has been off since".to_owned());
        }
        Cause { kind: CauseKind::JetstreamDisabled, because }
    })
}

fn announced(facts: &Facts<'_>) -> Option<Cause> {
    if let Some((at, kind)) = facts.peer.symptoms.announced {
        return one(CauseKind::Stopping, format!("it announced its stop ({kind}) at {at}"));
    }
    // This stays known while no list is authoritative.
    (facts.peer.symptoms.flag_announced && facts.peer.answer == Answer::None)
        .then(|| {
            one(
                CauseKind::Stopping,
                "it was flagged within 2 min of its last sign of life: without an announced stop that takes \
                 longer",
            )
        })
        .flatten()
}

/// The peer has been offline for too long to be merely down, by our own clock or by the leader's.
fn ghost(facts: &Facts<'_>) -> Option<Cause> {
    let peer = facts.peer;
    if peer.answer != Answer::None {
        return None;
    }
    let limit = facts.context.rules.ghost_after;
    // Our own last answer takes precedence over the leader's clock, which may have jumped.
    let answered = peer.last_heard.map(|heard| facts.context.now.since(heard));
    let lately = answered.is_some_and(|answered| answered <= limit);
    if let Some(heard) = peer.leader_heard.filter(|heard| *heard > limit && !lately) {
        return one(CauseKind::Ghost, format!("the leader last heard from it {} ago", human_duration(heard)));
    }
    // While no member of the group is heard, nothing shows how long the peer stays down.
    let down = facts.context.now.since(peer.symptoms.down_since.filter(|_| facts.group.heard)?);
    (down > limit)
        .then(|| one(CauseKind::Ghost, format!("it has been offline for {}", human_duration(down))))
        .flatten()
}

/// A new peer joined the group after this one went. Renaming a server, or replacing it with a new one, leaves
/// the old name in the group.
fn replaced(facts: &Facts<'_>) -> Option<Cause> {
    let peer = facts.peer;
    let gone = peer.answer == Answer::None && !peer.has_other_sign_of_life();
    let since = peer.symptoms.down_since.filter(|_| gone)?;
    let joined = facts.group.joined.iter().filter(|(at, _)| at.has_reached(since));
    let joined = joined.filter_map(|(_, id)| facts.group.peer(*id).filter(|peer| peer.online));
    let joined = join_some(joined.map(PeerView::label).collect::<BTreeSet<_>>());
    (!joined.is_empty()).then(|| Cause {
        kind: CauseKind::Replaced,
        because: vec![facts.silence_in_words(), format!("{joined} joined the group after that")],
    })
}

/// The leader flags the peer offline and has not heard it in its term (`active` 0), and we have not heard it
/// either: it went down before the term began and before we began to watch.
fn before_term(facts: &Facts<'_>) -> Option<Cause> {
    let peer = facts.peer;
    // A leader that was just elected has not heard a peer that just died either, but does not flag it yet.
    let flagged = facts.witnesses.contains(&Witness::Flag) && peer.row.is_some();
    if peer.answer != Answer::None || !flagged || peer.last_heard.is_some() || peer.leader_heard.is_some() {
        return None;
    }
    let reason = if peer.known_to_leader {
        "the leader knows it, but has not heard from it in this term: it was stopped or went down before"
    } else {
        "the leader has not heard from it in this term, and knows no name for its id"
    };
    Some(Cause {
        kind: CauseKind::DownBeforeTerm,
        because: vec![reason.to_owned(), "it has not answered since metawatch started".to_owned()],
    })
}

/// The peer does not answer us, but there is other evidence that it is alive.
fn alive_but_silent(facts: &Facts<'_>) -> Option<Cause> {
    let peer = facts.peer;
    if peer.answer != Answer::None || !peer.has_other_sign_of_life() {
        return None;
    }
    let mut because = vec![facts.silence_in_words()];
    if let Some(heard) = peer.leader_heard.filter(|_| peer.symptoms.leader_still_hears) {
        because.push(format!("the leader heard from it {} ago", human_duration(heard)));
    }
    if peer.symptoms.answers_statsz {
        because.push("it answers STATSZ, but not JSZ".to_owned());
        return Some(Cause { kind: CauseKind::MonitoringStuck, because });
    }
    if peer.symptoms.routes_held {
        because.push("servers of its cluster have routes to it".to_owned());
    }
    Some(Cause { kind: CauseKind::HiddenFromUs, because })
}

fn routes(facts: &Facts<'_>) -> Option<Cause> {
    let peer = facts.peer;
    if peer.answer != Answer::None {
        return None;
    }
    let lost = facts.contact_in_words().filter(|_| facts.witnesses.contains(&Witness::Contact));
    if lost.is_some() && !peer.symptoms.still_receive.is_empty() {
        let names = join_some(peer.symptoms.still_receive.iter().map(Name::to_string));
        let because =
            [Some(facts.silence_in_words()), lost, Some(format!("{names} still received messages from it"))];
        return Some(Cause {
            kind: CauseKind::PartlyCutOff,
            because: because.into_iter().flatten().collect(),
        });
    }
    if peer.symptoms.routes_held {
        return Some(Cause {
            kind: CauseKind::FrozenOrPartitioned,
            because: [Some(facts.silence_in_words()), lost, Some(held(peer)), standstill(facts)]
                .into_iter()
                .flatten()
                .collect(),
        });
    }
    closed(facts)
}

/// All connections to the peer have closed. Some may already be open again while it starts.
fn closed(facts: &Facts<'_>) -> Option<Cause> {
    let peer = facts.peer;
    if !peer.symptoms.routes_closed {
        return None;
    }
    let unflagged = peer.row.as_ref().is_some_and(|row| !row.offline);
    let (kind, closed) = match () {
        () if !peer.symptoms.gateways.is_empty() => {
            (CauseKind::CrashedOrUnreachable, "no other cluster has a gateway connection to its cluster")
        }
        () if peer.last_heard.is_some() && peer.watched_since_heard && peer.symptoms.announced.is_none() => {
            (CauseKind::Crashed, "every route to it closed at once, without an announcement")
        }
        // If we missed its last moments, we go by the leader, which flags every peer that announces a stop.
        () if unflagged => (
            CauseKind::Crashed,
            "no server of its cluster has a route to it, and the leader was not told of a stop",
        ),
        () => (CauseKind::CrashedOrUnreachable, "no server of its cluster has a route to it"),
    };
    let (kind, closed) = if peer.symptoms.disconnected_epochs < STANDING_EPOCHS_MIN {
        (CauseKind::CrashedOrUnreachable, "all connections to it had closed, and some are open again")
    } else {
        (kind, closed)
    };
    Some(Cause { kind, because: vec![facts.silence_in_words(), closed.to_owned()] })
}

/// Names the servers that held a connection to a peer while it was silent.
fn held(peer: &PeerView) -> String {
    let of = |routes: &BTreeMap<Name, Route>| {
        let holders = routes.iter().filter(|(_, route)| **route == Route::Held);
        join_some(holders.map(|(name, _)| name.to_string()))
    };
    match (of(&peer.symptoms.routes), of(&peer.symptoms.gateways)) {
        (holders, _) if !holders.is_empty() => format!("{holders} still had a route to it"),
        (_, holders) if !holders.is_empty() => {
            format!("{holders} still had a gateway connection to its cluster")
        }
        _ => "other servers still had a route to it".to_owned(),
    }
}

/// Returns text such as `s1 and s2 have received nothing from it, not even a heartbeat, for 3.2 s`.
fn standstill(facts: &Facts<'_>) -> Option<String> {
    let nothing = &facts.peer.symptoms.receive_nothing;
    let least = nothing.values().min().filter(|_| facts.witnesses.contains(&Witness::Standstill))?;
    let names = join_some(nothing.keys().map(Name::to_string));
    Some(format!(
        "{names} have received nothing from it, not even a heartbeat, for {}",
        human_duration(*least)
    ))
}

fn silent(facts: &Facts<'_>) -> Option<Cause> {
    let peer = facts.peer;
    if peer.answer != Answer::None {
        return None;
    }
    let mut because = vec![facts.silence_in_words()];
    if peer.last_heard.is_some() && peer.watched_since_heard && !peer.symptoms.flagged {
        because.push("it did not announce a stop".to_owned());
    }
    let lost = facts.witnesses.contains(&Witness::Contact) || matches!(peer.contact, Contact::Away(_));
    because.extend(facts.contact_in_words().filter(|_| lost && peer.leader_heard.is_some()));
    because.extend(facts.hearsay_in_words());
    Some(Cause { kind: CauseKind::CrashedOrUnreachable, because })
}

fn returning(facts: &Facts<'_>) -> Option<Cause> {
    let coming_back = facts.peer.is_coming_back(facts.context.now);
    coming_back
        .then(|| one(CauseKind::Unknown, "it answers again, but the leader has not heard from it yet"))
        .flatten()
}

fn contact(facts: &Facts<'_>) -> Option<Cause> {
    facts
        .witnesses
        .contains(&Witness::Contact)
        .then(|| {
            one(CauseKind::FrozenOrPartitioned, "it answers metawatch, but the leader has no contact with it")
        })
        .flatten()
}
