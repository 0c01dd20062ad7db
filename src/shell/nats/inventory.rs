//! Takes inventories: once for a command, or again and again for a watcher.

mod exchange;

use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::census::{self, aside};
use super::config::ConnectConfig;
use super::connect::{Link, Retry, Roamer, connect};
use super::health;
use crate::alert::AlertTable;
use crate::decide::impact::{self, AssetReports, HealthAnswers, HealthRound};
use crate::observe::census::{Census, Detail};
use crate::observe::inventory::{ConsumersAhead, Inventories, Inventory, Survey, Surveyed, is_too_large};
use crate::observe::replication;
use crate::observe::view::{ClusterView, GroupView};
use crate::pipeline::Step;
use crate::shell::clock::Clock;
use crate::watcher::daemon::Input;

/// The pauses before a command looks again at what is broken. A new stream has its replicas and a leader by then.
const CONFIRM_AFTER: [Duration; 2] = [Duration::from_secs(1), Duration::from_millis(2_500)];

/// Carries out surveys. It connects only when there is something to ask.
struct Surveyor {
    config: ConnectConfig,
    clock: Clock,
    /// The observing connection of a watcher.
    beside: Option<Roamer>,
    link: Option<Link>,
}

impl Surveyor {
    fn of_command(config: &ConnectConfig) -> Self {
        Self { config: config.clone(), clock: Clock::new(), beside: None, link: None }
    }

    async fn link(&mut self) -> Result<&mut Link, String> {
        let link = match (self.link.take(), &self.beside) {
            (Some(link), _) => Ok(link),
            (None, Some(roamer)) => roamer.beside("inventory").await,
            (None, None) => connect(&self.config, Retry::Once).await,
        };
        Ok(self.link.insert(link.map_err(|failure| failure.to_string())?))
    }

    async fn census(&mut self, survey: &Survey, detail: Detail) -> Census {
        let (begun, patience) = (survey.begin(self.clock.now()), self.config.timeout);
        if survey.targets.is_empty() {
            return begun;
        }
        match self.link().await {
            Ok(link) => census::take(link, begun, &survey.targets, detail, patience).await,
            Err(why) => Census { failures: vec![why], ..begun },
        }
    }

    async fn survey(&mut self, mut survey: Survey) -> Surveyed {
        let (census, patience) = (self.census(&survey, Detail::Configurations).await, self.config.timeout);
        let (doubts, vanished, mut census, survey) = aside(move || {
            survey.targets.retain(|target| census.servers.contains_key(&target.peer));
            let ahead = ConsumersAhead::are_suspected(&census).then_some(Detail::Streams);
            (replication::doubts(&census).max(ahead), survey.vanished(&census), census, survey)
        })
        .await;
        let again = self.clock.instant(self.clock.now().plus(survey.allowance()));
        if (!survey.targets.is_empty() || !vanished.is_empty())
            && let Ok(link) = self.link().await
        {
            health::add_to(&link.roamer(), &mut census, &survey.targets, patience).await;
            census::count_voters(link, &mut census, &survey.targets, patience).await;
            census::explain(link, &mut census, vanished, patience).await;
        }
        let Some(detail) = doubts else { return aside(move || survey.finish(&census, &census)).await };
        sleep_until(again).await;
        let mut both = [census, self.census(&survey, detail).await];
        if let Some(link) = &mut self.link {
            both = census::compare(link, both, &survey.targets, patience).await;
        }
        aside(move || survey.finish(&both[0], &both[1])).await
    }
}

/// Returns the reports for one look at a system. A group about which nothing could be learned has none.
pub(crate) async fn look(
    config: &ConnectConfig,
    prefix: &str,
    step: &Step,
    alerts: &AlertTable,
) -> AssetReports {
    let Step { view, findings, .. } = step;
    impact::reports(&take(config, prefix, view).await, view, findings, alerts, true)
}

/// Returns the inventories for one look at a system.
pub(crate) async fn take(config: &ConnectConfig, prefix: &str, view: &ClusterView) -> Inventories {
    let (mut surveyor, mut inventories) = (Surveyor::of_command(config), Inventories::new());
    if is_too_large(view) {
        return inventories;
    }
    // Only a watcher knows what silent servers hold, and what a server had before its restart.
    let has_failed = view.groups.iter().any(|group| group.size != Some(group.answering));
    if let Ok(link) = surveyor.link().await {
        inventories = exchange::fetch(link, prefix, has_failed).await.unwrap_or_default();
    }
    for group in &view.groups {
        let surveyed = surveyor.survey(Survey::new(group, inventories.get(&group.key))).await;
        surveyed.failures.iter().for_each(|failure| tracing::warn!("{failure}"));
        inventories.insert(surveyed.group, surveyed.inventory);
    }
    inventories
}

/// Looks again at these groups while something is broken that may pass by itself, and keeps only what has been
/// broken all along. Dropping the future loses nothing.
pub(crate) async fn confirm(config: &ConnectConfig, groups: &[&GroupView], inventories: &mut Inventories) {
    let mut surveyor = Surveyor::of_command(config);
    for pause in CONFIRM_AFTER {
        let is_doubtful =
            |group: &&&GroupView| inventories.get(&group.key).is_some_and(Inventory::needs_confirming);
        let doubtful: Vec<_> = groups.iter().filter(is_doubtful).collect();
        if doubtful.is_empty() {
            return;
        }
        sleep(pause).await;
        for group in doubtful {
            let mut surveyed = surveyor.survey(Survey::new(group, inventories.get(&group.key))).await;
            if surveyed.failures.is_empty() {
                surveyed.inventory.forget_new_faults();
                inventories.insert(surveyed.group, surveyed.inventory);
            }
        }
    }
}

/// The tasks that take a watcher's inventory and hand it to commands. Dropping this ends them.
pub(crate) struct InventoryTasks {
    orders: mpsc::Sender<Survey>,
    results: mpsc::Receiver<Surveyed>,
    health_rounds: mpsc::Sender<HealthRound>,
    health_answers: mpsc::Receiver<HealthAnswers>,
    current: watch::Sender<Inventories>,
    _tasks: JoinSet<()>,
}

impl InventoryTasks {
    pub(crate) fn start(config: &ConnectConfig, observing: Roamer, clock: Clock, prefix: &str) -> Self {
        let (orders, mut ordered) = mpsc::channel(1);
        let (done, results) = mpsc::channel(1);
        let (current, known) = watch::channel(Inventories::new());
        let (health_rounds, mut rounds) = mpsc::channel(1);
        let (checked, health_answers) = mpsc::channel(1);
        let (client, roamer, limit) = (observing.client.clone(), observing.clone(), config.timeout);
        let mut surveyor = Surveyor { config: config.clone(), clock, beside: Some(observing), link: None };
        let mut tasks = JoinSet::new();
        tasks.spawn(exchange::serve(client, prefix.to_owned(), known));
        tasks.spawn(async move {
            while let Some(survey) = ordered.recv().await {
                let surveyed = surveyor.survey(survey).await;
                // The next survey goes through the server that the epochs use then.
                surveyor.link = None;
                done.send(surveyed).await.ok();
            }
        });
        tasks.spawn(async move {
            while let Some(round) = rounds.recv().await {
                checked.send(health::round(&roamer, &round, clock, limit).await).await.ok();
            }
        });
        Self { orders, results, health_rounds, health_answers, current, _tasks: tasks }
    }

    /// Offers these inventories to commands.
    pub(crate) fn serve(&self, inventories: Inventories) {
        self.current.send_replace(inventories);
    }

    /// Starts a refresh. There is one at a time. If the task has ended, [`Self::next`] says so.
    pub(crate) fn refresh(&self, survey: Survey) {
        self.orders.try_send(survey).ok();
    }

    /// Starts a round of health checks. It runs beside the surveys, so that neither waits for the other.
    pub(crate) fn check_health(&self, round: HealthRound) {
        self.health_rounds.try_send(round).ok();
    }

    /// Returns the result of the next survey or round. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Option<Input> {
        tokio::select! {
            surveyed = self.results.recv() => surveyed.map(Input::AssetsRefreshed),
            answers = self.health_answers.recv() => answers.map(Input::HealthChecked),
        }
    }
}
