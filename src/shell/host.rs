//! The host that this process runs on.

use std::sync::LazyLock;

/// The host name; empty if it can't be determined.
pub(crate) static HOST: LazyLock<String> = LazyLock::new(|| {
    let uname =
        || String::from_utf8(std::process::Command::new("uname").arg("-n").output().ok()?.stdout).ok();
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    name.or_else(|| std::env::var("COMPUTERNAME").ok()).or_else(uname).unwrap_or_default().trim().to_owned()
});
