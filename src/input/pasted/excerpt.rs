//! Finds `meta_cluster` objects that were copied or filtered out of `/jsz`.

use std::ops::Range;

use serde_json::Value;

use super::{Snapshot, Unusable};
use crate::base::text::parser_error;

const KEY: &str = "\"meta_cluster\"";
const COPY_AGAIN: &str = "pass the complete output of `curl HOST:8222/jsz`, from the meta leader";

/// Returns each `meta_cluster` object with its position in the text.
pub(super) fn parse(text: &str) -> Result<Vec<(Snapshot, Range<usize>)>, Unusable> {
    let (mut snapshots, mut end) = (Vec::new(), 0);
    let (mut line, mut counted) = (1, 0);
    for start in starts(text) {
        if start < end {
            continue;
        }
        line += text[counted..start].matches('\n').count();
        counted = start;
        let unusable = |problem: &str| Unusable {
            reason: format!("has a `meta_cluster` excerpt that {problem} (line {line})"),
            hint: COPY_AGAIN,
        };
        if text[start..].starts_with("null") {
            return Err(unusable("is null, so the server is not in a meta group or the URL was not /jsz"));
        }
        let (length, json) = object(&text[start..]).ok_or_else(|| unusable("is cut off"))?;
        let meta_cluster: Value = serde_json::from_str(&json).map_err(|error| {
            let error = error.to_string();
            // Drop the error's line and column, which are relative to the excerpt and not to the file.
            let what = error.split(" at line ").next().unwrap_or_default().to_owned();
            unusable(&format!("is not valid JSON: {}", parser_error(what)))
        })?;
        if meta_cluster.get("cluster_size").is_none() {
            return Err(unusable("has no `cluster_size`, so peers may be missing from it"));
        }
        end = start + length;
        snapshots.push((Snapshot::new(line, meta_cluster), start..end));
    }
    Ok(snapshots)
}

/// Returns the offsets at which the values of `meta_cluster` start.
fn starts(text: &str) -> Vec<usize> {
    let values = text.match_indices(KEY).filter_map(|(at, _)| {
        let value = text[at + KEY.len()..].trim_start().strip_prefix(':')?.trim_start();
        // Skip a match such as `"meta_cluster": .meta_cluster`, which is part of a pasted `jq` command and
        // not of its output.
        (!value.starts_with('.')).then_some(text.len() - value.len())
    });
    let bare = text.match_indices('{').map(|(at, _)| at).filter(|at| is_bare_excerpt(text, *at));
    let mut starts: Vec<usize> = values.chain(bare).collect();
    starts.sort_unstable();
    starts
}

/// Whether the object that starts at `brace` is a `meta_cluster` value. `jq .meta_cluster` prints the object
/// without its key, so it is recognized by its first fields.
fn is_bare_excerpt(text: &str, brace: usize) -> bool {
    let fields = text[brace + 1..].split(['{', '}']).next().unwrap_or_default();
    let has_any = |keys: [&str; 2]| keys.iter().any(|key| fields.contains(key));
    has_any(["\"name\"", "\"leader\""])
        && has_any(["\"replicas\"", "\"cluster_size\""])
        && !text[..brace].trim_end().ends_with("\":")
}

/// Returns the length of the object at the start of `text`, and a copy of it without trailing commas.
fn object(text: &str) -> Option<(usize, String)> {
    let (mut json, mut depth, mut in_string, mut is_escaped) = (String::new(), 0_usize, false, false);
    for (at, character) in text.char_indices() {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' if in_string => is_escaped = true,
            '"' => in_string = !in_string,
            '{' | '[' if !in_string => depth += 1,
            '}' | ']' if !in_string => {
                let kept = json.trim_end();
                json.truncate(kept.trim_suffix(',').len());
                depth = depth.checked_sub(1)?;
            }
            _ => {}
        }
        json.push(character);
        if depth == 0 {
            return (character == '}').then_some((at + 1, json));
        }
    }
    None
}
