//! Truncates a heartbeat to fit the server's `max_payload`.

use crate::message::Heartbeat;
use crate::publish::event::truncate::{Fit, TruncatableField, bytes, shortened};

/// Shortens a heartbeat to `limit` bytes. `headers` is the size of its headers in bytes.
pub(crate) fn fit_heartbeat(heartbeat: &mut Heartbeat, headers: usize, limit: usize) -> Fit {
    let size = |heartbeat: &Heartbeat| headers + bytes(heartbeat);
    if size(heartbeat) <= limit {
        return Fit::Whole;
    }
    while size(heartbeat) > limit {
        let Some(name) = drop_entry(heartbeat) else { break };
        *heartbeat.left_out.entry(name.to_owned()).or_default() += 1;
    }
    if size(heartbeat) > limit {
        heartbeat.summary = shortened(&heartbeat.summary);
    }
    if size(heartbeat) > limit { Fit::TooLarge(size(heartbeat)) } else { Fit::Shortened }
}

/// Removes the least important list entry or alert summary from the heartbeat. Returns the key under which
/// `left_out` counts the removal.
fn drop_entry(heartbeat: &mut Heartbeat) -> Option<&'static str> {
    let Heartbeat { active, notes, groups, epoch, .. } = heartbeat;
    let mut lists: [(&str, &mut dyn TruncatableField); 3] =
        [("notes", notes), ("missing", &mut epoch.missing), ("groups", groups)];
    // Drop the incidents last, because a subscriber that missed an event depends on this list.
    (lists.iter_mut().find_map(|(name, list)| list.drop_last().then_some(*name)))
        .or_else(|| active.iter_mut().rev().find_map(|alert| alert.summary.take()).map(|_| "summaries"))
        .or_else(|| active.drop_last().then_some("active"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heartbeat() -> Heartbeat {
        let incident = |check: &str| {
            serde_json::json!({"check": check, "group": "g1", "name": "_", "state": "firing",
                "severity": "critical", "incident": check, "seq": 1, "since": ""})
        };
        let group =
            |number: u64| serde_json::json!({"name": format!("g{number}"), "domain": "", "clusters": []});
        serde_json::from_value(serde_json::json!({
            "v": 1, "timestamp": "", "status": "alerting", "summary": "", "speaker": "a", "undelivered": 0,
            "waiting": 0, "incidents": 2, "active": [incident("META_006"), incident("META_001")],
            "groups": (0..16).map(group).collect::<Vec<_>>(),
            "epoch": {"id": "a-1", "ended": "deadline", "expected": 3, "heard": 1, "missing": ["s2", "s3"],
                "elapsed_ms": 1},
            "monitor": {"name": "a", "version": "1", "instance": "a"},
        }))
        .expect("a heartbeat")
    }

    /// As the size limit shrinks, the heartbeat's groups are dropped first, then the summaries, and only then
    /// the incidents.
    #[test]
    fn heartbeat_drops_groups_before_alert_summaries() {
        let mut heartbeat = heartbeat();
        heartbeat.active.iter_mut().for_each(|alert| alert.summary = Some("quorum lost".repeat(9)));
        heartbeat.active[1].quorum_incident = Some("META_006".to_owned());
        let mut seen = Vec::new();
        for limit in (0..=bytes(&heartbeat)).rev().step_by(20) {
            let mut fitted = heartbeat.clone();
            let fit = fit_heartbeat(&mut fitted, 0, limit);
            assert!(bytes(&fitted) <= limit || matches!(fit, Fit::TooLarge(_)), "{limit}");
            let sent = &fitted.active;
            assert!(sent.get(1).is_none_or(|alert| alert.quorum_incident.is_some()), "{limit}");
            let summaries = sent.iter().filter(|alert| alert.summary.is_some()).count() as u64;
            assert_eq!(fitted.left_out.get("summaries").copied().unwrap_or(0), 2 - summaries, "{limit}");
            seen.push((!fitted.groups.is_empty(), summaries, sent.len()));
        }
        seen.dedup();
        assert_eq!(
            seen,
            [(true, 2, 2), (false, 2, 2), (false, 1, 2), (false, 0, 2), (false, 0, 1), (false, 0, 0)]
        );
    }

    #[test]
    fn oversized_heartbeat_drops_worst_incident_last() {
        let original = heartbeat();
        let size = serde_json::to_vec(&original).expect("JSON").len();
        for limit in (0..size).step_by(40) {
            let mut fitted = original.clone();
            fit_heartbeat(&mut fitted, 0, limit);
            let active: Vec<&str> = fitted.active.iter().map(|incident| incident.check.as_str()).collect();
            assert!(fitted.groups.is_empty() || active.len() == 2, "{limit}: {active:?}");
            assert!(active.first().is_none_or(|worst| *worst == "META_006"), "{limit}: {active:?}");
        }
    }
}
