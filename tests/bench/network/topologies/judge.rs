//! Checks that an outage is paged in time and resolves afterwards. Only the server and site names in a
//! summary are matched, so its wording can change.

use std::time::{Duration, Instant};
use std::{fmt, io};

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::system::System;
use super::topology::{Site, Topology};
use crate::network::receivers::Page;

/// The deadline for a page, from the start of the outage. The page must then stay open until the fault is
/// repaired.
pub(super) const PAGE_WITHIN: Duration = Duration::from_secs(60);
/// How long pages may stay open once every server is back. It covers the watchers' flap window.
const RESOLVE_WITHIN: Duration = Duration::from_secs(150);
/// A test case ends when no page has been open for this long, which gives a late page time to arrive.
const CALM_FOR: Duration = Duration::from_secs(12);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A failed part of the system, which a page must name.
pub(super) enum Down {
    /// The peer on this host.
    Peer(usize),
    /// A frozen hub server that cuts off leaf nodes in its meta group. Both sides report the lost quorum under
    /// one key, and only the hub can name the server, so a later entry in an open incident counts too.
    HubPeer(usize),
    /// A whole site. Pages that name each of its peers are accepted too.
    Site(&'static Site),
    /// All the servers whose addresses metawatch knows are down. This is the only case in which
    /// `MetawatchQuiet` counts as a correct page.
    AllKnownServers,
}

impl Down {
    fn name(&self, topology: &Topology) -> String {
        match self {
            Self::Peer(host) | Self::HubPeer(host) => topology.server_name(*host),
            Self::Site(site) => site.name.to_owned(),
            Self::AllKnownServers => topology.root().name.to_owned(),
        }
    }

    fn is_named_by(&self, pages: &[Page], topology: &Topology) -> bool {
        let name = self.name(topology);
        let has_name = |text: &String| text.split(|it: char| !it.is_alphanumeric()).any(|word| word == name);
        pages.iter().any(|page| has_name(&page.summary))
            || match self {
                Self::Peer(_) => false,
                Self::HubPeer(_) => pages.iter().flat_map(|page| &page.later_entries).any(has_name),
                Self::Site(site) => topology
                    .peers_in(site)
                    .into_iter()
                    .all(|host| Self::Peer(host).is_named_by(pages, topology)),
                Self::AllKnownServers => pages.iter().any(|page| page.check == "MetawatchQuiet"),
            }
    }
}

pub(super) enum Expected {
    /// Each listed failure must be named in an open page. Additional pages are counted, and must also
    /// resolve.
    Pages(Vec<Down>),
    NoPage,
}

/// A fault that has been injected.
pub(super) struct Outage {
    pub(super) began: Instant,
    pub(super) lasts: Duration,
    pub(super) expected: Expected,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Outcome {
    /// The summary of each page, with the seconds since the fault.
    pages: Vec<(f64, String)>,
    failures: Vec<String>,
}

impl Outcome {
    pub(super) fn has_passed(&self) -> bool {
        self.failures.is_empty()
    }
}

impl From<io::Error> for Outcome {
    fn from(error: io::Error) -> Self {
        Self { pages: Vec::new(), failures: vec![format!("aborted: {error}")] }
    }
}

/// Formats the outcome as four cells of a Markdown table: passed or failed, the number of pages, the time to
/// the first page, and the pages' summaries.
impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result =
            if self.has_passed() { "ok".to_owned() } else { format!("FAILED: {}", self.failures.join("; ")) };
        let first = self.pages.first().map_or("–".to_owned(), |(after, _)| format!("{after:.1} s"));
        let summaries: Vec<_> =
            self.pages.iter().map(|(after, text)| format!("[{after:.0} s] {text}")).collect();
        write!(out, "{result} | {} | {first} | {}", self.pages.len(), summaries.join(" "))
    }
}

/// Follows the pages until the outage ends, repairs the system, and waits for them to resolve.
pub(super) async fn judge(system: &mut System<'_>, outage: &Outage) -> io::Result<Outcome> {
    let mut failures = Vec::from_iter(find_missing_page(system, outage).await);
    sleep(outage.lasts.saturating_sub(outage.began.elapsed())).await;
    failures.extend(system.repair().await.err().map(|error| format!("after the repair: {error}")));
    let (repaired, mut last_open) = (Instant::now(), Instant::now());
    while last_open.elapsed() < CALM_FOR && repaired.elapsed() < RESOLVE_WITHIN {
        sleep(CHECK_INTERVAL).await;
        if system.receivers.have_open_pages() {
            last_open = Instant::now();
        }
    }
    failures
        .extend(system.receivers.open_pages().iter().map(|page| format!("never resolved: {}", page.summary)));
    failures.extend(system.exited().into_iter().map(|name| format!("{name} has exited")));
    let (pages, _) = system.receivers.take();
    let is_false = |page: &Page| match outage.expected {
        Expected::Pages(_) => page.at < outage.began,
        Expected::NoPage => true,
    };
    failures.extend(pages.iter().any(is_false).then(|| "paged without an outage".to_owned()));
    let pages =
        pages.into_iter().map(|page| ((page.at - outage.began).as_secs_f64(), page.summary)).collect();
    Ok(Outcome { pages, failures })
}

async fn find_missing_page(system: &System<'_>, outage: &Outage) -> Option<String> {
    let Expected::Pages(down) = &outage.expected else { return None };
    sleep(PAGE_WITHIN.min(outage.lasts).saturating_sub(outage.began.elapsed())).await;
    loop {
        let (open, elapsed) = (system.receivers.open_pages(), outage.began.elapsed());
        if let Some(missed) = down.iter().find(|down| !down.is_named_by(&open, system.topology)) {
            return Some(format!("no open page names {} after {elapsed:.0?}", missed.name(system.topology)));
        }
        if elapsed >= outage.lasts {
            return None;
        }
        sleep(CHECK_INTERVAL).await;
    }
}
