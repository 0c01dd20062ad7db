use super::*;
use crate::message::Event;

#[test]
fn invalid_and_oversized_payloads_are_rejected() {
    for payload in ["", "{}", "[1", "\u{1b}[2J"] {
        let detail = read::<Event>(payload.as_bytes()).expect_err("no event");
        assert!(!detail.contains('\u{1b}'));
    }
    let large = vec![b' '; PAYLOAD_BYTES_MAX + 1];
    assert!(read::<Event>(&large).expect_err("too large").contains("bytes"));
}
