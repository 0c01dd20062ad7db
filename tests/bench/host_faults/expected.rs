//! Which pages each fault must cause, and which others it may cause.

use super::Fault;
use crate::pager::Page;

/// A check and the server that it blames, if any.
type Alert<'a> = (&'a str, Option<&'a str>);

pub(super) struct ExpectedPages<'a> {
    required: Vec<Alert<'a>>,
    optional: Vec<Alert<'a>>,
}

impl<'a> ExpectedPages<'a> {
    pub(super) fn new(fault: Fault, faulty: &'a [String], has_outage: bool) -> Self {
        let for_each = |check| faulty.iter().map(|server| (check, Some(server.as_str()))).collect::<Vec<_>>();
        let (offline, cannot_write) = (for_each("META_001"), for_each("META_107"));
        let (required, optional) = match fault {
            // The disks are thawed one by one, so a watcher can find that the last ones are still stuck.
            Fault::Frozen(3) => (vec![("MetawatchQuiet", None)], offline),
            Fault::Frozen(_) | Fault::CrashWithLateLeader => (offline, vec![]),
            // Some versions carry on once they can open files again.
            Fault::NoDescriptors if !has_outage => (vec![], [cannot_write, offline].concat()),
            // The repair stops the server.
            Fault::ReadOnly | Fault::NoDescriptors => (cannot_write, offline),
            Fault::Snapshot | Fault::LateReplies => (vec![], vec![]),
        };
        Self { required, optional }
    }

    pub(super) fn allows(&self, page: &Page) -> bool {
        self.required.iter().chain(&self.optional).any(|alert| is_about(page, *alert))
    }

    /// Describes the first required alert that has no page in `open`.
    pub(super) fn missing_from(&self, open: &[Page]) -> Option<String> {
        let (check, server) =
            self.required.iter().find(|alert| !open.iter().any(|page| is_about(page, **alert)))?;
        Some(format!("{check} on {}", server.unwrap_or("the system")))
    }
}

fn is_about(page: &Page, (check, server): Alert<'_>) -> bool {
    page.labels["alertname"] == check
        && server.is_none_or(|server| match check {
            // This alert is about the group, so only its summary lists the servers.
            "META_107" => [format!(": {server} cannot write"), format!("Raft has stopped on {server}.")]
                .iter()
                .any(|words| page.summary.contains(words)),
            _ => page.labels["peer"] == server,
        })
}
