//! Routes HTTP requests and builds their responses.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use sha2::{Digest, Sha256};
use tokio::sync::{Semaphore, watch};

use super::body::{self, ResponseBody, StatusSnapshot};
use crate::base::stamp::Stamp;
use crate::present::page;
use crate::present::report::exposition::Format;
use crate::present::runbook;
use crate::present::status::access;
use crate::present::status::vitals::{self, Vitals};
use crate::shell::clock::Clock;

/// The longest path with its query, in bytes.
const PATH_MAX: usize = 1_024;
/// How many event streams may be open at once. The other connections stay free for single requests.
const STREAMS_MAX: usize = 128;

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";

struct Route {
    path: &'static str,
    response: fn(&Site, &Visit<'_>) -> Response<ResponseBody>,
    /// Whether any host may read the route, as scrapers, probes and the phone of whoever is paged must. Except for
    /// browsers, they may use any `Host` header, such as the name of a service or pod. The response must not name a
    /// stream, a consumer or an account, unless the client may read the status page too.
    is_public: bool,
}

/// A request that may be answered.
struct Visit<'a> {
    headers: &'a HeaderMap,
    uri: &'a Uri,
    /// Whether the same client would be given the status page.
    may_read_status: bool,
}

const ROUTES: [Route; 8] = [
    Route { path: "/", response: Site::page, is_public: false },
    Route { path: "/status.json", response: Site::document, is_public: false },
    Route { path: "/events", response: Site::events, is_public: false },
    Route { path: "/metrics", response: Site::metrics, is_public: true },
    Route { path: "/healthz", response: Site::health, is_public: true },
    Route { path: "/readyz", response: Site::readiness, is_public: true },
    Route { path: "/runbook.md", response: Site::runbook, is_public: true },
    Route { path: "/procedures.md", response: Site::runbook, is_public: true },
];

/// The state that all request handlers share.
#[derive(Debug)]
pub(super) struct Site {
    snapshots: watch::Receiver<Arc<StatusSnapshot>>,
    vitals: watch::Receiver<Option<(Stamp, Vitals)>>,
    listen: IpAddr,
    hosts: Vec<String>,
    streams: Arc<Semaphore>,
    policy: HeaderValue,
    clock: Clock,
}

impl Site {
    pub(super) fn new(
        snapshots: watch::Receiver<Arc<StatusSnapshot>>,
        vitals: watch::Receiver<Option<(Stamp, Vitals)>>,
        listen: IpAddr,
        hosts: Vec<String>,
        clock: Clock,
    ) -> Self {
        let streams = Arc::new(Semaphore::new(STREAMS_MAX));
        Self { snapshots, vitals, listen, hosts, streams, policy: policy(), clock }
    }

    /// Waits until the `HttpServer` is dropped, which closes the channel of status updates.
    pub(super) async fn closed(&self) {
        let mut snapshots = self.snapshots.clone();
        while snapshots.changed().await.is_ok() {}
    }

    /// Builds the response to a request from `peer`, including the security headers. The request body is
    /// never read.
    pub(super) fn response<B>(&self, request: &Request<B>, peer: IpAddr) -> Response<ResponseBody> {
        let mut response = self.choose(request, peer);
        let secure = [
            (header::CONTENT_SECURITY_POLICY, self.policy.clone()),
            (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
            (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
            (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
            (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
            (
                HeaderName::from_static("cross-origin-resource-policy"),
                HeaderValue::from_static("same-origin"),
            ),
            (HeaderName::from_static("cross-origin-opener-policy"), HeaderValue::from_static("same-origin")),
        ];
        response.headers_mut().extend(secure);
        response
    }

    fn choose<B>(&self, request: &Request<B>, peer: IpAddr) -> Response<ResponseBody> {
        let uri = request.uri();
        if uri.path_and_query().is_some_and(|path| path.as_str().len() > PATH_MAX) {
            return plain(StatusCode::URI_TOO_LONG, "this path is too long\n");
        }
        let path = if runbook::html::is_served(file_of(uri)) { "/runbook.md" } else { uri.path() };
        let route = ROUTES.iter().find(|route| route.path == path);
        // Only the connection's address shows where a client is, because the client chooses its headers.
        let is_allowed_peer = access::may_read_status(peer, self.listen, &self.hosts);
        if route.is_some_and(|route| !route.is_public) && !is_allowed_peer {
            let text = "the status page is served only to the watcher's own host. Use an SSH tunnel or kubectl port-forward, or allow other hosts with --listen-host\n";
            return plain(StatusCode::FORBIDDEN, text);
        }
        let headers = request.headers();
        let named = headers.get(header::HOST).map(|host| host.to_str().unwrap_or_default());
        // The `Host` check prevents DNS rebinding, which only affects browsers. Scrapers and probes can
        // therefore skip it, and so can HTTP/1.0 requests without a `Host`, which no browser sends.
        let is_allowed_name = match uri.authority().map(|authority| authority.as_str()).or(named) {
            Some(host) => access::is_our_host(host, &self.hosts),
            None => request.version() == Version::HTTP_10,
        };
        if !is_allowed_name && (is_from_browser(headers) || route.is_none_or(|route| !route.is_public)) {
            let text = "this host name is not allowed. Use the IP address or localhost, or allow the name with --listen-host\n";
            return plain(StatusCode::MISDIRECTED_REQUEST, text);
        }
        let visit = &Visit { headers, uri, may_read_status: is_allowed_peer && is_allowed_name };
        let Some(route) = route else {
            let paths = ROUTES.map(|route| route.path).join(" ");
            return plain(StatusCode::NOT_FOUND, format!("not found. Available paths: {paths}\n"));
        };
        match *request.method() {
            Method::GET => (route.response)(self, visit),
            Method::HEAD => {
                let mut response = (route.response)(self, visit);
                if matches!(response.body(), Either::Right(_)) {
                    *response.body_mut() = Either::Left(Full::default());
                }
                response
            }
            _ => {
                let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "GET and HEAD only\n");
                response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
                response
            }
        }
    }

    fn page(&self, _: &Visit<'_>) -> Response<ResponseBody> {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let now_ns = self.clock.now().wall_ns();
        let page = snapshot.document.page(now_ns);
        full_response(StatusCode::OK, HTML, page)
    }

    fn runbook(&self, visit: &Visit<'_>) -> Response<ResponseBody> {
        let query = url::form_urlencoded::parse(visit.uri.query().unwrap_or_default().as_bytes());
        let parameter = |wanted: &str| Some(query.clone().find(|(name, _)| name == wanted)?.1.into_owned());
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let situations = if visit.may_read_status { &snapshot.document.situations[..] } else { &[] };
        match runbook::html::page_at(file_of(visit.uri), parameter, situations) {
            Ok(page) => full_response(StatusCode::OK, HTML, page),
            Err(page) => full_response(StatusCode::NOT_FOUND, HTML, page),
        }
    }

    fn document(&self, _: &Visit<'_>) -> Response<ResponseBody> {
        let document = self.snapshots.borrow().json();
        full_response(StatusCode::OK, "application/json", document)
    }

    fn metrics(&self, Visit { headers, .. }: &Visit<'_>) -> Response<ResponseBody> {
        let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|accept| accept.to_str().ok());
        let format = Format::accepted(&accepted.collect::<Vec<_>>().join(","));
        let ready = self.check_vitals(vitals::readiness).is_ok();
        let snapshot = Arc::clone(&self.snapshots.borrow());
        full_response(StatusCode::OK, format.content_type(), snapshot.metrics(format, ready))
    }

    fn health(&self, _: &Visit<'_>) -> Response<ResponseBody> {
        probe_response(self.check_vitals(vitals::health))
    }

    fn readiness(&self, _: &Visit<'_>) -> Response<ResponseBody> {
        let rejection = self.snapshots.borrow().document.rejection;
        let reason = |why| rejection.map_or(why, |rejection| rejection.headline("metawatch"));
        probe_response(self.check_vitals(vitals::readiness).map_err(reason))
    }

    /// Runs `check` on the watcher's latest health report and that report's age.
    fn check_vitals(&self, check: fn(Option<&Vitals>, Duration) -> Result<(), String>) -> Result<(), String> {
        let last = *self.vitals.borrow();
        let age = last.map(|(at, _)| self.clock.now().since(at)).unwrap_or_default();
        check(last.as_ref().map(|(_, vitals)| vitals), age)
    }

    fn events(&self, _: &Visit<'_>) -> Response<ResponseBody> {
        let Ok(permit) = Arc::clone(&self.streams).try_acquire_owned() else {
            let mut response = plain(StatusCode::SERVICE_UNAVAILABLE, "too many event streams are open\n");
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("5"));
            return response;
        };
        let mut response = Response::new(body::events(self.snapshots.clone(), permit));
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        response
    }
}

fn file_of(uri: &Uri) -> &str {
    uri.path().strip_prefix('/').unwrap_or_default()
}

/// Whether the request may come from a browser. Every browser sends `Accept-Language`, and a web page can't
/// prevent that. Scrapers and probes don't send it.
fn is_from_browser(headers: &HeaderMap) -> bool {
    headers.contains_key(header::ACCEPT_LANGUAGE)
        || headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
}

fn probe_response(result: Result<(), String>) -> Response<ResponseBody> {
    match result {
        Ok(()) => plain(StatusCode::OK, "ok\n"),
        Err(why) => plain(StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    }
}

fn plain(status: StatusCode, text: impl Into<Bytes>) -> Response<ResponseBody> {
    full_response(status, TEXT, text)
}

fn full_response(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response<ResponseBody> {
    let mut response = Response::new(Either::Left(Full::new(body.into())));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Returns the content security policy: the page may run its own script and style, identified by their
/// hashes, and send requests to this server.
fn policy() -> HeaderValue {
    let hash = |text: &str| STANDARD.encode(Sha256::digest(text.as_bytes()));
    let policy = format!(
        "default-src 'none'; script-src 'sha256-{}' 'sha256-{}'; style-src 'sha256-{}'; img-src data:; connect-src \
         'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        hash(page::SCRIPT),
        hash(runbook::html::SCRIPT),
        hash(page::STYLE)
    );
    // The conversion can't fail, because the policy is plain ASCII. To be safe, the fallback policy blocks
    // everything.
    HeaderValue::try_from(policy).unwrap_or(HeaderValue::from_static("default-src 'none'"))
}
