use super::table::active_ns;
use super::*;

fn sample(name: &str) -> String {
    std::fs::read_to_string(crate::support::path(&format!("files/pasted/{name}"))).unwrap()
}

fn is_evaluated(text: &[u8]) -> bool {
    read(text, "paste").is_ok_and(|paste| paste.is_some())
}

#[test]
fn paste_truncated_at_end_is_rejected() {
    for (name, last) in [("healthy.txt", "╯"), ("ascii.txt", "+"), ("leader.json", "\n  }")] {
        let text = sample(name);
        let complete = text.rfind(last).unwrap() + last.len();
        assert!(is_evaluated(&text.as_bytes()[..complete]), "{name}");
        for end in 0..complete {
            assert!(!is_evaluated(&text.as_bytes()[..end]), "{name}, first {end} bytes");
        }
    }
}

#[test]
fn paste_truncated_at_start_is_rejected() {
    for (name, first) in
        [("healthy.txt", table::TITLE), ("ascii.txt", table::TITLE), ("leader.json", "\"name\"")]
    {
        let text = sample(name);
        for start in text.find(first).unwrap()..text.len() {
            assert!(!is_evaluated(&text.as_bytes()[start..]), "{name}, from byte {start}");
        }
    }
}

#[test]
fn paste_with_truncated_lines_is_rejected() {
    for text in ["healthy.txt", "ascii.txt"].map(sample) {
        for width in 0..text.lines().last().unwrap().chars().count() {
            let cut: String = text.lines().flat_map(|line| line.chars().take(width).chain(['\n'])).collect();
            assert!(!is_evaluated(cut.as_bytes()), "{cut}");
        }
    }
}

#[test]
fn parses_durations_of_all_cli_versions() {
    const SECOND: i64 = 1_000_000_000;
    for (text, nanoseconds) in [
        ("0s", Some(0)),
        ("never", Some(0)),
        ("87µs", Some(87_000)),
        ("218ms", Some(218_000_000)),
        ("0.41s", Some(410_000_000)),
        ("8.00s", Some(8 * SECOND)),
        ("13.22s", Some(13_220_000_000)),
        ("2m3s", Some(123 * SECOND)),
        ("1d2h3m", Some(93_780 * SECOND)),
        ("1y0d0h0m0s", Some(31_557_600 * SECOND)),
        ("-1.5s", Some(-1_500_000_000)),
        ("", None),
        ("13", None),
        ("soon", None),
    ] {
        assert_eq!(active_ns(text, true), nanoseconds, "{text}");
    }
    assert_eq!((active_ns("0.00s", true), active_ns("0.00s", false)), (Some(1), Some(0)));
}
