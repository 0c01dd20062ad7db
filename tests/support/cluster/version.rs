//! The version of nats-server under test.

/// Returns `$METAWATCH_TEST_VERSION`, the server version for tests that don't need a specific one. `None`
/// selects the default server.
pub fn tested_version() -> Option<String> {
    std::env::var("METAWATCH_TEST_VERSION").ok().filter(|version| !version.is_empty())
}
