//! Warns, in `doctor` and in the log, if there is no other server to fail over to.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::FailoverHandle;
use super::advertised::{self, InfoSource};
use super::lookup::{are_several_hosts, look_up};
use crate::base::text::printable;
use crate::doctor::{Item, Outcome};
use crate::observe::wire::version::sends_info_after_connect;

/// How long servers that start at the same time as metawatch may need to form their cluster.
const CLUSTER_FORMATION_TIME: Duration = Duration::from_secs(3);
/// How many times to probe a newly advertised server, which may be too slow to respond while it is starting.
const NEW_SERVER_PROBES: usize = 5;

impl FailoverHandle {
    /// Returns a warning if the server is clustered, but no other server is reachable for failover.
    pub(crate) async fn failover(&self) -> Option<Item> {
        let (info, config) = (self.client.server_info(), &self.dialer().config);
        let [given] = &config.servers[..] else { return None };
        info.cluster.as_ref()?;
        let ignores_greeting = !advertised::is_trusted(config, InfoSource::Unverified);
        let repeats_greeting = sends_info_after_connect(&info.version);
        if ignores_greeting && repeats_greeting {
            timeout(config.timeout, self.learn_inside_tls()).await.ok();
        }
        let names_several = look_up(given).await.is_ok_and(|addresses| are_several_hosts(&addresses));
        if names_several || self.find(|_| async { true }).await.is_some() {
            return None;
        }
        let (prefix, server) = (config.role.prefix(), printable(&info.server_name));
        let text = format!(
            "{prefix}no other server to fail over to, so metawatch will be disconnected whenever {server} \
             is down"
        );
        let flag = if prefix.is_empty() { "--" } else { "--alert-" };
        let has_learned = !self.state.servers().learned.is_empty();
        let hint = if ignores_greeting && !repeats_greeting && !has_learned && info.connect_urls.len() > 1 {
            format!(
                "list two or more servers in {flag}server, or pass your own CA with {flag}tlsca; nats-server \
                 before 2.12 advertises the other servers before the TLS handshake, where their addresses \
                 could be forged"
            )
        } else {
            format!(
                "check that the other servers are running; if they are, list two or more servers in \
                 {flag}server, or have the servers advertise addresses that are reachable from here and \
                 match their certificates (client_advertise, no_advertise)"
            )
        };
        Some(Item::new("connection", Outcome::Warning, text).next(hint))
    }

    /// Reads one `INFO` after the TLS handshake, so that `doctor` knows the same servers as a watcher would.
    async fn learn_inside_tls(&self) -> Option<()> {
        let mut discovery = self.open_discovery(&self.address()?).await.ok()?;
        self.learn(&discovery.next().await.ok()?, discovery.source).await;
        Some(())
    }

    /// Logs a warning if there is no other server to fail over to, and logs again once one has been
    /// discovered.
    pub(super) async fn warn_of_no_failover(self) {
        sleep(CLUSTER_FORMATION_TIME).await;
        let mut known = self.state.servers().pool().len();
        let Some(Item { text, next, .. }) = self.failover().await else { return };
        tracing::warn!(hint = next, "{text}");
        let mut probes_left = 0_usize;
        loop {
            sleep(CLUSTER_FORMATION_TIME).await;
            let before = std::mem::replace(&mut known, self.state.servers().pool().len());
            probes_left = if known > before { NEW_SERVER_PROBES } else { probes_left.saturating_sub(1) };
            if probes_left > 0 && self.failover().await.is_none() {
                let prefix = self.dialer().config.role.prefix();
                return tracing::info!("{prefix}discovered another server for failover");
            }
        }
    }
}
