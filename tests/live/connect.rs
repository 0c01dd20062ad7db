//! Tests how the commands connect to real servers. `tests/shell/connect.rs` tests the connection itself.

mod authentication;
mod dns;
mod failover;
mod load;
mod trust;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::helper::Helper;

fn free_port() -> u16 {
    crate::cluster::process::free_port().expect("a port")
}

#[tokio::test]
async fn error_text_is_line_wrapped_only_in_terminal() {
    let (binary, url) = (env!("CARGO_BIN_EXE_metawatch"), format!("nats://127.0.0.1:{}", free_port()));
    let arguments = ["view", "--no-context", "--server", url.as_str()];
    let piped = tokio::process::Command::new(binary).args(arguments).output().await.unwrap();
    let piped = String::from_utf8(piped.stderr).unwrap();
    assert!(piped.lines().count() == 2 && piped.lines().all(|line| line.len() > 40), "{piped}");

    let arguments = [&["40", "24", binary][..], &arguments[..]].concat();
    let mut terminal = Helper::start("../live/terminal.py", &arguments, &[]);
    assert_eq!(terminal.send(serde_json::json!(["end", 30])).await, 1);
    let written = terminal.send(serde_json::json!(["screen"])).await;
    let shown = String::from_utf8(STANDARD.decode(written.as_str().unwrap()).unwrap()).unwrap();
    assert!(shown.lines().all(|line| line.len() <= 40), "{shown}");
    assert!(shown.split_whitespace().eq(piped.split_whitespace()), "{shown}");
    terminal.end().await;
}
