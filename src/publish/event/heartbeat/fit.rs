//! Cuts a heartbeat to the size that its server accepts.

use super::Heartbeat;
use crate::event::truncate::{Fit, List, shortened};

/// Shortens a heartbeat to `limit` bytes. `headers` is the size of its headers in bytes.
pub fn fit_heartbeat(heartbeat: &mut Heartbeat, headers: usize, limit: usize) -> Fit {
    let bytes = |heartbeat: &Heartbeat| headers + serde_json::to_vec(heartbeat).map_or(0, |json| json.len());
    if bytes(heartbeat) <= limit {
        return Fit::Whole;
    }
    while bytes(heartbeat) > limit {
        let Heartbeat { active, notes, groups, epoch, left_out, .. } = heartbeat;
        // The incidents are cut last: who missed an event learns of it only from them.
        let mut lists: [(&str, &mut dyn List); 4] =
            [("notes", notes), ("missing", &mut epoch.missing), ("groups", groups), ("active", active)];
        let Some(name) = lists.iter_mut().find_map(|(name, list)| list.drop_last().then_some(*name)) else {
            break;
        };
        *left_out.entry(name.to_owned()).or_default() += 1;
    }
    if bytes(heartbeat) > limit {
        heartbeat.summary = shortened(&heartbeat.summary);
    }
    if bytes(heartbeat) > limit { Fit::TooLarge(bytes(heartbeat)) } else { Fit::Shortened }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_without_room_loses_its_incidents_last_and_the_worst_one_at_the_very_end() {
        let incident = |check: &str| {
            serde_json::json!({"check": check, "group": "g1", "name": "_", "state": "firing",
                "severity": "critical", "incident": "i", "seq": 1, "since": ""})
        };
        let group =
            |number: u64| serde_json::json!({"name": format!("g{number}"), "domain": "", "clusters": []});
        let whole: Heartbeat = serde_json::from_value(serde_json::json!({
            "v": 1, "timestamp": "", "status": "alerting", "summary": "", "speaker": "a", "undelivered": 0,
            "waiting": 0, "incidents": 2, "active": [incident("META_006"), incident("META_001")],
            "groups": (0..16).map(group).collect::<Vec<_>>(),
            "epoch": {"id": "a-1", "ended": "deadline", "expected": 3, "heard": 1, "missing": ["s2", "s3"],
                "elapsed_ms": 1},
            "monitor": {"name": "a", "version": "1", "instance": "a"},
        }))
        .expect("a heartbeat");
        let size = serde_json::to_vec(&whole).expect("JSON").len();
        for limit in (0..size).step_by(40) {
            let mut fitted = whole.clone();
            fit_heartbeat(&mut fitted, 0, limit);
            let active: Vec<&str> = fitted.active.iter().map(|incident| incident.check.as_str()).collect();
            assert!(fitted.groups.is_empty() || active.len() == 2, "{limit}: {active:?}");
            assert!(active.first().is_none_or(|worst| *worst == "META_006"), "{limit}: {active:?}");
        }
    }
}
