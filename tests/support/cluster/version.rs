//! The version of nats-server under test.

/// Returns `$METAWATCH_TEST_VERSION`, the server version for tests that don't need a specific one. `None`
/// selects the default server.
pub fn tested_version() -> Option<String> {
    std::env::var("METAWATCH_TEST_VERSION").ok().filter(|version| !version.is_empty())
}

/// Whether the version under test has a bug that deletes messages, about which `doctor` warns.
pub fn tested_version_deletes_messages() -> bool {
    tested_version().is_some_and(|version| {
        let numbers: Vec<u32> = version.split('.').filter_map(|part| part.parse().ok()).collect();
        numbers[..] < [2, 12, 9][..] || ["2.12.14", "2.14.0", "2.14.4"].contains(&version.as_str())
    })
}
