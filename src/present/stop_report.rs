//! The output of `metawatch ok-to-stop`.

mod next_step;

use schemars::JsonSchema;
use serde::Serialize;

use super::anonymous::AnonymousDecision;
use super::asset_reports::labelled;
use crate::base::number::thousands;
use crate::base::text::{join_some, printable};
use crate::decide::asset_text::{counted, describe_asset_counts};
use crate::decide::impact::InGroup;
use crate::decide::stop_gate::{
    AssetQuorum, DoomedServer, EvidenceKind, GateDecision, RemainingQuorum, RestartLoss, Safety, StopRequest,
};
use crate::present::text::style::{width, wrapped};

/// The maximum number of streams and consumers that the text output names in each list.
const NAMED_MAX: usize = 20;
/// How many streams the one-line note about differing replicas names.
const DIFFERING_MAX: usize = 5;

/// Whether it is safe to stop the servers. Decide by `code`, because a refusal can have an empty
/// `blocking`.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct StopReport<'a, D = &'a GateDecision> {
    /// The version of this format.
    v: u32,
    /// The overall result.
    verdict: Safety,
    /// The exit code of `ok-to-stop`: 0 if it is OK to stop, 2 if it is not, and 3 if it cannot tell, as
    /// for an unknown server.
    pub(crate) code: u8,
    /// The first line of the text output.
    summary: String,
    /// The server names that you passed.
    servers: &'a [String],
    /// Whether a watcher responded.
    watcher_heard: bool,
    #[serde(skip)]
    stop: &'a StopRequest,
    #[serde(flatten)]
    decision: D,
}

impl<'a> StopReport<'a> {
    pub(crate) fn new(stop: &'a StopRequest, decision: &'a GateDecision) -> Self {
        let verdict = decision.safety();
        let servers = match (stop.any, verdict) {
            (false, _) => printable(&stop.servers.join(", ")).into_owned(),
            (true, Safety::Unsafe) if !decision.may_not_stop.is_empty() => match &decision.may_not_stop[..] {
                [only] => only.clone(),
                [one, other] => format!("{one} or {other}"),
                several => format!("any of {}", join_some(several.iter().cloned())),
            },
            (true, _) => "any one server".to_owned(),
        };
        let (code, summary) = match verdict {
            Safety::Safe => {
                let loss = accepted_losses(stop, decision).map(|losses| format!(", but {losses}"));
                let scope = decision
                    .unchecked_groups
                    .as_ref()
                    .map(|note| format!(" in {} ({note})", group_names(&decision.meta)));
                (0, format!("OK to stop {servers}{}{}", scope.unwrap_or_default(), loss.unwrap_or_default()))
            }
            Safety::Unsafe => {
                (2, format!("NOT OK to stop {servers}: {}", refusal_reasons(decision).join("; ")))
            }
            Safety::Unknown => {
                let changing = || {
                    let differing = count(decision.changing.iter().filter(|it| it.may_have_holes));
                    let differing = differing
                        .map(|assets| format!("the remaining replicas of {assets} have fewer messages"));
                    differing.or_else(|| Some(format!("{} cannot be evaluated", count(&decision.changing)?)))
                };
                let why = decision.unknown.first().cloned().or_else(changing).unwrap_or_default();
                (3, format!("CANNOT TELL whether {servers} may stop: {why}"))
            }
        };
        let watcher_heard = decision.has_checked(EvidenceKind::Watcher);
        Self { v: 1, verdict, code, summary, servers: &stop.servers, watcher_heard, stop, decision }
    }

    /// Leaves out the names of accounts, streams and consumers.
    pub(crate) fn anonymous(self) -> impl Serialize {
        let Self { v, verdict, code, summary, servers, watcher_heard, stop, decision } = self;
        let decision = AnonymousDecision::of(decision);
        StopReport { v, verdict, code, summary, servers, watcher_heard, stop, decision }
    }

    /// Returns a one-line progress message for `--wait`, with the reason why the stop isn't safe yet.
    pub(crate) fn progress(&self) -> String {
        let first = self.decision.blocking.first().filter(|_| self.verdict == Safety::Unsafe);
        first.map_or_else(|| self.summary.clone(), |first| format!("{}; {}", self.summary, self.line(first)))
    }

    pub(crate) fn text(&self) -> String {
        let GateDecision { meta, broken_routes, alerts, unknown, .. } = self.decision;
        let GateDecision { blocking, changing, interrupted, ignored, .. } = self.decision;
        let mut lines = vec![self.summary.clone()];
        lines.extend(unknown.iter().skip(1).map(|why| format!("  {why}")));
        lines.extend(meta.iter().map(|quorum| {
            format!("  meta group {}: {}", quorum.group, describe_remaining(quorum, "current peer"))
        }));
        for route in broken_routes.iter().take(NAMED_MAX) {
            lines.push(format!("  routes in {}: {}", route.group, route.description()));
        }
        for alert in alerts {
            lines.push(format!("  alert {}: {}", printable(&alert.check), alert.summary()));
        }
        let unavailable = if self.servers.is_empty() {
            "Unavailable if a server that hosts them stops"
        } else {
            "Unavailable during the stop"
        };
        let (available, interrupted) =
            interrupted.iter().partition(|it| it.loses_messages && it.quorum.holds());
        let lists: [(&str, Vec<&AssetQuorum>); 5] = [
            ("Blocked by", blocking.iter().collect()),
            (
                "Cannot be evaluated (being created, scaled, moved or deleted, or replicas differ)",
                changing.iter().collect(),
            ),
            (unavailable, interrupted),
            ("Available, but can lose messages", available),
            ("Ignored, and may fail during the stop", ignored.iter().collect()),
        ];
        for (title, mut assets) in lists {
            lines.extend(count(assets.iter().copied()).map(|count| format!("\n{title}: {count}")));
            assets.sort_by_key(|entry| (!entry.loses_messages, entry.asset.consumer.is_some()));
            lines.extend(assets.iter().take(NAMED_MAX).map(|entry| format!("  {}", self.line(entry))));
            if assets.len() > NAMED_MAX {
                let more = thousands((assets.len() - NAMED_MAX) as u64);
                lines.push(format!("  and {more} more (--format json lists all)"));
            }
        }
        lines.extend(next_step::all(self.stop, self.decision).map(|step| format!("\n{step}")));
        for (title, entries) in self.caveats() {
            lines.extend((!entries.is_empty()).then(|| format!("\n{title}:\n  {}", entries.join("\n  "))));
        }
        if self.verdict == Safety::Safe {
            lines.push("\nValid only right now. Make sure that nobody stops another server.".to_owned());
        }
        lines.join("\n") + "\n"
    }

    /// Wraps the text for a terminal. If a line with a peer name is too long, all peer names are shortened.
    pub(crate) fn terminal_text(&self, columns: usize) -> String {
        let (text, names) = (self.text(), &self.decision.short_names);
        let overflows = text.lines().any(|line| width(line) > columns && names.apply(line) != line);
        let wrap = |line: &str| {
            let line = if overflows { names.apply(line) } else { line.to_owned() };
            match line.strip_prefix("  ") {
                _ if width(&line) <= columns => format!("{line}\n"),
                // A hanging indent shows where the next entry of a list begins.
                Some(entry) => format!("  {}\n", wrapped(entry, columns.saturating_sub(4)).join("\n    ")),
                None => wrapped(&line, columns).join("\n") + "\n",
            }
        };
        text.lines().map(wrap).collect()
    }

    /// Returns the "Not checked" and "Notes" sections.
    fn caveats(&self) -> [(&str, Vec<String>); 2] {
        let GateDecision { not_checked, diverged, notes, .. } = self.decision;
        let not_checked = not_checked.iter().map(|it| format!("{}: {}", topic(it.what), it.why));
        let name = |it: &InGroup| match self.decision.meta.len() {
            0 | 1 => it.asset.to_string(),
            _ => format!("{} in {}", it.asset, it.group),
        };
        // If a difference blocks the stop, the next step says what to do.
        let blocks = self.decision.changing.iter().any(|it| it.may_have_holes)
            || self.decision.blocking.iter().any(|it| it.has_gap);
        let differing = (!diverged.is_empty() && !blocks).then(|| {
            let mut names = diverged.iter().take(DIFFERING_MAX).map(name).collect::<Vec<_>>().join(", ");
            if diverged.len() > DIFFERING_MAX {
                let more = thousands((diverged.len() - DIFFERING_MAX) as u64);
                names = format!("{names} and {more} more (--format json lists all)");
            }
            format!(
                "the replicas of {names} differ. That alone does not block the stop, but read `metawatch explain differing` \
                 before you discard a replica"
            )
        });
        let in_headline = self.decision.unchecked_groups.as_ref().filter(|_| self.verdict == Safety::Safe);
        let notes = notes.iter().filter(|note| Some(*note) != in_headline);
        [("Not checked", not_checked.collect()), ("Notes", notes.cloned().chain(differing).collect())]
    }

    fn line(&self, AssetQuorum { asset, quorum, losses, .. }: &AssetQuorum) -> String {
        let name = labelled(asset, (self.decision.meta.len() > 1).then_some(&quorum.group));
        let describe = |loss: &RestartLoss| match loss {
            RestartLoss::OnlyCopyInMemory if asset.consumer.is_some() => {
                ". It uses memory storage and LOSES ITS POSITION"
            }
            RestartLoss::OnlyCopyInMemory => ". It uses memory storage and LOSES ITS MESSAGES",
            RestartLoss::Interest => {
                ". It is an interest stream in memory, so the replica COMES BACK WITH GAPS"
            }
            RestartLoss::Redeclared => ". It LOSES ITS MESSAGES if an application declares it again",
            RestartLoss::EmptyStore => ". It LOSES ITS MESSAGES if its store is not persistent",
            RestartLoss::FailingDisk => ". It LOSES ITS LATEST MESSAGES if the failing disk is unmounted",
        };
        let loss: String = losses.iter().map(describe).collect();
        match asset.replicas {
            1 if quorum.because.is_empty() => format!("{name}: it has only one replica{loss}"),
            2 if quorum.because.is_empty() && !quorum.holds() => {
                format!("{name}: it needs both of its replicas{loss}")
            }
            _ => format!("{name}: {}{loss}", describe_remaining(quorum, "current replica")),
        }
    }
}

pub(crate) fn refusal_reasons(decision: &GateDecision) -> Vec<String> {
    let blocking = || decision.blocking.iter().filter(|it| !it.loses_messages && !it.elects_a_laggard);
    let (single, replicated): (Vec<&AssetQuorum>, Vec<&AssetQuorum>) =
        blocking().filter(|it| !it.quorum.holds()).partition(|it| it.asset.replicas == 1);
    let consumers = replicated.iter().filter(|it| it.asset.consumer.is_some()).count();
    let separator = if (1..replicated.len()).contains(&consumers) { ", " } else { " and " };
    let meta = (!decision.meta.iter().all(RemainingQuorum::holds)).then(|| match decision.meta.len() {
        1 => "the meta group".to_owned(),
        _ => group_names(decision.meta.iter().filter(|it| !it.holds())),
    });
    let no_quorum =
        meta.into_iter().chain(count(replicated)).reduce(|meta, assets| meta + separator + &assets);
    let with_quorum =
        |has_gap: bool| count(blocking().filter(|it| it.quorum.holds() && it.has_gap == has_gap));
    let reasons = [
        decision.doomed.iter().find(|it| !it.accepted).map(DoomedServer::description),
        decision.broken_routes.first().map(|route| route.description()),
        no_quorum.map(|groups| groups + " would have no quorum"),
        count(single).map(|assets| assets + " would be unavailable"),
        with_quorum(true).map(|assets| assets + " could elect a leader that is missing messages"),
        count(decision.blocking.iter().filter(|it| it.elects_a_laggard))
            .map(|assets| assets + " could elect a leader that is behind"),
        with_quorum(false).map(|assets| assets + " would be unable to elect a leader"),
        losses(&decision.blocking, "would"),
        decision.alerts.first().map(|alert| {
            let what = if alert.is_critical() { "a critical alert" } else { "a warning against restarts" };
            format!("{what} is open ({})", printable(&alert.check))
        }),
    ];
    reasons.into_iter().flatten().collect()
}

/// Returns what an OK would lose because the caller has accepted or ignored it.
fn accepted_losses(stop: &StopRequest, decision: &GateDecision) -> Option<String> {
    let assets = decision.interrupted.iter().chain(&decision.ignored);
    let (in_memory, others): (Vec<_>, Vec<_>) =
        assets.partition(|it| it.losses.contains(&RestartLoss::OnlyCopyInMemory));
    let of_assets =
        [losses(in_memory, if stop.any { "in memory can" } else { "in memory will" }), losses(others, "can")];
    let all = decision.doomed.iter().map(DoomedServer::description).chain(of_assets.into_iter().flatten());
    all.reduce(|all, next| format!("{all}, and {next}"))
}

fn group_names<'a>(groups: impl IntoIterator<Item = &'a RemainingQuorum>) -> String {
    let names: Vec<String> = groups.into_iter().map(|it| it.group.to_string()).collect();
    let noun = if names.len() == 1 { "meta group" } else { "meta groups" };
    format!("{noun} {}", join_some(names))
}

pub(crate) fn topic(kind: EvidenceKind) -> &'static str {
    match kind {
        EvidenceKind::Servers => "running servers",
        EvidenceKind::Routes => "routes between the remaining servers",
        EvidenceKind::Replicas => "replicas and storage limits",
        EvidenceKind::NewStreams => "new streams",
        EvidenceKind::Voters => "Raft voters",
        EvidenceKind::WriteErrors => "write errors",
        EvidenceKind::Watcher => "watcher alerts",
        EvidenceKind::EarlierLosses => "losses in earlier restarts",
    }
}

fn describe_remaining(
    RemainingQuorum { in_sync, needed, because, .. }: &RemainingQuorum,
    noun: &str,
) -> String {
    let because = if because.is_empty() { String::new() } else { format!(" ({})", because.join("; ")) };
    format!("{} would remain, quorum is {needed}{because}", counted(*in_sync as u64, noun))
}

/// Returns `1 stream would lose messages and 2 consumers would lose their position`; `None` if nothing is
/// lost.
fn losses<'a>(assets: impl IntoIterator<Item = &'a AssetQuorum>, would: &str) -> Option<String> {
    let (streams, consumers): (Vec<_>, Vec<_>) =
        assets.into_iter().filter(|it| it.loses_messages).partition(|it| it.asset.consumer.is_none());
    let position = if consumers.len() == 1 { "its position" } else { "their positions" };
    let parts = [(streams, "messages"), (consumers, position)].into_iter();
    let parts = parts.filter_map(|(assets, what)| Some(format!("{} {would} lose {what}", count(assets)?)));
    parts.reduce(|streams, consumers| format!("{streams} and {consumers}"))
}

fn count<'a>(assets: impl IntoIterator<Item = &'a AssetQuorum>) -> Option<String> {
    let (streams, consumers): (Vec<_>, Vec<_>) =
        assets.into_iter().partition(|it| it.asset.consumer.is_none());
    describe_asset_counts(streams.len() as u64, consumers.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::name::{Name, ShortNames};

    #[test]
    fn long_names_shortened_in_terminal() {
        let names = [0, 1, 2].map(|number| format!("nats-{number}.nats.prod.svc.cluster.local"));
        let because = vec![format!("{} is in lame duck mode", names[1])];
        let decision = GateDecision {
            meta: vec![RemainingQuorum { group: Name::new("default"), in_sync: 1, needed: 2, because }],
            may_not_stop: vec![names[0].clone()],
            short_names: ShortNames::of(&names),
            ..GateDecision::default()
        };
        let stop = StopRequest { any: true, ..StopRequest::default() };
        let report = StopReport::new(&stop, &decision);
        assert_eq!(
            report.terminal_text(80).lines().collect::<Vec<_>>(),
            [
                "NOT OK to stop nats-0: the meta group would have no quorum",
                "  meta group default: 1 current peer would remain, quorum is 2 (nats-1 is in",
                "    lame duck mode)",
            ]
        );
        assert_eq!(report.terminal_text(200), report.text());
        assert!(report.text().contains(&names[1]) && report.summary.contains(&names[0]));
    }
}
