//! Parses `impact` and `ok-to-stop` requests, which need a fresh list of streams and consumers, and builds
//! their responses.

use bytes::Bytes;
use serde::Deserialize;

use super::micro::ServiceError;
use super::{service_error, to_json};
use crate::base::text::shortened;
use crate::decide::impact::{AssetFilter, AssetReports};
use crate::decide::stop_gate::StopRequest;
use crate::observe::view::ClusterView;
use crate::observe::wire::version::version;
use crate::present::anonymous::AnonymousImpact;
use crate::present::asset_reports::ImpactList;
use crate::present::stop_report::StopReport;

/// A parsed `impact` or `ok-to-stop` request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AssetQuery {
    Impact(AssetFilter),
    OkToStop(StopRequest),
}

impl AssetQuery {
    pub(super) fn impact(body: &[u8]) -> Result<Self, ServiceError> {
        let body = if body.trim_ascii().is_empty() { b"{}" } else { body };
        read(body, r#"{} or {"account":"APP","stream":"ORDERS"}"#).map(Self::Impact)
    }

    pub(super) fn ok_to_stop(body: &[u8]) -> Result<Self, ServiceError> {
        let example = r#"{"servers":["s2"]}"#;
        let stop: StopRequest = read(body, example)?;
        if stop.any && !stop.servers.is_empty() {
            return Err(malformed("`any` takes no servers", example));
        }
        if (stop.servers.is_empty() && !stop.any)
            || stop.ignore.iter().chain(&stop.accept_difference).any(String::is_empty)
        {
            return Err(malformed("a name is missing", example));
        }
        if stop.next_version.as_deref().is_some_and(|text| version(text).is_none()) {
            return Err(malformed("`next_version` is not a version such as 2.14.5", example));
        }
        Ok(Self::OkToStop(stop))
    }

    /// Whether the response would reveal that a particular account or stream exists.
    pub(super) fn names_assets(&self) -> bool {
        match self {
            Self::Impact(filter) => *filter != AssetFilter::default(),
            Self::OkToStop(stop) => !stop.ignore.is_empty() || !stop.accept_difference.is_empty(),
        }
    }
}

fn read<'a, T: Deserialize<'a>>(body: &'a [u8], example: &str) -> Result<T, ServiceError> {
    // Require an object explicitly, because serde would also deserialize the struct from an array.
    if !body.trim_ascii().starts_with(b"{") {
        return Err(malformed("the request is not a JSON object", example));
    }
    serde_json::from_slice(body).map_err(|error| malformed(&error.to_string(), example))
}

fn malformed(why: &str, example: &str) -> ServiceError {
    ServiceError { code: 400, why: format!("{}; for example, send {example}", shortened(why, 200)) }
}

/// Returns the output of `metawatch impact` for the assets that match `filter`.
pub(super) fn impact(
    filter: &AssetFilter,
    view: &ClusterView,
    reports: &AssetReports,
    names: bool,
) -> Result<Bytes, ServiceError> {
    if reports.is_empty() {
        return service_error(503, "no peer has listed its streams; try again");
    }
    // Fail if the filter matches no known account or stream. For a mistyped name, an empty list would wrongly
    // suggest that nothing is affected.
    if *filter != AssetFilter::default() && !reports.values().any(|report| report.holds(filter)) {
        let why =
            "unknown account or stream; check the spelling, or send {} to list everything that is affected";
        return service_error(404, why);
    }
    let list = ImpactList::new(view, reports).only(filter);
    if names { to_json(&list) } else { to_json(&AnonymousImpact::of(&list)) }
}

/// Returns the output of `metawatch ok-to-stop`.
pub(super) fn ok_to_stop(report: StopReport<'_>, names: bool) -> Result<Bytes, ServiceError> {
    if names { to_json(&report) } else { to_json(&report.anonymous()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_request_error_shows_example() {
        for (body, why) in [
            ("", "not a JSON object"),
            ("s2", "not a JSON object"),
            (r#"[["s2"]]"#, "not a JSON object"),
            ("{}", "a name is missing"),
            (r#"{"servers":["s2"],"any":true}"#, "takes no servers"),
            (r#"{"servers":"s2"}"#, "expected a sequence"),
            (r#"{"servers":["s2"],"ignore":[""]}"#, "a name is missing"),
            (r#"{"servers":["s2"],"keep-messages":true}"#, "`keep_messages`"),
            (r#"{"servers":["s2"],"next_version":"latest"}"#, "not a version"),
        ] {
            let refused = AssetQuery::ok_to_stop(body.as_bytes()).expect_err("an error");
            let is_clear = refused.why.contains(why) && refused.why.ends_with(r#"send {"servers":["s2"]}"#);
            assert!(refused.code == 400 && is_clear, "{body}: {refused:?}");
        }
        assert!(
            AssetQuery::impact(br#"{"steam":"A"}"#).is_err_and(|refused| refused.why.contains("`stream`"))
        );
        assert_eq!(AssetQuery::impact(b" "), Ok(AssetQuery::Impact(AssetFilter::default())));
    }
}
