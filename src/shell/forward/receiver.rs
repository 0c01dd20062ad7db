//! The HTTP client for a receiver: parses its URL and headers, and sends posts.

use std::error::Error;
use std::io;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use async_nats::rustls::{self, ClientConfig, RootCertStore};
use reqwest::header::{CONTENT_TYPE, DATE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use reqwest::{Client, Response, redirect};
use sha2::{Digest, Sha256};
use url::{Host, Url};

use super::format::BodyFormat;
use crate::base::failure::{Failure, FailureKind};
use crate::base::name::base62;
use crate::base::stamp::Stamp;
use crate::base::text::{printable, shortened};
use crate::forward::Post;
use crate::forward::response::HttpResponse;
use crate::shell::nats::config::{Env, Secret, resolve_secret};
use crate::shell::nats::connect::{authorities, public_authorities, tls_config_builder};
use crate::shell::text_file;

/// How long a receiver may take to respond. After that, the post counts as not delivered.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The connect timeout, which is shared among all IP addresses of the host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(9);
/// How many bytes of a response body are read.
const BODY_READ_MAX: usize = 8 << 10;
/// How many bytes of an error response are shown to the user.
const REJECTION_SHOWN_MAX: usize = 300;
/// The path of an Alertmanager's API. Source: prometheus/alertmanager 0.16 and later, `api/v2/openapi.yaml`.
const ALERTS_PATH: &str = "/api/v2/alerts";

#[derive(Clone)]
pub(super) struct HttpReceiver {
    pub(super) endpoint: Endpoint,
    pub(super) format: BodyFormat,
    headers: Vec<Header>,
    env: Env,
}

/// An HTTP URL, and a client for it.
#[derive(Clone)]
pub(super) struct Endpoint {
    /// The name for log messages. It contains no path, query or credentials, because they may be secrets.
    pub(super) name: String,
    pub(super) url: Url,
    pub(super) client: Client,
}

pub(super) struct PostResult {
    pub(super) answer: HttpResponse,
    /// The receiver's time from its `Date` header, in nanoseconds since 1970.
    pub(super) clock_ns: Option<i64>,
    response: Option<Response>,
}

/// A configured HTTP header. Its value is read again for every post, because a token may have been rotated.
#[derive(Clone)]
pub(super) struct Header {
    name: HeaderName,
    value: Secret,
}

impl PostResult {
    pub(super) fn has_response(&self) -> bool {
        self.response.is_some()
    }
}

impl Header {
    /// Parses `Name: value`. The value may be or end with a reference, as in
    /// `Authorization: Bearer env://NAME`.
    pub(super) fn parse(flag: &str, text: &Secret, env: &Env) -> Result<Self, Failure> {
        let bad = |what: &str| {
            let hint = "write it like 'Authorization: Bearer env://NAME' or 'X-Key: file://PATH'";
            Failure::new(FailureKind::Config, format!("{flag} {what}"), hint)
        };
        let (name, value) =
            text.expose().split_once(':').ok_or_else(|| bad("has no colon after its name"))?;
        let name: HeaderName = name.trim().parse().map_err(|_| bad("has an invalid header name"))?;
        let header = Self { name, value: Secret::from(value.trim()) };
        header.read(env)?;
        Ok(header)
    }

    /// False if this header sets a `Content-Type` other than JSON.
    pub(super) fn allows_json(&self) -> bool {
        self.name != CONTENT_TYPE || self.value.expose().to_lowercase().contains("json")
    }

    fn read(&self, env: &Env) -> Result<HeaderValue, Failure> {
        let name = format!("the header {}", self.name);
        let value = resolve_secret(&name, self.value.expose(), env)?;
        // Unlike `from_str`, `from_bytes` accepts text that isn't ASCII.
        let mut value = HeaderValue::from_bytes(value.expose().as_bytes()).map_err(|_| {
            Failure::new(
                FailureKind::Config,
                format!("{name} has a value with line breaks or control characters"),
                "remove them",
            )
        })?;
        value.set_sensitive(true);
        Ok(value)
    }
}

impl Endpoint {
    /// Parses the URL of a flag. `given` may be a reference such as `env://NAME`. Errors never include the
    /// URL, which may be secret. `kind` is the start of the endpoint's name, such as `slack`.
    pub(super) fn parse(
        flag: &str,
        kind: &str,
        given: &Secret,
        credentials_hint: &str,
        tls: &ClientConfig,
        env: &Env,
    ) -> Result<Self, Failure> {
        let bad = |what: &str, hint: &str| Failure::new(FailureKind::Config, format!("{flag} {what}"), hint);
        let hint = "write http://HOST:PORT/PATH or https://HOST/PATH, or point to it with env://NAME";
        let text = resolve_secret(flag, given.expose(), env)?;
        let text = text.expose().trim();
        let url = Url::parse(text).map_err(|error| bad(&format!("is not a valid URL: {error}"), hint))?;
        let authority = text.split_once("://").and_then(|(_, rest)| rest.split(['/', '?', '#', '\\']).next());
        let authority = authority.filter(|authority| !authority.is_empty());
        let (scheme @ ("http" | "https"), Some(authority)) = (url.scheme(), authority) else {
            return Err(bad("is not an http or https URL", hint));
        };
        if let Some(place) = text.chars().position(char::is_whitespace) {
            return Err(bad(&format!("is not a valid URL: character {} is whitespace", place + 1), hint));
        }
        if authority.contains('@') {
            return Err(bad("has credentials in its URL", credentials_hint));
        }
        // Keep the scheme, host and port as the user wrote them. Saved notification queues and the default
        // state file are looked up by this name, so normalizing it would orphan them.
        let name = format!("{kind} {scheme}://{}", printable(authority));
        let client = client(&url, tls)
            .map_err(|error| bad(&format!("cannot be used: {}", describe_error(error)), hint))?;
        Ok(Self { name, url, client })
    }
}

impl HttpReceiver {
    /// Creates a receiver from its URL, which may be a reference such as `env://NAME`.
    pub(super) fn parse(
        format: BodyFormat,
        given: &Secret,
        headers: Vec<Header>,
        tls: &ClientConfig,
        env: &Env,
    ) -> Result<Self, Failure> {
        let (flag, kind) = format.flag_and_name();
        let credentials_hint = "pass the credentials in a header: --webhook-header or --alertmanager-header \
            'Authorization: env://NAME'";
        let mut endpoint = Endpoint::parse(flag, kind, given, credentials_hint, tls, env)?;
        let url = &mut endpoint.url;
        if format.routing_key().is_some() && url.path() == "/" {
            url.set_path("/v2/enqueue");
        }
        if matches!(format, BodyFormat::Alertmanager) {
            let base = url.path().trim_end_matches('/').trim_end_matches(ALERTS_PATH);
            url.set_path(&format!("{base}{ALERTS_PATH}"));
        }
        Ok(Self { endpoint, format, headers, env: env.clone() })
    }

    /// Returns a hash that distinguishes this receiver from others on the same host, without revealing its
    /// URL.
    pub(super) fn fingerprint(&self) -> String {
        let target = format!("{} {}", self.endpoint.url, self.format.routing_key().unwrap_or_default());
        base62(&Sha256::digest(target)).take(8).map(char::from).collect()
    }

    pub(super) async fn post(&self, post: &Post, is_already_over: bool, now: Stamp) -> PostResult {
        let without_response = |answer| PostResult { answer, clock_ns: None, response: None };
        let Some(body) = self.format.body(post, is_already_over) else {
            return without_response(HttpResponse::Status { code: 204, retry_after: None });
        };
        let response = match self.send(post.key.as_deref(), is_already_over, body).await {
            Ok(response) => response,
            Err(why) => return without_response(HttpResponse::None(why)),
        };
        let header = |name: HeaderName| Some(response.headers().get(name)?.to_str().ok()?.trim());
        let clock_ns = header(DATE).and_then(date_ns);
        let until = |date: &str| {
            let wait_ns = date_ns(date)?.checked_sub(clock_ns.unwrap_or(now.wall_ns()))?;
            Some(u64::try_from(wait_ns).ok()?.div_ceil(1_000_000_000))
        };
        let retry_after = header(RETRY_AFTER).and_then(|value| value.parse().ok().or_else(|| until(value)));
        // Discord may give `Retry-After` in milliseconds, but its own rate limit header is in seconds.
        let reset = header(HeaderName::from_static("x-ratelimit-reset-after"))
            .and_then(|value| Duration::try_from_secs_f64(value.parse::<f64>().ok()?.ceil()).ok());
        let retry_after = retry_after.map(|asked| reset.map_or(asked, |reset| reset.as_secs().min(asked)));
        let answer = HttpResponse::Status { code: response.status().as_u16(), retry_after };
        PostResult { answer, clock_ns, response: Some(response) }
    }

    async fn send(&self, key: Option<&str>, is_already_over: bool, body: String) -> Result<Response, String> {
        let mut headers = HeaderMap::new();
        for header in &self.headers {
            headers.append(&header.name, header.read(&self.env).map_err(|failure| failure.to_string())?);
        }
        headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/json"));
        if let Some(key) = key.and_then(|key| HeaderValue::from_bytes(printable(key).as_bytes()).ok()) {
            headers.entry("idempotency-key").or_insert(key);
        }
        // Mark an outdated notification with a header instead of a JSON field, because a plain webhook must
        // receive the event's JSON unchanged.
        if is_already_over {
            headers.insert("metawatch-already-over", HeaderValue::from_static("true"));
        }
        let request = self.endpoint.client.post(self.endpoint.url.clone()).headers(headers);
        request.body(body).send().await.map_err(describe_error)
    }

    /// Returns the start of the response body, with our URL path, query, header values and routing key
    /// redacted.
    pub(super) async fn explanation(&self, result: PostResult) -> String {
        let Some(response) = result.response else { return String::new() };
        let body = read_beginning(response).await;
        let url = &self.endpoint.url;
        let mut secrets = vec![url.path().trim_end_matches(ALERTS_PATH).to_owned()];
        secrets.extend(
            url.query_pairs().map(|(name, value)| if value.is_empty() { name } else { value }.into_owned()),
        );
        secrets.extend(self.format.routing_key().map(str::to_owned));
        let values = self.headers.iter().filter_map(|header| header.read(&self.env).ok());
        secrets.extend(values.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()));
        let text = String::from_utf8_lossy(&body).split_whitespace().collect::<Vec<_>>().join(" ");
        shortened(&printable(&redacted(&text, &secrets)), REJECTION_SHOWN_MAX)
    }
}

/// Reads a body until it ends, fails, or exceeds [`BODY_READ_MAX`].
pub(super) async fn read_beginning(mut response: Response) -> Vec<u8> {
    let mut body = Vec::new();
    while body.len() < BODY_READ_MAX
        && let Ok(Some(chunk)) = response.chunk().await
    {
        body.extend_from_slice(&chunk);
    }
    body
}

/// Redacts `secrets` from `text`. Each secret is matched word by word, so that it is also found when quoted
/// or percent-encoded.
fn redacted(text: &str, secrets: &[String]) -> String {
    let is_gap = |character: char| !character.is_alphanumeric();
    let parts: Vec<&str> =
        secrets.iter().flat_map(|secret| secret.split(is_gap)).filter(|part| !part.is_empty()).collect();
    let hide = |piece: &str| {
        let word = piece.trim_end_matches(is_gap);
        let is_secret = parts.iter().any(|part| word == *part || (part.len() > 4 && word.contains(part)));
        if is_secret { piece.replacen(word, "***", 1) } else { piece.to_owned() }
    };
    text.split_inclusive(is_gap).map(hide).collect()
}

fn client(url: &Url, tls: &ClientConfig) -> reqwest::Result<Client> {
    let builder = Client::builder()
        .tls_backend_preconfigured(tls.clone())
        .user_agent(concat!("metawatch/", env!("CARGO_PKG_VERSION")))
        .redirect(redirect::Policy::none())
        // Don't reuse connections: a critical alert must not wait on an idle connection that a firewall has
        // dropped.
        .pool_max_idle_per_host(0)
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(RESPONSE_TIMEOUT);
    let is_local = url.host().is_some_and(|host| match host {
        Host::Domain(name) => name == "localhost",
        Host::Ipv4(address) => address.is_loopback(),
        Host::Ipv6(address) => address.is_loopback(),
    });
    // A corporate proxy cannot reach an Alertmanager on localhost, and must not see its credentials.
    if is_local && url.scheme() == "http" { builder.no_proxy().build() } else { builder.build() }
}

fn date_ns(text: &str) -> Option<i64> {
    httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos().try_into().ok()
}

/// Describes why a request failed, without including its URL.
pub(super) fn describe_error(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut cause: &(dyn Error + 'static) = &error;
    let mut way = "";
    loop {
        if cause.to_string().starts_with("tunnel error") {
            way = " through the proxy";
        }
        // `io::Error::source` skips the wrapped error, so unwrap it with `get_ref`.
        let wrapped = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        match (wrapped, cause.source()) {
            (Some(inner), _) => cause = inner,
            (None, Some(source)) => cause = source,
            (None, None) => break,
        }
    }
    let why = printable(&cause.to_string()).into_owned();
    if cause.is::<rustls::Error>() {
        format!("TLS: {why}")
    } else if error.is_connect() {
        format!("cannot connect{way} ({why})")
    } else if error.is_timeout() {
        format!("no response within {} s", RESPONSE_TIMEOUT.as_secs())
    } else {
        format!("connection closed ({why})")
    }
}

/// Returns a TLS configuration that trusts both the public CAs and those in `ca`, because one forwarder can
/// have public and private receivers.
pub(super) fn tls_config(ca: Option<&Path>) -> Result<ClientConfig, Failure> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(public_authorities());
    if let Some(path) = ca {
        roots.add_parsable_certificates(authorities("--receiver-tlsca:", path, text_file::read(path))?);
    }
    Ok(tls_config_builder().with_root_certificates(roots).with_no_client_auth())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Posts to a mock server that responds with `first`, and then repeats `rest` until the client
    /// disconnects.
    async fn post_to_mock(first: &'static str, rest: &'static str) -> HttpResponse {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = format!("http://{}/secret", listener.local_addr().expect("its address"));
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            stream.read_u8().await.expect("a request");
            let mut written = stream.write_all(first.as_bytes()).await;
            while written.is_ok() && !rest.is_empty() {
                written = stream.write_all(rest.repeat(1_000).as_bytes()).await;
            }
            // Wait until the other end has closed.
            let mut rest = Vec::new();
            stream.read_to_end(&mut rest).await.ok();
        });
        let (tls, env) = (tls_config(None).expect("authorities"), Env::default());
        let receiver = HttpReceiver::parse(
            BodyFormat::Webhook(None),
            &Secret::from(address.as_str()),
            Vec::new(),
            &tls,
            &env,
        );
        let post = Post { receiver: 0, key: None, body: "{}".into(), document: None, runbook_url: None };
        receiver.expect("a receiver").post(&post, false, Stamp::new(0, 0)).await.answer
    }

    #[test]
    fn header_value_may_be_unicode_but_not_multiline() {
        let env = Env::default();
        let parse = |text: &str| Header::parse("--webhook-header", &Secret::from(text), &env);
        let value = parse("Team: Zürich").and_then(|header| header.read(&env)).expect("a value");
        assert_eq!(value.as_bytes(), "Zürich".as_bytes());
        assert!(parse("Team: a\r\nOther: b").is_err());
    }

    #[test]
    fn accepts_ca_file_with_byte_order_mark() {
        let ca = rcgen::generate_simple_self_signed(["ca".to_owned()]).expect("a certificate").cert.pem();
        let file = tempfile::NamedTempFile::new().expect("a file");
        for (content, is_read) in
            [(format!("\u{feff}{}", ca.replace('\n', "\r\n")), true), ("x".into(), false)]
        {
            std::fs::write(&file, content).expect("it is written");
            assert_eq!(tls_config(Some(file.path())).is_ok(), is_read);
        }
    }

    #[tokio::test]
    async fn retry_after_date_uses_receiver_clock() {
        for (head, retry_after) in [
            ("HTTP/1.1 429 X\r\nRetry-After: 7\r\n\r\n", Some(7)),
            ("HTTP/1.1 429 X\r\nRetry-After: Thu, 01 Jan 1970 00:00:30 GMT\r\n\r\n", Some(30)),
            (
                "HTTP/1.1 429 X\r\nRetry-After: Thu, 01 Jan 1970 00:00:30 GMT\r\n\
                 Date: Thu, 01 Jan 1970 00:00:10 GMT\r\n\r\n",
                Some(20),
            ),
            ("HTTP/1.1 429 X\r\nRetry-After: 1337\r\nX-RateLimit-Reset-After: 1.337\r\n\r\n", Some(2)),
            ("HTTP/1.1 429 X\r\nRetry-After: soon\r\n\r\n", None),
        ] {
            assert_eq!(post_to_mock(head, "").await, HttpResponse::Status { code: 429, retry_after });
        }
    }

    #[tokio::test]
    async fn endless_response_does_not_hang() {
        let accepted = HttpResponse::Status { code: 200, retry_after: None };
        assert_eq!(post_to_mock("HTTP/1.1 200 OK\r\n\r\n", "body").await, accepted, "only the head matters");
        assert_eq!(post_to_mock("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", "").await, accepted);
        for rest in ["HTTP/1.1 100 Continue\r\n\r\n", "X-Header: 1\r\n", "\0"] {
            let answer = post_to_mock("HTTP/1.1 102 Processing\r\n", rest).await;
            let HttpResponse::None(why) = answer else { panic!("{rest:?}: {answer:?}") };
            assert!(why.starts_with("connection closed"), "{rest:?}: {why}");
        }
    }
}
