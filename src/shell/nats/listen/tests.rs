use super::*;

#[test]
fn heartbeats_are_not_reported_missing_if_subscription_is_denied() {
    let denied = |subject: &str| LinkEvent::PermissionDenied {
        operation: Operation::Subscribe,
        subject: subject.to_owned(),
    };
    let options = ListenOptions::default();
    let incidents = Incidents::default();
    let mut listener = Listener {
        options,
        started: Stamp::new(0, 0),
        incidents,
        heartbeats_denied: false,
        alerts_reported: 0,
        reported_first: false,
    };
    assert!(listener.quiet_at().is_some());
    let mut deny = |subject| {
        handle_denied_subscription(
            &denied(subject),
            "m.alert.>",
            "m.heartbeat",
            &mut listener.heartbeats_denied,
        )
    };
    assert!(deny("m.heartbeat").is_ok() && deny("another").is_ok());
    let failure = deny("m.alert.>").expect_err("a failure");
    assert_eq!(failure.kind(), FailureKind::Permission);
    assert!(failure.hint().contains("\"m.alert.>\""));
    assert_eq!(listener.quiet_at(), None);
}

#[test]
fn invalid_and_oversized_payloads_are_rejected() {
    for payload in ["", "{}", "[1", "\u{1b}[2J"] {
        let detail = read::<Event>(payload.as_bytes()).expect_err("no event");
        assert!(!detail.contains('\u{1b}'));
    }
    let large = vec![b' '; PAYLOAD_BYTES_MAX + 1];
    assert!(read::<Event>(&large).expect_err("too large").contains("bytes"));
}
