//! The flags that choose checks and set their limits.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::values;
use crate::base::rules::Limits;
use crate::decide::check::CHECKS;

/// Which checks, and their limits.
#[derive(Clone, Debug, Args)]
pub(crate) struct LimitFlags {
    /// Checks to evaluate: codes, `default` or `all`, comma separated; META_001 is always evaluated
    #[arg(long, env = "METAWATCH_CHECKS", help_heading = "Checks")]
    #[arg(value_name = "CODES", value_delimiter = ',', default_value = "default", value_parser = chosen)]
    pub(crate) checks: Vec<&'static str>,
    /// META_003: warn above this many leader changes within --leader-window
    #[arg(long, env = "METAWATCH_LEADER_CHANGES", help_heading = "Checks")]
    #[arg(value_name = "N", default_value_t = Limits::default().leader_changes)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=50))]
    pub(crate) leader_changes: u64,
    /// META_003: window in which leader changes are counted
    #[arg(long, env = "METAWATCH_LEADER_WINDOW", help_heading = "Checks")]
    #[arg(value_name = "DURATION", default_value = "5m", value_parser = values::window)]
    pub(crate) leader_window: Duration,
    /// META_004: warn when a meta snapshot takes longer than this
    #[arg(long, env = "METAWATCH_SNAPSHOT_WARNING", help_heading = "Checks")]
    #[arg(value_name = "DURATION", default_value = "5s", value_parser = values::positive)]
    pub(crate) snapshot_warning: Duration,
    /// META_004: critical when it takes longer than this
    #[arg(long, env = "METAWATCH_SNAPSHOT_CRITICAL", help_heading = "Checks")]
    #[arg(value_name = "DURATION", default_value = "30s", value_parser = values::positive)]
    pub(crate) snapshot_critical: Duration,
    /// META_005: warn above this many stream and consumer replicas in a meta group
    #[arg(long, env = "METAWATCH_MAX_ASSETS", help_heading = "Checks")]
    #[arg(value_name = "N", default_value_t = Limits::default().assets)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(crate) max_assets: u64,
    /// META_008: warn above this many API requests waiting at the leader
    #[arg(long, env = "METAWATCH_MAX_PENDING", help_heading = "Checks")]
    #[arg(value_name = "N", default_value_t = Limits::default().pending)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(crate) max_pending: u64,
    /// META_102: warn when a responding peer has lagged behind the leader for this long
    #[arg(long, env = "METAWATCH_BEHIND", help_heading = "Checks")]
    #[arg(value_name = "DURATION", default_value = "2m", value_parser = values::window)]
    pub(crate) behind: Duration,
    /// SERVER_008: severity of a restart
    #[arg(long, env = "METAWATCH_RESTARTS", help_heading = "Checks")]
    #[arg(value_name = "SEVERITY", value_enum, default_value_t = SeverityWord::Warning)]
    pub(crate) restarts: SeverityWord,
    /// SERVER_017, SERVER_019: warn when this percentage of the storage is used
    #[arg(long, env = "METAWATCH_STORAGE_WARNING", help_heading = "Checks")]
    #[arg(value_name = "PERCENT", default_value_t = Limits::default().storage_warning)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=100))]
    pub(crate) storage_warning: u64,
    /// SERVER_019: critical when this percentage is used
    #[arg(long, env = "METAWATCH_STORAGE_CRITICAL", help_heading = "Checks")]
    #[arg(value_name = "PERCENT", default_value_t = Limits::default().storage_critical)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=100))]
    pub(crate) storage_critical: u64,
}

/// How bad something is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SeverityWord {
    /// Needs attention soon.
    Warning,
    /// Needs immediate action.
    Critical,
}

/// Parses one entry of `--checks` to a check's code, `default` or `all`.
fn chosen(word: &str) -> Result<&'static str, String> {
    let (word, codes) = (word.trim(), Vec::from_iter(CHECKS.iter().map(|check| check.code)));
    let set = ["default", "all"].into_iter().find(|set| *set == word);
    set.or_else(|| codes.iter().copied().find(|code| code.eq_ignore_ascii_case(word)))
        .ok_or_else(|| format!("there is no such check; choose from {}, default and all", codes.join(", ")))
}

impl LimitFlags {
    /// Returns an error message if a warning threshold is above the corresponding critical threshold.
    pub(super) fn conflict(&self) -> Option<String> {
        if self.snapshot_warning > self.snapshot_critical {
            return Some("--snapshot-warning is longer than --snapshot-critical".to_owned());
        }
        (self.storage_warning > self.storage_critical)
            .then(|| "--storage-warning is more than --storage-critical".to_owned())
    }

    /// Returns the codes of the chosen checks; `None` for the default ones.
    pub(crate) fn checks(&self) -> Option<BTreeSet<&'static str>> {
        let has = |word| self.checks.contains(&word);
        let chosen =
            CHECKS.iter().filter(|check| has(check.code) || has("all") || (check.usual && has("default")));
        (self.checks != ["default"]).then(|| chosen.map(|check| check.code).collect())
    }

    /// Returns the checks' thresholds, as set by these flags.
    pub(crate) fn limits(&self) -> Limits {
        Limits {
            leader_changes: self.leader_changes,
            leader_window: self.leader_window,
            snapshot_warning: self.snapshot_warning,
            snapshot_critical: self.snapshot_critical,
            assets: self.max_assets,
            pending: self.max_pending,
            behind: self.behind,
            restarts_critical: self.restarts == SeverityWord::Critical,
            storage_warning: self.storage_warning,
            storage_critical: self.storage_critical,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::commands::{Action, CommandLine};

    fn parsed(words: &str) -> Result<CommandLine, String> {
        let words = std::iter::once("metawatch").chain(words.split_whitespace());
        CommandLine::read(&words.map(Into::into).collect::<Vec<_>>())
            .map_err(|refused| refused.error.to_string())
    }

    #[track_caller]
    fn assert_chosen(words: &str, expected: Option<&[&str]>) {
        let cli = parsed(&format!("check {words}")).expect("a command");
        let Some(Action::Check(args)) = cli.action else { panic!("no check") };
        let codes = args.rules.limits.checks().map(|codes| codes.into_iter().collect::<Vec<_>>());
        assert_eq!(codes.as_deref(), expected, "{words}");
    }

    #[test]
    fn checks_flag_accepts_codes_default_and_all() {
        assert_chosen("", None);
        assert_chosen("--checks default", None);
        assert_chosen("--checks META_001", Some(&["META_001"]));
        assert_chosen("--checks server_008,META_003", Some(&["META_003", "SERVER_008"]));
        let usual = [
            "META_001",
            "META_002",
            "META_004",
            "META_006",
            "META_007",
            "META_101",
            "META_103",
            "META_104",
            "META_105",
            "META_106",
            "META_107",
            "META_108",
            "META_109",
            "META_110",
            "META_111",
            "SERVER_019",
        ];
        assert_chosen("--checks META_004,default", Some(&usual));
        let all: BTreeSet<&str> = CHECKS.iter().map(|check| check.code).collect();
        assert_chosen("--checks all", Some(&all.into_iter().collect::<Vec<_>>()));
    }

    #[track_caller]
    fn assert_rejected(words: &str, why: &str) {
        let error = parsed(words).expect_err(words);
        assert!(error.contains(why), "{words}: {error}");
    }

    #[test]
    fn rejects_invalid_limits() {
        assert_rejected("check --checks META_9", "there is no such check; choose from META_001, ");
        assert_rejected("check --checks", "a value is required");
        assert_rejected("run --storage-warning 101", "101 is not in 1..=100");
        assert_rejected("run --storage-warning 96", "--storage-warning is more than --storage-critical");
        assert_rejected("view --snapshot-warning 31s", "--snapshot-warning is longer than");
        assert_rejected("run --leader-changes 0", "0 is not in 1..=50");
        assert_rejected("run --leader-window 1s", "at least 10s");
        assert_rejected("replay x --max-pending 0", "0 is not in");
        assert_rejected("run --restarts page", "possible values: warning, critical");
        assert!(parsed("run --storage-warning 96 --storage-critical 98").is_ok());
    }
}
