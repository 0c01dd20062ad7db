//! The I/O of `metawatch doctor`, which tests everything that a watcher needs without affecting other
//! clients.
//!
//! Permissions are tested by subscribing, by sending a watcher's requests, and by publishing trace-only
//! messages, which the servers don't deliver.

mod listed_servers;
mod probe;
mod state;
pub(crate) mod test_alert;
mod watcher_subscriptions;

use std::collections::BTreeMap;
use std::future::ready;
use std::time::Duration;

use async_nats::ServerAddr;
use futures_util::FutureExt;

use crate::base::failure::Failure;
use crate::base::stamp::Stamp;
use crate::base::text::printable;
use crate::decide::diagnosis::{HEALTH_ENABLED, Question};
use crate::decide::stop_gate::{self, KnownGaps};
use crate::decide::watcher_report::WatcherResponse;
use crate::doctor::failure_cost::{self, FailureCost};
use crate::doctor::forwarders::{self, PING_SUBSZ, Subscribers};
use crate::doctor::judge::{self, AccountFacts, ClockReading, Reach};
use crate::doctor::rights::{self, Right, Trial, Tried};
use crate::doctor::text::with_short_names;
use crate::doctor::user_info::{USER_INFO, UserInfo};
use crate::doctor::watchers::Watchers;
use crate::doctor::{Connection, Grant, Item, Operation, Outcome, expiry, layout};
use crate::observe::epoch::{Ended, Epoch, EpochInput};
use crate::observe::view::ClusterView;
use crate::pipeline::{Pipeline, Step};
use crate::shell::clock::Clock;
use crate::shell::daemon::RunConfig;
use crate::shell::nats::collect::PING_JSZ;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect::{Link, Retry, connect, jwt_expiry};
use crate::shell::nats::stop_gate::connections;
use crate::watcher::daemon::Mode;
use crate::watcher::election::ELECTION_PACE;
use probe::{ExpectedReplies, Probe, Responses};
use watcher_subscriptions::WatcherSubscriptions;

const STREAM_NAMES: &str = "$JS.API.STREAM.NAMES";
/// How many times to request the user info. Any server may respond, so it can take several attempts to get a
/// reply from the connected server.
const USER_INFO_TRIES: usize = 20;
/// The minimum time to listen for watchers. Even after one active watcher is found, a second one may be
/// farther away.
const LISTEN_MIN: Duration = Duration::from_millis(1_500);
/// How long a watcher's message may take to arrive, including the time for our subscription to reach its server.
const MESSAGE_DELAY: Duration = Duration::from_millis(300);
/// The lower and upper bounds of the time to wait for a heartbeat.
const LISTEN: [Duration; 2] = [Duration::from_millis(2_500), Duration::from_secs(10)];

/// What the servers reported about the user of each connection.
pub(crate) type UserInfos = BTreeMap<Connection, UserInfo>;

/// What `doctor` learns about the NATS users and the system, for suggesting permissions and sending the test
/// alert.
#[derive(Default)]
pub(crate) struct ExaminationResult {
    pub(crate) users: UserInfos,
    /// The id of the system, if a watcher's heartbeat has named it.
    pub(crate) system: Option<String>,
    pub(crate) failure_cost: Option<FailureCost>,
}

/// Runs all checks, and passes each result to `emit` as soon as it is known. Fails only if the polling
/// connection can't be established.
pub(crate) async fn examine_users(
    config: &ConnectConfig,
    watcher: &RunConfig,
    emit: &mut dyn FnMut(Item),
) -> Result<ExaminationResult, Failure> {
    let nats = connect(&config.watching_every(watcher.settings.rules.interval), Retry::Once).await?;
    let mut examination = Examination { watcher, config, emit, view: None, system_account: None };
    examination.connected(config, &nats).await;
    let clock = Clock::new();
    let prefix = &watcher.settings.prefix;
    let mut subscriptions = WatcherSubscriptions::listen(&nats.client, prefix).await;
    let mut watching = Probe::new(nats, clock).await;
    let info = user_info(&mut watching).await;
    let visibility = examination.watching(&mut watching, info.as_ref(), clock).await;
    let mut users = UserInfos::from_iter(info.clone().map(|info| (Connection::Watching, info)));
    match &watcher.alerts {
        // Alerts would use the polling connection, whose user has to be replaced anyway because it isn't in
        // the system account. Skip testing its alert permissions.
        None if visibility == Visibility::WrongAccount => {}
        None => examination.alerts(config, &mut watching, info.as_ref()).await,
        Some(own) => match connect(own, Retry::Once).await {
            Err(failure) => (examination.emit)(Connection::Alerts.failed(&failure)),
            Ok(nats) => {
                examination.connected(own, &nats).await;
                subscriptions.subscribe_to_heartbeats(&nats.client, prefix).await;
                let mut probe = Probe::new(nats, clock).await;
                let info = user_info(&mut probe).await;
                examination.excess_permissions(Connection::Alerts, info.as_ref());
                examination.alerts(own, &mut probe, info.as_ref()).await;
                users.extend(info.map(|info| (Connection::Alerts, info)));
            }
        },
    }
    if visibility == Visibility::WrongAccount {
        (examination.emit)(forwarders::outside("with these credentials, forward would run"));
    } else {
        examination.emit_all(forwarders(&mut watching, info.as_ref(), prefix).await);
    }
    (examination.emit)(state::item(&watcher.state).await);
    if visibility == Visibility::WrongAccount {
        let failure_cost = Some(examination.failure_cost(false).await);
        return Ok(ExaminationResult { users, system: None, failure_cost });
    }
    let failure_cost = Some(examination.listen_and_list(&mut subscriptions, visibility, clock).await);
    if let Some(view) = &examination.view
        && let Some(unreachable) = subscriptions.report.named_as_in(view).unreachable_in(view)
    {
        let next = "check the leaf node connections and gateways between this server and that group";
        (examination.emit)(Item::new("group", Outcome::Warning, unreachable.description()).next(next));
    }
    let watchers =
        subscriptions.watchers.judge(visibility == Visibility::WithOthers, env!("CARGO_PKG_VERSION"));
    let names = examination.view.as_ref().map(ClusterView::short_names).unwrap_or_default();
    (examination.emit)(with_short_names(watchers, &names));
    Ok(ExaminationResult { users, system: subscriptions.system, failure_cost })
}

/// What the polling connection can observe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Visibility {
    /// Nothing, because the user isn't in the system account.
    WrongAccount,
    /// The servers, as far as the user's permissions allow, but not other watchers.
    WithoutOthers,
    /// The servers and other watchers.
    WithOthers,
}

async fn user_info(probe: &mut Probe) -> Option<UserInfo> {
    let server_id = probe.client().server_info().server_id;
    // Retry until the connected server responds. We receive only the first reply to each request, and up to
    // nats-server 2.10 any server may send it.
    for _ in 0..USER_INFO_TRIES {
        let responses = probe.request(USER_INFO, "", ExpectedReplies::One).await;
        let (payload, _) = responses.replies.first()?;
        if let Some(info) = UserInfo::decode(payload, &server_id) {
            return Some(info);
        }
    }
    None
}

/// Looks for forwarders that are connected outside the system account, by listing subscriptions with `SUBSZ`.
/// A watcher doesn't need that permission, so this is skipped unless the user is known to have it.
async fn forwarders(probe: &mut Probe, info: Option<&UserInfo>, prefix: &str) -> Option<Item> {
    if !info.is_some_and(|info| info.may(Operation::Publish, PING_SUBSZ)) {
        return None;
    }
    let mut subscribers = async |subject: &str| {
        let responses = probe.request(PING_SUBSZ, &forwarders::request(subject), ExpectedReplies::All).await;
        Subscribers::of(subject, responses.replies.iter().map(|(payload, _)| payload.as_slice()))
    };
    forwarders::judge(&subscribers(&forwarders::marker(prefix)).await, &subscribers(PING_SUBSZ).await)
}

/// One run of `doctor`: the watcher configuration under test, and the callback for its findings.
struct Examination<'a> {
    watcher: &'a RunConfig,
    config: &'a ConnectConfig,
    emit: &'a mut dyn FnMut(Item),
    /// The merged view of the servers' replies; `None` if no server responded.
    view: Option<ClusterView>,
    /// The name of the system account, if the polling connection is known to be in it.
    system_account: Option<String>,
}

impl Examination<'_> {
    fn emit_all(&mut self, items: impl IntoIterator<Item = Item>) {
        items.into_iter().for_each(&mut self.emit);
    }

    async fn connected(&mut self, config: &ConnectConfig, nats: &Link) {
        let (connection, info) = (config.role, nats.client.server_info());
        let address = nats.failover_handle().address();
        let tls = info.tls_required || address.as_ref().is_some_and(|address| config.requires_tls(address));
        let address = address.as_ref().map_or("", ServerAddr::as_url_str);
        let (server, version) = (printable(&info.server_name), printable(&info.version));
        let tls = if tls { "with TLS" } else { "no TLS" };
        (self.emit)(connection.item(Outcome::Ok, format!("{server} at {address}, version {version}, {tls}")));
        if let Some(expiry) = jwt_expiry(&config.auth).await {
            (self.emit)(expiry::judge(connection, expiry, Clock::new().now()));
        }
        self.emit_all(listed_servers::items(config, nats).await);
        self.emit_all(nats.failover_handle().failover().await);
    }

    /// Checks the polling connection: its account, its permissions, and what the servers report.
    async fn watching(&mut self, probe: &mut Probe, info: Option<&UserInfo>, clock: Clock) -> Visibility {
        let prefix = &self.watcher.settings.prefix;
        let server_id = probe.client().server_info().server_id;
        let rights = rights::of_watching(self.config.inbox(), prefix, &server_id);
        let by_subject = try_requests(probe, &rights, &server_id).await;
        let none = Responses::default();
        let jsz = by_subject.get(PING_JSZ).unwrap_or(&none);
        let step = evaluate(self.watcher, jsz, clock);
        let to_one = by_subject.iter().filter(|(subject, _)| !subject.contains(".PING."));
        let facts = AccountFacts {
            name: info.map(|info| info.account.as_str()).filter(|name| !name.is_empty()),
            heard: step.view.servers.len(),
            nobody_answers: jsz.no_responders,
            // A real system account user can address the connected server by its ID. If such a request gets
            // "no responders", the user is in another account that imports only the `PING` subjects.
            imported: to_one.clone().any(|(_, responses)| responses.no_responders),
        };
        let mut account = judge::account(&facts);
        if facts.nobody_answers && !probe.client().server_info().auth_required {
            account = account.next(judge::FIRST_SYSTEM_USER_HINT);
        }
        self.system_account = facts.name.filter(|_| account.outcome == Outcome::Ok).map(str::to_owned);
        (self.emit)(account);
        self.excess_permissions(Connection::Watching, info);
        if facts.nobody_answers {
            return Visibility::WrongAccount;
        }
        self.emit_all(judge::leaf(&server_id, &step.view.servers));
        let denied = probe.try_subscriptions(&rights).await;
        for permission in &rights {
            let tried = match permission.trial {
                Trial::Subscribe if denied.contains(&permission.tried) => Tried::Refused,
                Trial::Subscribe => Tried::Granted,
                Trial::Request => {
                    by_subject.get(permission.tried.as_str()).map_or(Tried::Silence, Responses::tried)
                }
                Trial::Undelivered => probe.publish_trace_only(&permission.tried, prefix, info).await.0,
            };
            (self.emit)(probe.judge(permission, &tried));
        }
        if facts.heard > 0 {
            let (servers, names) = (&step.view.servers, step.view.short_names());
            let items = judge::versions(servers).into_iter().chain(judge::deadlock(servers));
            let items =
                items.chain(judge::meta_log_loss(servers)).chain(judge::redeclared_stream_loss(servers));
            let items = items.chain(judge::groups(&step)).chain(layout::notes(&step.view.groups));
            let items = items.chain(judge::clocks(&readings(jsz)));
            self.emit_all(items.map(|item| with_short_names(item, &names)));
        }
        self.view = (facts.heard > 0).then_some(step.view);
        if denied.contains(&format!("{prefix}.watcher.*")) {
            Visibility::WithoutOthers
        } else {
            Visibility::WithOthers
        }
    }

    /// Listens for watchers, and meanwhile finds out what one failure can cost.
    async fn listen_and_list(
        &self,
        subscriptions: &mut WatcherSubscriptions,
        visibility: Visibility,
        clock: Clock,
    ) -> FailureCost {
        let after = |time| clock.instant(Stamp::default().plus(time));
        let for_heartbeat =
            (self.watcher.settings.rules.interval * 2 + MESSAGE_DELAY).clamp(LISTEN[0], LISTEN[1]);
        subscriptions.receive_until(after(ELECTION_PACE), Watchers::any).await;
        let had_watcher = subscriptions.watchers.any();
        let listen = async {
            // Election messages are more frequent than heartbeats, so they show sooner that no watcher runs.
            let for_any = match visibility {
                Visibility::WithOthers => ELECTION_PACE * 2 + MESSAGE_DELAY,
                Visibility::WithoutOthers | Visibility::WrongAccount => for_heartbeat,
            };
            tokio::time::sleep_until(after(LISTEN_MIN)).await;
            subscriptions.receive_until(after(for_any), Watchers::any).await;
            if subscriptions.watchers.any() {
                subscriptions.receive_until(after(for_heartbeat), Watchers::tell_enough).await;
            }
        };
        let ((), cost) = tokio::join!(listen, self.failure_cost(had_watcher));
        if had_watcher || !subscriptions.watchers.any() { cost } else { self.failure_cost(true).await }
    }

    /// Queries the servers as one run of `ok-to-stop --any` does, but reports nothing that could cause META_110.
    async fn failure_cost(&self, has_watcher: bool) -> FailureCost {
        let RunConfig { settings, inventory, .. } = self.watcher;
        if let Some(why) = failure_cost::reason_to_skip(self.view.as_ref(), *inventory) {
            return FailureCost::not_checked(why);
        }
        // Without a watcher, a request would reach only other subscribers under the prefix.
        let absent = (!has_watcher).then(|| WatcherResponse::Absent(format!("{}.alerts", settings.prefix)));
        let known_alerts = || ready(absent.clone()).boxed();
        let mut servers = connections(self.config, &settings.prefix, Clock::new());
        servers.known_alerts = Some(&known_alerts);
        match stop_gate::collect(&mut servers, vec![failure_cost::request()], KnownGaps::default()).await {
            Ok(evidence) => FailureCost::of(&evidence, inventory.names),
            Err(failure) => FailureCost::not_checked(failure.to_string()),
        }
    }

    /// Checks whether the user could damage the cluster, which only a user of the system account can.
    fn excess_permissions(&mut self, connection: Connection, info: Option<&UserInfo>) {
        let info = info.filter(|info| self.system_account.as_ref() == Some(&info.account));
        self.emit_all(info.and_then(|info| rights::removal(connection, info)));
    }

    /// Checks the connection for alerts: its permissions, and whether anyone receives the alerts.
    async fn alerts(&mut self, config: &ConnectConfig, probe: &mut Probe, info: Option<&UserInfo>) {
        let (connection, prefix) = (config.role, self.watcher.settings.prefix.as_str());
        let rights = rights::of_alerts(connection, config.inbox(), prefix, self.watcher.mode == Mode::Core);
        let denied = probe.try_subscriptions(&rights).await;
        let sample = rights::sample_alert(prefix);
        let mut reach = Reach::Unknown("not tested");
        for permission in &rights {
            let tried = match permission.trial {
                Trial::Subscribe if denied.contains(&permission.tried) => Tried::Refused,
                Trial::Subscribe => Tried::Granted,
                Trial::Request => probe.request(&permission.tried, "", ExpectedReplies::One).await.tried(),
                Trial::Undelivered => {
                    let (tried, reached) = probe.publish_trace_only(&permission.tried, prefix, info).await;
                    if permission.tried == sample {
                        reach = reached;
                    }
                    tried
                }
            };
            (self.emit)(probe.judge(permission, &tried));
        }
        self.emit_all(info.and_then(rights::replies));
        let account = info.map(|info| info.account.as_str()).filter(|account| !account.is_empty());
        (self.emit)(judge::arrival(&reach, prefix, account));
        if self.watcher.mode == Mode::JetStream {
            (self.emit)(stream(connection, probe, prefix, &reach).await);
        }
    }
}

/// Sends every request that a watcher uses, and returns the responses by subject.
async fn try_requests<'a>(
    probe: &mut Probe,
    rights: &'a [Right],
    server_id: &str,
) -> BTreeMap<&'a str, Responses> {
    let requests = rights.iter().filter(|permission| permission.trial == Trial::Request);
    let mut subjects: Vec<&str> = requests.map(|permission| permission.tried.as_str()).collect();
    // Request the connected server's `STATSZ` first, because its server count tells the `JSZ` poll how many
    // replies to expect. Send `JSZ` second, because the remaining broadcasts wait for as many replies as
    // `JSZ` received.
    let own_statsz = format!("$SYS.REQ.SERVER.{server_id}.STATSZ");
    subjects.sort_by_key(|subject| (*subject != own_statsz, *subject != PING_JSZ));
    let mut by_subject: BTreeMap<&str, Responses> = BTreeMap::new();
    for subject in subjects {
        let payload = match subject.rsplit('.').next() {
            Some("RAFTZ") => Question::Raft.payload(),
            Some("HEALTHZ") => HEALTH_ENABLED,
            _ => "",
        };
        let responses = match subject {
            PING_JSZ => probe.poll(by_subject.get(own_statsz.as_str())).await,
            _ if subject.contains(".PING.") => probe.request(subject, payload, ExpectedReplies::All).await,
            _ => probe.request(subject, payload, ExpectedReplies::One).await,
        };
        by_subject.insert(subject, responses);
    }
    by_subject
}

/// Evaluates the replies of the servers as one epoch.
fn evaluate(watcher: &RunConfig, responses: &Responses, clock: Clock) -> Step {
    let mut pipeline = Pipeline::new(watcher.settings.clone());
    let opened = responses.sent_at.unwrap_or_else(|| clock.now());
    let plan = pipeline.plan(1, opened, Duration::from_secs(5));
    let mut epoch = Epoch::open(plan, opened);
    for (payload, at) in &responses.replies {
        epoch.receive(*at, EpochInput::Jsz { epoch: 1, payload });
    }
    let ended = if responses.no_responders { Ended::NoResponders } else { Ended::Quiet };
    let closed = responses.replies.last().map_or(opened, |(_, at)| *at);
    pipeline.step(&epoch.close(closed, ended))
}

fn readings(responses: &Responses) -> Vec<ClockReading> {
    let Some(sent_at) = responses.sent_at else { return Vec::new() };
    let read = |(payload, at): &(Vec<u8>, Stamp)| ClockReading::of(payload, sent_at.wall_ns(), at.wall_ns());
    responses.replies.iter().filter_map(read).collect()
}

/// Checks that a stream captures the alert subjects, as `--publish-mode jetstream` requires.
async fn stream(connection: Connection, probe: &mut Probe, prefix: &str, reach: &Reach) -> Item {
    let request = serde_json::json!({ "subject": rights::sample_alert(prefix) }).to_string();
    let responses = probe.request(STREAM_NAMES, &request, ExpectedReplies::One).await;
    let payload = responses.replies.first().map(|(payload, _)| payload.as_slice());
    let grant = Grant { connection, operation: Operation::Publish, subject: STREAM_NAMES.to_owned() };
    judge::stream(payload, responses.denied, reach, grant, prefix)
}
