//! META_108: all servers of a meta group have restarted together. No alert can be published meanwhile, so this
//! one fires when they are back, and resolves when they have a leader. This check is specific to metawatch.
//!
//! Source: `server.id` of each peer's own reply, before and after a time without any reply.

use std::time::Duration;

use super::level::{fault, without_data};
use super::{Check, Context, Finding, ProbableCause, Subject, Verdict, clusters};
use crate::base::code;
use crate::base::name::Name;
use crate::base::stamp::{human_duration, millis};
use crate::base::text::join_some;
use crate::message::{Measure, Severity, Unit};
use crate::observe::view::{Answer, GroupView, OutageStage, TotalOutage};

/// How long we must have polled without a response to say that all servers were down. If they restart in quick
/// succession, we can lose one connection after another although some server is always running.
const DOWN_MIN: Duration = Duration::from_secs(10);

pub(super) const CHECK: Check = Check {
    code: code::META_108,
    title: "NATS All Servers Down",
    category: "Health",
    severity: Severity::Critical,
    event: "all_servers_down",
    usual: true,
    about: Subject::Condition,
    well: "{} is available",
    run,
};

fn run(check: &Check, group: &GroupView, context: &Context<'_>, results: &mut Vec<Finding>) {
    let open = without_data(check, group, None, context);
    let last = context
        .history
        .total_outages
        .last(&group.key)
        .filter(|last| last.facts.stage != OutageStage::Possible);
    let is_due =
        |last: &&TotalOutage| last.facts.stage == OutageStage::Confirmed || (open.is_some() && !group.led);
    if let Some(total_outage) = last.filter(is_due) {
        results.push(explain(Finding::new(check, group, None, Verdict::Fault), group, total_outage));
    } else if let Some(mut open) = open {
        let words = last.map(|last| format!("meta group {} has recovered ({})", group.key, headline(last)));
        open.problem.words = words;
        open.measure = last.map(measure);
        results.push(if group.led { open.with(Verdict::Clear) } else { open });
    }
}

fn explain(mut result: Finding, group: &GroupView, total_outage: &TotalOutage) -> Finding {
    let TotalOutage { since, until, facts } = total_outage;
    let (restarted, size) = (facts.restarted.len() as u64, group.size.unwrap_or_default());
    let mut because = vec![
        format!("no peer in meta group {} responded between {since} and {until}", group.key),
        format!(
            "{restarted} of {} came back with a new server ID, and none with the old one",
            size.max(restarted)
        ),
    ];
    let is_silent = |cluster: &&Name| {
        let mut members = clusters::members(group, cluster).peekable();
        members.peek().is_some() && members.all(|peer| peer.answer == Answer::None)
    };
    let silent: Vec<String> = group.clusters.iter().filter(is_silent).map(Name::to_string).collect();
    if !silent.is_empty() && group.answering > 0 {
        because.push(format!(
            "no peer in {} is responding, so those servers may have kept running",
            join_some(silent)
        ));
    }
    if !facts.is_certain {
        result.severity = Severity::Warning;
        because.push("they may have restarted one after the other".to_owned());
    }
    result.problem.rule = Some(CHECK.event);
    result.measure = Some(measure(total_outage));
    result.problem.occurrence = Some(until.since(*since).as_secs());
    fault(result, ProbableCause::AllWereDown, headline(total_outage), because).since(Some(*since))
}

fn headline(TotalOutage { since, until, facts }: &TotalOutage) -> String {
    let lasted = human_duration(until.since(*since));
    match (facts.is_certain, facts.was_watched && until.since(*since) >= DOWN_MIN) {
        (true, true) => format!("all servers were down, with no response for {lasted}"),
        (true, false) => format!("all servers restarted within {lasted}"),
        (false, _) => format!("all servers restarted during a monitoring gap of {lasted}"),
    }
}

fn measure(total_outage: &TotalOutage) -> Measure {
    let value = millis(total_outage.until.since(total_outage.since));
    Measure { value, limit: 0, critical: None, unit: Unit::Ms }
}
