//! The output of `metawatch impact` and `metawatch ok-to-stop`.

use std::time::Duration;

use serde::Serialize;

use crate::decide::asset_words::{assets_in_words, unchecked_in_words};
use crate::decide::impact::{AffectedAsset, AssetImpact, AssetReports, CatchUp, Harm, Selection};
use crate::decide::stop_gate::{AssetQuorum, Quorum, Ruling, Safety, Stop};
use crate::name::{Name, join_some, printable, thousands};
use crate::stamp::human_duration;
use crate::view::{ClusterView, PeerView};

/// How many assets of each list `ok-to-stop` names in text.
const NAMED_MAX: usize = 20;

const VOTERS_UNCHECKED: &str = "\
The voters of the streams could not be checked: that needs RAFTZ (nats-server
2.10.26 or later, and the permission). A stream from which a peer was removed,
or that was scaled down, may need more votes than it shows.";

/// A stream can refuse messages for reasons that no replica shows, so an empty list must not read as "all is well".
const WHAT_IS_CHECKED: &str = "\
Checked: leaders, replicas in sync, and the write errors that servers report.
Not checked: storage limits of accounts and streams, consumers' lag, and write
errors that a server hides (`metawatch explain META_107`).";

/// Everything that is affected, in all meta groups.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ImpactList {
    v: u32,
    #[serde(flatten)]
    sums: AssetImpact,
    offline: Vec<String>,
    unavailable: Vec<Listed>,
    no_margin: Vec<Listed>,
    catch_up: Vec<CatchUp>,
    /// What is usually checked and could not be this time.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unchecked: Vec<String>,
    #[serde(skip)]
    several_groups: bool,
}

#[derive(Debug, Serialize)]
struct Listed {
    #[serde(flatten)]
    asset: AffectedAsset,
    group: Name,
}

impl ImpactList {
    pub(crate) fn new(view: &ClusterView, reports: &AssetReports) -> Self {
        let mut list = Self { v: 1, several_groups: view.groups.len() > 1, ..Self::default() };
        list.sums.complete = reports.len() == view.groups.len();
        for (key, report) in reports {
            let (sums, own) = (&mut list.sums, &report.impact);
            for (sum, counts) in [(&mut sums.streams, own.streams), (&mut sums.consumers, own.consumers)] {
                sum.unavailable += counts.unavailable;
                sum.no_margin += counts.no_margin;
            }
            sums.complete &= own.complete;
            sums.voters_unchecked |= own.voters_unchecked;
            sums.age_ms = sums.age_ms.max(own.age_ms);
            let listed =
                |harm| report.list(harm).into_iter().map(|asset| Listed { asset, group: key.clone() });
            list.unavailable.extend(listed(Harm::Unavailable));
            list.no_margin.extend(listed(Harm::Degraded));
            list.catch_up.extend(report.catch_up.values().cloned());
            let label = |(peer, why)| Some((view.group(key)?.label_of(peer), why));
            list.unchecked.extend(unchecked_in_words(report.health_unchecked().filter_map(label)));
            let peers = view.group(key).into_iter().flat_map(|group| &group.peers);
            list.offline.extend(peers.filter(|peer| !report.online.contains(&peer.id)).map(PeerView::label));
        }
        list.offline.sort();
        list
    }

    /// Keeps the selected assets, and counts only them.
    pub(crate) fn only(mut self, selection: &Selection) -> Self {
        let count = |list: &mut Vec<Listed>| {
            list.retain(|Listed { asset, .. }| {
                selection.has(&asset.account, asset.account_name.as_deref(), &asset.stream)
            });
            let consumers = list.iter().filter(|listed| listed.asset.consumer.is_some()).count();
            ((list.len() - consumers) as u64, consumers as u64)
        };
        let AssetImpact { streams, consumers, .. } = &mut self.sums;
        (streams.unavailable, consumers.unavailable) = count(&mut self.unavailable);
        (streams.no_margin, consumers.no_margin) = count(&mut self.no_margin);
        self
    }

    pub(crate) fn text(&self) -> String {
        let nothing =
            || format!("no stream or durable consumer was found unavailable or degraded\n{WHAT_IS_CHECKED}");
        let mut lines = vec![self.sums.words().unwrap_or_else(nothing)];
        if !self.offline.is_empty() {
            let age = human_duration(Duration::from_millis(self.sums.age_ms));
            lines.push(format!("offline: {}; the inventory is up to {age} old", self.offline.join(", ")));
        }
        if !self.sums.complete {
            lines.push(
                "More may be affected: what only a silent server holds is known only to a\n\
                 `metawatch run` that took an inventory after it was created."
                    .to_owned(),
            );
        }
        lines.extend(self.sums.voters_unchecked.then(|| VOTERS_UNCHECKED.to_owned()));
        lines.extend(self.unchecked.iter().cloned());
        lines.extend(self.catch_up.iter().map(CatchUp::words));
        for (title, assets) in [("Unavailable", &self.unavailable), ("Degraded", &self.no_margin)] {
            lines.extend((!assets.is_empty()).then(|| format!("\n{title}:")));
            lines.extend(assets.iter().map(|Listed { asset, group }| {
                let name = labelled(asset, self.several_groups.then_some(group));
                let reason = asset.reason.as_ref().map(|reason| format!("; {reason}")).unwrap_or_default();
                format!("  {name}: {} of {} online{reason}", asset.online, asset.replicas)
            }));
        }
        lines.join("\n") + "\n"
    }
}

fn labelled(asset: &AffectedAsset, group: Option<&Name>) -> String {
    let kind = if asset.consumer.is_some() { "consumer" } else { "stream" };
    format!("{kind} {asset}{}", group.map(|group| format!(" in {group}")).unwrap_or_default())
}

/// The answer to whether servers may stop.
#[derive(Debug, Serialize)]
pub(crate) struct StopReport<'a> {
    v: u32,
    verdict: Safety,
    pub(crate) code: u8,
    summary: String,
    servers: &'a [String],
    #[serde(flatten)]
    ruling: &'a Ruling,
}

impl<'a> StopReport<'a> {
    pub(crate) fn new(stop: &'a Stop, ruling: &'a Ruling) -> Self {
        let verdict = ruling.safety();
        let servers = match (stop.any, verdict) {
            (false, _) => printable(&stop.servers.join(", ")).into_owned(),
            (true, Safety::Unsafe) if !ruling.may_not_stop.is_empty() => {
                format!("any of {}", join_some(ruling.may_not_stop.clone()))
            }
            (true, _) => "any one server".to_owned(),
        };
        let (code, summary) = match verdict {
            Safety::Safe => {
                let losing =
                    count(ruling.interrupted.iter().chain(&ruling.ignored).filter(|it| it.loses_messages));
                let will = if stop.any { "can" } else { "will" };
                let loss = losing.map(|streams| format!(", but {streams} in memory {will} lose messages"));
                (0, format!("OK to stop {servers}{}", loss.unwrap_or_default()))
            }
            Safety::Unsafe => {
                let meta = (!ruling.meta.iter().all(Quorum::holds)).then(|| "the meta group".to_owned());
                let blocking =
                    |loses| count(ruling.blocking.iter().filter(move |it| it.loses_messages == loses));
                let lacking =
                    meta.into_iter().chain(blocking(false)).reduce(|meta, assets| meta + ", " + &assets);
                let quorum = lacking.map(|lacking| lacking + " would lack a quorum in sync");
                let loss = blocking(true).map(|streams| streams + " would lose messages");
                let alert = ruling
                    .alerts
                    .first()
                    .map(|alert| format!("a critical alert is open ({})", printable(&alert.check)));
                let reasons: Vec<String> = [quorum, loss, alert].into_iter().flatten().collect();
                (2, format!("NOT OK to stop {servers}: {}", reasons.join("; ")))
            }
            Safety::Unknown => {
                let changing =
                    || count(&ruling.changing).map(|assets| format!("the members of {assets} are changing"));
                let why = ruling.unknown.first().cloned().or_else(changing).unwrap_or_default();
                (3, format!("CANNOT TELL whether {servers} may stop: {why}"))
            }
        };
        Self { v: 1, verdict, code, summary, servers: &stop.servers, ruling }
    }

    /// Returns one line about what is being waited for.
    pub(crate) fn progress(&self) -> String {
        let first = self.ruling.blocking.first().filter(|_| self.verdict == Safety::Unsafe);
        first.map_or_else(|| self.summary.clone(), |first| format!("{}; {}", self.summary, self.line(first)))
    }

    pub(crate) fn text(&self) -> String {
        let Ruling {
            meta, alerts, blocking, interrupted, changing, unknown, ignored, voters_unchecked, ..
        } = self.ruling;
        let mut lines = vec![self.summary.clone()];
        lines.extend(unknown.iter().skip(1).map(|why| format!("  {why}")));
        lines.extend(meta.iter().map(|quorum| format!("  meta group {}: {}", quorum.group, left(quorum))));
        lines.extend(
            alerts.iter().map(|alert| format!("  alert {}: {}", printable(&alert.check), alert.summary())),
        );
        let lists = [
            ("Blocking", blocking),
            ("Being created, scaled, moved or deleted", changing),
            ("Unavailable during the stop, with one or two replicas", interrupted),
            ("Ignored, and may fail during the stop", ignored),
        ];
        for (title, assets) in lists {
            lines.extend(count(assets).map(|count| format!("\n{title}: {count}")));
            let mut assets: Vec<&AssetQuorum> = assets.iter().collect();
            assets.sort_by_key(|entry| (!entry.loses_messages, entry.asset.consumer.is_some()));
            lines.extend(assets.iter().take(NAMED_MAX).map(|entry| format!("  {}", self.line(entry))));
            if assets.len() > NAMED_MAX {
                let more = thousands((assets.len() - NAMED_MAX) as u64);
                lines.push(format!("  and {more} more; --format json lists all"));
            }
        }
        if self.verdict == Safety::Unsafe && blocking.iter().any(|entry| entry.broken) {
            let way_on = "Waiting may not mend this: see `metawatch explain META_107`. To go on without\n\
                          a stream, which may then fail, add --ignore ACCOUNT[/STREAM].";
            lines.push(format!("\n{way_on}"));
        } else if self.verdict == Safety::Unsafe
            && blocking.iter().any(|it| it.loses_messages && it.quorum.because.is_empty())
        {
            let way_on = "Give such a stream three replicas, or accept its loss: --ignore ACCOUNT/STREAM.";
            lines.push(format!("\n{way_on}"));
        }
        if self.verdict == Safety::Safe {
            lines.extend(voters_unchecked.then(|| format!("\n{VOTERS_UNCHECKED}")));
            lines.push("\nThis is no lock: it holds for now, and only if no other server stops.".to_owned());
        }
        lines.join("\n") + "\n"
    }

    fn line(&self, AssetQuorum { asset, quorum, loses_messages, .. }: &AssetQuorum) -> String {
        let name = labelled(asset, (self.ruling.meta.len() > 1).then_some(&quorum.group));
        let loss = if *loses_messages { "; it is in memory and LOSES ITS MESSAGES" } else { "" };
        format!("{name}: {}{loss}", left(quorum))
    }
}

fn left(Quorum { in_sync, needed, because, .. }: &Quorum) -> String {
    let because = if because.is_empty() { String::new() } else { format!(" ({})", because.join("; ")) };
    format!("{in_sync} left in sync, {needed} needed{because}")
}

fn count<'a>(assets: impl IntoIterator<Item = &'a AssetQuorum>) -> Option<String> {
    let (streams, consumers): (Vec<_>, Vec<_>) =
        assets.into_iter().partition(|it| it.asset.consumer.is_none());
    assets_in_words(streams.len() as u64, consumers.len() as u64)
}
