//! One peer: all evidence about it in this epoch, and since when each condition has lasted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::connections::Connections;
use super::contact::{TermLength, contact_in_term};
use super::history::{History, OutOfStorage, PeerHistory, ServerHistory, SymptomHistory};
use super::opinions::ReportedOpinion;
use super::reply_index::ReplyIndex;
use super::{Answer, Authority, Contact, Load, Opinion, PeerView, Route, Run, Streak, Symptoms};
use crate::epoch::{EpochData, ServerKey};
use crate::name::{Name, PeerId};
use crate::rare::Rare;
use crate::rules::{
    ANNOUNCED_FLAG_MAX, HEARD_LATELY, NAMESAKE_FLAG_MAX, Rules, SILENCE_MIN, STANDING_EPOCHS_MIN,
    STORAGE_SAID_MAX,
};
use crate::stamp::Stamp;
use crate::wire::{AdvisoryKind, Meta, Reply, Row};

/// At most this many reporters and routes are listed for one peer. All of them count as evidence.
pub(super) const REPORTERS_MAX: usize = 64;

/// All evidence about one peer in this epoch.
pub(super) struct PeerEvidence<'a> {
    pub(super) gathered: &'a EpochData,
    pub(super) reply_index: &'a ReplyIndex<'a>,
    pub(super) history: &'a History,
    pub(super) rules: &'a Rules,
    pub(super) authority: Option<&'a Authority>,
    /// How long the authoritative leader has led; `None` if it already led when we began to watch.
    pub(super) led_for: Option<TermLength>,
    /// Whether the list lacks it without an agreed removal.
    pub(super) unagreed_removal: bool,
    /// Whether we have watched without a gap since its last answer.
    pub(super) watched_since_heard: bool,
    /// Whether it answers although no list has it.
    pub(super) outsider: bool,
    /// The cluster of the servers that hold, or recently held, a route to it.
    pub(super) cluster_by_routes: Option<&'a Name>,
    /// Whether servers have reported gateway connections to its cluster.
    pub(super) has_gateways: bool,
    /// Its row in the authoritative list.
    pub(super) row: Option<&'a Row>,
    /// Its own reply, as a member.
    pub(super) reply: Option<(&'a Reply, &'a Meta)>,
    /// What is remembered of it as a server.
    pub(super) server: Option<&'a ServerHistory>,
    /// Whether another member of its group answered.
    pub(super) others_answer: bool,
    /// Whether enough members for a quorum answer, even if their JetStream is off.
    pub(super) quorum_answers: bool,
    pub(super) member: bool,
    /// Whether it now belongs to another group.
    pub(super) moved: bool,
    pub(super) clusters: &'a BTreeSet<Name>,
    pub(super) domain: &'a Name,
    pub(super) opinions: &'a [ReportedOpinion<'a>],
    /// How many other members sent a list.
    pub(super) lists: u64,
}

/// Combines the evidence of this epoch with what is remembered of the peer.
pub(super) fn merge(id: PeerId, evidence: &PeerEvidence<'_>, peer: &mut PeerHistory) -> PeerView {
    let answer = evidence.answer(id);
    let (contact, symptoms) = match evidence.contact_if_healthy(id).filter(|_| peer.symptoms.is_default()) {
        Some(contact) => {
            debug_assert_eq!(evidence.examine(id, answer, peer), (contact, Rare::default()));
            debug_assert!(peer.symptoms.is_default());
            (contact, Rare::default())
        }
        None => evidence.examine(id, answer, peer),
    };
    PeerView {
        id,
        name: peer.name.clone().or_else(|| evidence.server.map(|server| server.name.clone())),
        cluster: evidence.cluster(),
        server_id: evidence.server.map(|server| server.id.clone()).unwrap_or_default(),
        leader: evidence.authority.is_some_and(|authority| authority.peer == id),
        member: evidence.member,
        outsider: evidence.outsider,
        online: false,
        row: evidence.row.cloned(),
        answer,
        load: evidence.load(peer),
        contact,
        leader_heard: evidence.row.and_then(|row| contact_in_term(row, evidence.led_for)),
        back_since: peer.back_since,
        watched_since_heard: evidence.watched_since_heard,
        hearsay: evidence.hearsay(),
        opinions: evidence.listed_opinions(),
        more_opinions: evidence.opinions.len().saturating_sub(REPORTERS_MAX),
        last_heard: evidence.server.map(|server| server.last_heard),
        known_to_leader: peer.known_to_leader,
        symptoms,
    }
}

impl PeerEvidence<'_> {
    /// Returns the leader's contact to a peer that needs no examination, like nearly all: it answers as a
    /// member, it leads or is current, and nothing else arrived about it.
    fn contact_if_healthy(&self, id: PeerId) -> Option<Contact> {
        let contact = match self.row {
            Some(row) if row.current && !row.offline => Contact::Fresh,
            None if self.authority?.peer == id => Contact::Unknown,
            Some(_) | None => return None,
        };
        (self.reply.is_some() && !self.moved && !self.reply_index.has_more_than_jsz(id)).then_some(contact)
    }

    /// Does the same as [`Self::symptoms`], with values that take memory only for a peer that is not well.
    fn examine(&self, id: PeerId, answer: Answer, peer: &mut PeerHistory) -> (Contact, Rare<Symptoms>) {
        let mut history = peer.symptoms.take();
        let (contact, symptoms) = self.symptoms(id, answer, &mut history, &mut peer.back_since);
        peer.symptoms = history.into();
        (contact, symptoms.into())
    }

    /// Returns the leader's contact to the peer, and what shows that the peer is not well. Updates what is
    /// remembered of both.
    fn symptoms(
        &self,
        id: PeerId,
        answer: Answer,
        history: &mut SymptomHistory,
        back_since: &mut Option<Stamp>,
    ) -> (Contact, Symptoms) {
        self.switched_off(id, answer, history);
        let answers_statsz = self.answers_statsz(id);
        self.announcement(id, answer != Answer::None || answers_statsz, history);
        self.silence(answer, history, back_since);
        self.stalled(id, answer, history);
        let statsz_until = answers_statsz.then_some(self.gathered.closed).or(history.statsz_until);
        history.statsz_until = history.silence.and(statsz_until);
        self.switched_on(answer, history, back_since);
        let lost_earlier = history.contact_lost;
        let contact = history.contact(self.row, self.gathered, self.led_for, self.rules);
        if answer == Answer::Member && self.row.is_none() {
            history.contact_lost = false;
        }
        let flagged = self.flag(id, answer, history);
        let Connections { routes, more_routes, gateways } = self.connections(id, answers_statsz, history);
        self.storage(id, answer, history);
        self.membership(id, answer, history);
        self.down(answer, history);
        let behind = self.behind(answer, history);
        let leader_still_hears =
            answer == Answer::None && contact == Contact::Fresh && self.is_still_heard(&routes, history);
        let symptoms = Symptoms {
            behind,
            flagged,
            flag_epochs: history.flag_epochs,
            flag_announced: history.flag_announced,
            leader_still_hears,
            answers_statsz,
            statsz_until: history.statsz_until,
            contact_lost_earlier: self.authority.is_none() && lost_earlier && history.contact_lost,
            silence: history.silence,
            stalled_since: history.stalled_since,
            disconnected_epochs: history.disconnected_epochs,
            routes,
            more_routes,
            gateways,
            routes_held: history.routes_held,
            routes_closed: history.routes_closed,
            receive_nothing: history.received.nothing_for(self.gathered),
            still_receive: history.received.lately(self.gathered),
            out_of_storage: history.out_of_storage.as_ref().map(|report| report.stream.clone()),
            said_removed: history.said_removed,
            off_since_start: history.off_since_start,
            announced: history.announced,
            unlisted: history.unlisted,
            absent_epochs: history.absent_epochs,
            down_since: history.down_since,
        };
        (contact, symptoms)
    }

    /// Returns how many lists of other members call the peer offline, where no list is authoritative, and how
    /// many lists there are.
    fn hearsay(&self) -> (u64, u64) {
        let offline = self.opinions.iter().filter(|(.., opinion)| *opinion == Opinion::Offline).count();
        (if self.authority.is_none() { offline as u64 } else { 0 }, self.lists)
    }

    fn listed_opinions(&self) -> Vec<(Name, Opinion)> {
        let reported = self.opinions.iter().take(REPORTERS_MAX);
        let mut reported: Vec<_> = reported.map(|(_, name, opinion)| ((*name).clone(), *opinion)).collect();
        reported.sort_by(|(one, _), (other, _)| one.cmp(other));
        reported
    }

    fn answer(&self, id: PeerId) -> Answer {
        match self.reply {
            Some(_) => Answer::Member,
            None if self.moved => Answer::None,
            None => {
                let server = ServerKey { peer: id, domain: self.domain.clone() };
                self.reply_index.of(&server, self.history, self.clusters)
            }
        }
    }

    /// Takes in what the peer reported about itself: that its storage is full, and that it was removed. Both
    /// reports remain until it answers as a member again. Then the first one expires after
    /// [`STORAGE_SAID_MAX`], and the second one as soon as the peer is listed. The first one also ends when
    /// another run of the server answers.
    fn storage(&self, id: PeerId, answer: Answer, history: &mut SymptomHistory) {
        for (at, advisory) in self.reply_index.advisories_of(id) {
            let same_run = self.server.is_none_or(|known| known.id == advisory.id || known.id.is_empty());
            if advisory.domain != *self.domain || !same_run {
                continue;
            }
            match &advisory.kind {
                AdvisoryKind::OutOfStorage { stream } => {
                    let (run, stream) = (advisory.id.clone(), stream.clone());
                    history.out_of_storage = Some(OutOfStorage { at: *at, run, stream });
                }
                AdvisoryKind::Removed => history.said_removed = true,
                AdvisoryKind::MetaRescue | AdvisoryKind::Elected => {}
            }
        }
        // Another run may have its JetStream off for another reason.
        let same_run =
            |run: &Name| self.server.is_none_or(|server| server.id == *run || answer == Answer::None);
        history.out_of_storage = history.out_of_storage.take().filter(|report| same_run(&report.run));
        if answer == Answer::Member {
            let lately = |at: Stamp| self.gathered.opened.since(at) <= STORAGE_SAID_MAX;
            history.out_of_storage = history.out_of_storage.take().filter(|report| lately(report.at));
            history.said_removed &= self.row.is_none();
        }
    }

    /// Returns the cluster from which it last answered, otherwise the one whose servers hold routes to it.
    /// For a peer that never answered there is no other way to know: no server of its cluster may answer at
    /// all.
    pub(super) fn cluster(&self) -> Name {
        // A server that never answered as a member may be a server outside the group with the same name.
        let of_the_group = |server: &&ServerHistory| server.member || self.clusters.contains(&server.cluster);
        let known = self.server.filter(|server| of_the_group(server) || self.clusters.is_empty());
        known.map(|server| &server.cluster).or(self.cluster_by_routes).cloned().unwrap_or_default()
    }

    /// Tracks whether its JetStream has been off since its server was restarted: after a stop or a silence,
    /// or in another run than the one that was a member.
    fn switched_off(&self, id: PeerId, answer: Answer, history: &mut SymptomHistory) {
        let another_run =
            self.server.is_some_and(|server| !server.member_run.is_empty() && server.member_run != server.id);
        let key = ServerKey { domain: self.domain.clone(), peer: id };
        let lost_domain = || self.reply_index.is_off_without_domain(&key, self.history);
        let was_away = history.announced.is_some() || history.silence.is_some();
        history.off_since_start = answer == Answer::Disabled
            && (another_run || was_away || history.off_since_start || lost_domain());
    }

    /// Tracks whether its JetStream is off. When it takes part again, the leader could not hear it before.
    fn switched_on(&self, answer: Answer, history: &mut SymptomHistory, back_since: &mut Option<Stamp>) {
        match answer {
            Answer::Disabled | Answer::Standalone => {
                history.off = true;
                history.off_while_listed = history.off_while_listed.saturating_add(self.row.is_some().into());
            }
            Answer::Member if std::mem::take(&mut history.off) => {
                (*back_since, history.no_contact_since) = (Some(self.gathered.opened), None);
                history.off_while_listed = 0;
            }
            Answer::Member | Answer::None | Answer::Unreadable => {}
        }
    }

    /// Whether the leader has heard a silent peer since it stopped answering us. Also remembers until when.
    fn is_still_heard(&self, routes: &BTreeMap<Name, Route>, history: &mut SymptomHistory) -> bool {
        // A leader in its cluster that holds no route to it cannot have heard it, whatever its list shows.
        let cut_off = self.authority.is_some_and(|leader| routes.get(&leader.name) == Some(&Route::Lost));
        // A peer that was only hidden from us at first may have failed since. Its silence cannot confirm when,
        // so it gets a little more time than others.
        let limit = self.rules.lost_contact_silent + HEARD_LATELY;
        let row = self.row.filter(|row| row.last_contact().is_some_and(|ago| ago <= limit));
        let heard =
            !cut_off && row.is_some_and(|row| leader_still_hears(row, history.silence, self.gathered));
        if heard {
            history.leader_heard_until = Some(self.gathered.closed);
        }
        heard
    }

    /// Whether the peer itself answered the request for its routes (`STATSZ`), from its known cluster.
    fn answers_statsz(&self, id: PeerId) -> bool {
        self.gathered.asked_statsz && self.reply_index.has_statsz_of(id, self.domain, &self.cluster())
    }

    /// Tracks since when it has answered without being current: normal for seconds, worth a note after
    /// minutes.
    fn behind(&self, answer: Answer, history: &mut SymptomHistory) -> Option<(Streak, u64, u64)> {
        if answer == Answer::None && self.row.is_none() {
            return None;
        }
        let row = self.row.filter(|row| !row.current && !row.offline && answer == Answer::Member);
        let Some(row) = row else {
            history.behind = None;
            return None;
        };
        let (streak, first) = history.behind.map_or((None, row.lag), |(streak, lag)| (Some(streak), lag));
        let streak = Streak::again(streak, self.gathered);
        history.behind = Some((streak, first));
        Some((streak, first, row.lag))
    }

    /// Returns its load, as it reports it.
    fn load(&self, peer: &mut PeerHistory) -> Option<Load> {
        let (reply, meta) = self.reply?;
        let now = self.gathered.closed;
        Some(Load {
            usage: meta.usage,
            version: reply.server.version.clone(),
            growth: peer.storage.take(&meta.usage, now),
            run: self.server.map_or(Run::First, |server| server.runs.view(now)),
        })
    }

    /// Tracks since when it has been down, as far as we saw it. Time in which we saw nothing does not count.
    fn down(&self, answer: Answer, history: &mut SymptomHistory) {
        // A server whose answer cannot be read is not down.
        if matches!(answer, Answer::Member | Answer::Unreadable) && history.flag_epochs == 0 {
            history.down_since = None;
        } else if answer != Answer::None || history.flag_epochs > 0 || history.silence.is_some() {
            history.down_since = history.down_since.or(Some(self.gathered.opened));
        }
    }

    /// Tracks the announcement of its stop, which remains valid until the peer answers. An announcement
    /// stamped after the epoch opened counts as later than the replies of the epoch.
    fn announcement(&self, id: PeerId, lives: bool, history: &mut SymptomHistory) {
        let lately = |at: &Stamp| self.gathered.closed.since(*at) <= NAMESAKE_FLAG_MAX;
        history.namesake_stopped = history.namesake_stopped.filter(lately);
        for (at, announcement) in self.reply_index.announcements_of(id) {
            let server = &announcement.server;
            // An announcement by another run, or by a server of the same name elsewhere, is not about this
            // peer.
            let same_run = self.server.is_none_or(|known| known.id == server.id || known.id.is_empty());
            if server.domain == *self.domain && same_run {
                (history.announced, history.namesake_stopped) = (Some((*at, announcement.kind)), None);
            } else {
                history.namesake_stopped = Some(*at);
            }
        }
        let before_replies = history.announced.is_some_and(|(at, _)| at <= self.gathered.opened);
        if lives && before_replies {
            history.announced = None;
        }
    }

    fn silence(&self, answer: Answer, history: &mut SymptomHistory, back_since: &mut Option<Stamp>) {
        if answer != Answer::None {
            if history.silence.is_some() {
                *back_since = Some(self.gathered.opened);
            }
            (history.silence, history.disconnected_epochs, history.routes_held) = (None, 0, false);
            (history.routes_closed, history.closed_epochs, history.leader_heard_until) = (false, 0, None);
            history.disconnected_since = None;
            history.received.clear();
        } else if self.member && self.others_answer && self.gathered.proves_absence() {
            history.silence = Some(Streak::again(history.silence, self.gathered));
            *back_since = None;
        }
    }

    /// Tracks the epochs in which nobody answered. They count only against the server that we asked through,
    /// which may be any if a recording does not name it.
    fn stalled(&self, id: PeerId, answer: Answer, history: &mut SymptomHistory) {
        let EpochData { connected_to, heard, opened, .. } = *self.gathered;
        // Moving to another server takes less than this. In a longer gap the peer may have been well.
        let gap_max = self.rules.interval * 3 + SILENCE_MIN;
        let gap =
            history.silence.zip(history.stalled_since).map(|(silence, since)| silence.since.since(since));
        if answer != Answer::None || gap.is_some_and(|gap| gap > gap_max) {
            history.stalled_since = None;
        } else if heard == 0 && self.gathered.proves_absence() && connected_to.is_none_or(|own| own == id) {
            history.stalled_since.get_or_insert(opened);
        }
    }

    /// Whether the peer is flagged offline. Also counts for how many epochs, and remembers whether the flag
    /// came too soon to be set by the server's periodic check, which needs 150 s of silence. A flag outlives
    /// its row while the list lacks the peer without an agreed removal.
    fn flag(&self, id: PeerId, answer: Answer, history: &mut SymptomHistory) -> bool {
        if self.unagreed_removal && history.flag_epochs > 0 && answer == Answer::None {
            history.flag_epochs = history.flag_epochs.saturating_add(1);
            return true;
        }
        let Some(row) = self.authority.and(self.row).filter(|row| row.offline) else {
            if self.authority.is_some() {
                (history.flag_epochs, history.flag_announced) = (0, false);
            }
            // A peer that answers has been started again.
            history.flag_announced &= answer == Answer::None;
            return false;
        };
        if self.may_flag_a_namesake(id, answer, history) {
            // Until the flag counts, a peer that falls silent is judged by the other evidence alone.
            (history.flag_epochs, history.flag_announced) = (1, false);
            return answer == Answer::Member;
        }
        if history.flag_epochs == 0 {
            let heard = match self.server {
                Some(server) => Some(self.gathered.closed.since(server.last_heard)),
                // If we never heard it, the leader's last contact counts, if that belongs to the present
                // term.
                None => contact_in_term(row, self.led_for),
            };
            history.flag_announced = row.name.is_some() && heard.is_some_and(|ago| ago <= ANNOUNCED_FLAG_MAX);
        }
        history.flag_epochs = history.flag_epochs.saturating_add(1);
        true
    }

    /// Whether the flag of the peer may be meant for a server of the same name that has stopped elsewhere.
    fn may_flag_a_namesake(&self, id: PeerId, answer: Answer, history: &mut SymptomHistory) -> bool {
        let answers = answer == Answer::Member;
        // A single check, or a watcher that has just started, has not heard the announcement.
        let first_heard = self.server.and_then(|server| server.first_heard);
        let has_just_begun =
            first_heard.is_some_and(|first| self.gathered.closed.since(first) <= NAMESAKE_FLAG_MAX);
        if answers && has_just_begun && history.flag_epochs == 0 && self.reply_index.is_missing_somewhere(id)
        {
            history.namesake_stopped.get_or_insert(self.gathered.closed);
        }
        let is_new = history.flag_epochs < STANDING_EPOCHS_MIN;
        history.namesake_stopped.is_some()
            && (answers || (is_new && answer == Answer::None && history.announced.is_none()))
    }

    /// Tracks whether the leader's complete list has the peer.
    fn membership(&self, id: PeerId, answer: Answer, history: &mut SymptomHistory) {
        // A server that was removed while it ran answers with JetStream off. A server whose answer cannot be
        // read may be in any state.
        let may_be_gone =
            self.reply.is_none() && answer != Answer::Unreadable && self.gathered.proves_absence();
        let authority = self.authority.filter(|authority| authority.complete);
        let lacks_it = authority.is_some_and(|authority| authority.peer != id) && self.row.is_none();
        let lacks_it = lacks_it && !self.unagreed_removal;
        let absent = self.moved || (lacks_it && may_be_gone);
        // The peer's own report of its removal counts as much as a second list.
        let more = if history.said_removed { STANDING_EPOCHS_MIN } else { 1 };
        history.absent_epochs = if absent { history.absent_epochs.saturating_add(more) } else { 0 };
        let Some(authority) = authority else { return };
        let follows = self.reply.is_some_and(|(_, meta)| meta.leader_id == Some(authority.peer));
        let unlisted = lacks_it && follows;
        history.unlisted = unlisted.then(|| Streak::again(history.unlisted, self.gathered));
    }
}

/// The leader must have heard the peer more than this long after the start of the first epoch that the peer
/// missed. The peer may have died while that epoch waited for it.
pub(super) const HEARD_LATER_MIN: Duration = Duration::from_secs(1);

/// Whether the leader has heard the peer since it stopped answering us, by comparing the ages of both. A
/// leader that lost the peer at the same moment has an older contact.
pub(super) fn leader_still_hears(row: &Row, silence: Option<Streak>, gathered: &EpochData) -> bool {
    let Some(silence) = silence else { return false };
    row.last_contact().is_some_and(|ago| ago + HEARD_LATER_MIN < gathered.opened.since(silence.since))
}
