//! Keeps a watcher's status page and health endpoints up to date.
//!
//! A reserve watcher doesn't poll the servers, so its page shows a status that it fetches ("relays") from the
//! active watcher. The page also suggests `nats` and metawatch commands for fixing each problem.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_nats::Client;
use tokio::task::JoinSet;

use crate::base::failure::Failure;
use crate::base::rejection::Rejection;
use crate::base::stamp::Stamp;
use crate::decide::advice::for_all_down;
use crate::decide::check::removal::RemovedNames;
use crate::observe::view::SavedRuns;
use crate::present::assessment::Assessment;
use crate::present::assets::AssetOverview;
use crate::present::status::Limits;
use crate::present::status_document::{RelayedStatus, StatusDocument};
use crate::publish::history::HistoryQuery;
use crate::shell::http::{HttpOptions, HttpServer};
use crate::shell::nats::admin::is_admin;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::FailoverHandle;
use crate::shell::nats::peer_channel::Roster;
use crate::watcher::daemon::{AuxState, AuxStateContents, Daemon};
use crate::watcher::election::Role;

/// The main loop runs at least this often, so that health checks can detect a hang. While this watcher isn't
/// polling, the status page is updated at the same rate.
pub(super) const LOOP_WAIT_MAX: Duration = Duration::from_secs(2);
/// The limits of the incident history on the status page: its time span, and its size in bytes.
const HISTORY: (&str, usize) = ("7d", 48 << 10);
/// A reserve watcher multiplies this delay by the number of watchers, and waits that long before requesting
/// the active watcher's status. The active watcher thus gets at most 50 requests a second.
const DELAY_PER_WATCHER: Duration = Duration::from_millis(20);
/// How long to keep showing the status fetched from the active watcher if no update arrives. This is long
/// enough for a standby to take over.
const RELAYED_FOR: Duration = Duration::from_secs(10);

/// A watcher's status page. Without an HTTP server, the status is built only when a reserve watcher requests
/// it over NATS.
#[derive(Debug, Default)]
pub(super) struct StatusPage {
    server: Option<HttpServer>,
    /// When the status page was last updated.
    shown: Option<Stamp>,
    relay_request: JoinSet<Option<RelayedStatus>>,
    /// The status relayed from the active watcher, and when it arrived.
    relayed: Option<(Stamp, Arc<RelayedStatus>)>,
    /// The polling connection. The commands that the status page suggests use its server address.
    connection: Option<(ConnectConfig, FailoverHandle)>,
    /// The task that checks whether this watcher's NATS user may run the admin commands that the status page
    /// suggests.
    is_admin: JoinSet<bool>,
    /// What to do if no server responds. It is kept from the last status that showed a meta group.
    outage_advice: String,
}

impl StatusPage {
    pub(super) fn start(options: Option<HttpOptions>) -> Result<Self, Failure> {
        let mut page = Self { server: options.map(HttpServer::start).transpose()?, ..Self::default() };
        page.restore(&AuxStateContents::new());
        Ok(page)
    }

    /// Names the servers that were known to be removed before this start, because an outage may keep us from ever
    /// connecting.
    pub(super) fn restore(&mut self, saved: &AuxStateContents) {
        let runs = saved.get(&AuxState::Runs).and_then(Option::as_ref);
        let runs = runs.and_then(|runs| serde_json::from_str::<SavedRuns>(runs.get()).ok());
        self.outage_advice = for_all_down(&runs.iter().flat_map(SavedRuns::removed).collect());
        self.show_connecting(None);
    }

    /// Updates the status page before the first connection, showing whether the servers have rejected our
    /// credentials.
    pub(super) fn show_connecting(&self, rejection: Option<Rejection>) {
        if let Some(server) = &self.server {
            let outage_advice = self.outage_advice.clone();
            server.serve(StatusDocument { rejection, outage_advice, ..StatusDocument::default() });
        }
    }

    pub(super) fn set_connection(&mut self, config: &ConnectConfig, failover_handle: FailoverHandle) {
        self.show_connecting(None);
        let config = config.for_public_display();
        if self.server.is_some() && config.has_credentials() {
            let failover_handle = failover_handle.clone();
            // Test for admin permissions on a separate connection. They are optional, but a denial on the
            // polling connection would be logged as a missing permission.
            self.is_admin.spawn(async move {
                let Ok(connection) = failover_handle.open_sibling("page").await else { return false };
                is_admin(&connection.client).await
            });
        }
        self.connection = Some((config, failover_handle));
    }

    /// Updates the status page if `has_changed` is set, and every [`LOOP_WAIT_MAX`] while this watcher isn't
    /// polling. `client` is the polling connection.
    pub(super) fn show(
        &mut self,
        daemon: &Daemon,
        roster: &Roster,
        mut has_changed: bool,
        client: Option<&Client>,
        now: Stamp,
    ) {
        if let Some(server) = &self.server {
            server.beat(daemon.vitals(now));
        }
        if let Some(Ok(Some(relayed))) = self.relay_request.try_join_next() {
            if let Some(advice) = relayed.outage_advice() {
                advice.clone_into(&mut self.outage_advice);
            }
            (self.relayed, has_changed) = (Some((now, Arc::new(relayed))), true);
        }
        if !has_changed && self.shown.is_some_and(|shown| now.since(shown) < LOOP_WAIT_MAX) {
            return;
        }
        self.shown = Some(now);
        if let (Some(Ok(is_admin)), Some((config, _))) = (self.is_admin.try_join_next(), &mut self.connection)
        {
            config.is_admin = is_admin;
        }
        if let Some(step) = daemon.current(now).filter(|step| !step.view.groups.is_empty()) {
            self.outage_advice = for_all_down(&RemovedNames::in_view(&step.view));
        }
        let own = || self.own(daemon, roster, now);
        roster.serve_status(|| (daemon.role() == Role::Active).then(own)?.to_relay(now.wall_ns()));
        let Some(server) = self.server.as_ref().filter(|_| has_changed || !daemon.answers_requests(now))
        else {
            return;
        };
        let connects = client.map_or(0, |client| client.statistics().connects.load(Ordering::Relaxed));
        let (document, numbers) = (own(), daemon.numbers(connects.saturating_sub(1), now));
        let delay = DELAY_PER_WATCHER * u32::try_from(numbers.publishing.watchers).unwrap_or(u32::MAX);
        if document.status.is_none() && self.relay_request.is_empty() {
            let roster = roster.clone();
            self.relay_request.spawn(async move {
                tokio::time::sleep(delay).await;
                roster.request_status().await
            });
        }
        let has_own_status = document.status.is_some() || daemon.rejection.is_some();
        self.relayed
            .take_if(|(received_at, _)| has_own_status || now.since(*received_at) > RELAYED_FOR + delay);
        server.serve(StatusDocument {
            relayed: self.relayed.as_ref().map(|(_, relayed)| Arc::clone(relayed)),
            numbers: Some(numbers),
            situations: daemon.situations(now),
            ..document
        });
    }

    /// Builds the status from this watcher's own polls, as opposed to a status fetched from the active watcher.
    fn own(&self, daemon: &Daemon, roster: &Roster, now: Stamp) -> StatusDocument {
        let (rejection, outage_advice) = (daemon.rejection, self.outage_advice.clone());
        let document = StatusDocument { rejection, outage_advice, ..StatusDocument::default() };
        let Some(result) = daemon.current(now) else { return document };
        let assets = AssetOverview::of(result);
        let assessment = Assessment::new(result, daemon.pipeline().alert_table()).with_assets(&assets);
        let connection = self.connection.as_ref();
        let credential_flags = connection.map(|(config, failover_handle)| {
            config.advice_flags(failover_handle.address().as_ref(), config.is_admin)
        });
        let mut status = daemon.status_of(&assessment, &credential_flags.unwrap_or_default(), Limits::PAGE);
        if let Some(rejection) = daemon.rejection {
            status.show_rejection(rejection);
        }
        let prefix = &daemon.pipeline().settings().prefix;
        status.add_own_flags(&connection.map(|(config, _)| config.own_flags(prefix)).unwrap_or_default());
        let (since, bytes) = HISTORY;
        let query = HistoryQuery { since: Some(since.to_owned()), ..HistoryQuery::default() };
        status.history = daemon.history(&query, bytes, now).ok();
        status.assets = Some(assets);
        status.watchers = Some(roster.watchers());
        status.credentials_rejected = daemon.rejection;
        status.outage_advice = Some(document.outage_advice.clone());
        StatusDocument { status: Some(status), ..document }
    }
}
