//! The global flags and the environment, which every command receives.

use crate::base::failure::Failure;
use crate::message::PREFIX;
use crate::shell::nats::config::{ConnectConfig, ConnectFlags, Env};

pub(super) struct Invocation<'a> {
    pub(super) connect: &'a ConnectFlags,
    pub(super) env: &'a Env,
    /// Whether to report only warnings and errors.
    pub(super) quiet: bool,
}

impl Invocation<'_> {
    pub(super) fn config(&self) -> Result<ConnectConfig, Failure> {
        ConnectConfig::resolve(self.connect, self.env)
    }

    /// Returns the watcher name to use in commands that don't connect to NATS.
    pub(super) fn name(&self) -> String {
        let variable = || self.env.variable("METAWATCH_CONNECTION_NAME").map(str::to_owned);
        self.connect.connection_name.clone().or_else(variable).unwrap_or_else(|| PREFIX.to_owned())
    }
}
