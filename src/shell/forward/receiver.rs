//! A receiver: its address, its headers, and how to post to it.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_nats::rustls::pki_types::pem::PemObject;
use async_nats::rustls::pki_types::{CertificateDer, ServerName};
use async_nats::rustls::{ClientConfig, RootCertStore};
use futures_util::future::{Either, select};
use hyper::header::{CONTENT_TYPE, HOST, HeaderName, HeaderValue, RETRY_AFTER, USER_AGENT};
use hyper::{Method, Request, Uri};
use hyper_util::rt::TokioIo;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::forward::ReceiverKind;
use crate::forward::answer::Answer;
use crate::name::{base62, printable};
use crate::shell::config::{Env, Secret, pointed_to, reason};
use crate::shell::failure::{Failure, FailureKind};

/// How long a receiver may take to answer. After that, the post counts as not delivered.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// How many bytes of an answer are read. Its head needs far fewer; this stops a receiver that never ends
/// (`100 Continue`).
const ANSWER_BYTES_MAX: u64 = 64 << 10;
/// The path of an Alertmanager's API. Source: prometheus/alertmanager 0.16 and later, `api/v2/openapi.yaml`.
const ALERTS_PATH: &str = "/api/v2/alerts";

/// The receiver of posts.
#[derive(Clone)]
pub(super) struct Receiver {
    /// The name for messages. It contains neither the path nor a login, because both may be secrets.
    pub(super) name: String,
    uri: Uri,
    host: String,
    port: u16,
    tls: Option<Arc<ClientConfig>>,
    headers: Vec<Header>,
    env: Env,
}

/// A header. Its value is read again for every post, because it may have been renewed.
#[derive(Clone)]
pub(super) struct Header {
    name: HeaderName,
    value: Secret,
}

impl Header {
    /// Parses `Name: value`. The value may be or end with a pointer, as in
    /// `Authorization: Bearer env://NAME`.
    pub(super) fn parse(flag: &str, text: &Secret, env: &Env) -> Result<Self, Failure> {
        let bad = |what: &str| {
            let hint = "write it like 'Authorization: Bearer env://NAME' or 'X-Key: file://PATH'";
            Failure::new(FailureKind::Config, format!("{flag} {what}"), hint)
        };
        let (name, value) =
            text.expose().split_once(':').ok_or_else(|| bad("has no colon after its name"))?;
        let name: HeaderName =
            name.trim().parse().map_err(|_| bad("has a name that is not valid for a header"))?;
        let header = Self { name, value: Secret::from(value.trim()) };
        header.read(env)?;
        Ok(header)
    }

    fn read(&self, env: &Env) -> Result<HeaderValue, Failure> {
        let name = format!("the header {}", self.name);
        let value = pointed_to(&name, self.value.expose(), env)?;
        let mut value = HeaderValue::from_str(value.expose()).map_err(|_| {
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

impl Receiver {
    /// Parses an address. `given` may be a pointer to it.
    pub(super) fn parse(
        kind: ReceiverKind,
        given: &Secret,
        headers: Vec<Header>,
        tls: &Arc<ClientConfig>,
        env: &Env,
    ) -> Result<Self, Failure> {
        let (flag, word) = match kind {
            ReceiverKind::Alertmanager => ("--alertmanager", "alertmanager"),
            ReceiverKind::Webhook => ("--webhook", "webhook"),
        };
        let bad = |what: &str, hint: &str| Failure::new(FailureKind::Config, format!("{flag} {what}"), hint);
        let hint = "write http://HOST:PORT/PATH or https://HOST/PATH, or point to it with env://NAME";
        let text = pointed_to(flag, given.expose(), env)?;
        let uri: Uri = text.expose().parse().map_err(|_| bad("is not a valid address", hint))?;
        let (Some(scheme @ ("http" | "https")), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err(bad("is not an http or https address", hint));
        };
        if authority.as_str().contains('@') {
            let hint = "give the login as a header: --webhook-header or --alertmanager-header 'Authorization: env://NAME'";
            return Err(bad("has a login in its address", hint));
        }
        let secure = scheme == "https";
        let port = authority.port_u16().unwrap_or(if secure { 443 } else { 80 });
        let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        let path = match kind {
            ReceiverKind::Alertmanager => format!("{}{ALERTS_PATH}", uri.path().trim_end_matches('/')),
            ReceiverKind::Webhook => uri.path_and_query().map_or_else(|| "/".to_owned(), ToString::to_string),
        };
        let name = format!("{word} {scheme}://{}", printable(authority.as_str()));
        let uri = path.parse().map_err(|_| bad("is not a valid address", hint))?;
        let tls = secure.then(|| tls.clone());
        Ok(Self { name, uri, host, port, tls, headers, env: env.clone() })
    }

    /// Returns what tells it from other receivers on its host, without giving its address away.
    pub(super) fn fingerprint(&self) -> String {
        base62(&Sha256::digest(format!("{} {}", self.name, self.uri))).take(8).map(char::from).collect()
    }

    /// Sends one post.
    pub(super) async fn post(&self, key: Option<&str>, body: Arc<str>) -> Answer {
        match timeout(ANSWER_MAX, self.exchange(key, body)).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(why)) => Answer::None(why),
            Err(_) => Answer::None(format!("no answer within {} s", ANSWER_MAX.as_secs())),
        }
    }

    async fn exchange(&self, key: Option<&str>, body: Arc<str>) -> Result<Answer, String> {
        let request = self.request(key, body).map_err(|failure| failure.to_string())?;
        let found = lookup_host((self.host.as_str(), self.port)).await;
        let addresses: Vec<_> = found.map_err(|_| "its host name cannot be resolved".to_owned())?.collect();
        let stream = connect_to_any(&addresses).await;
        let stream = stream.map_err(|error| format!("it cannot be reached: {}", reason(&error)))?;
        let Some(tls) = &self.tls else { return send(stream, request).await };
        let name = ServerName::try_from(self.host.clone())
            .map_err(|_| "its host name is not valid for TLS".to_owned())?;
        let stream = TlsConnector::from(tls.clone()).connect(name, stream).await;
        send(stream.map_err(|error| format!("TLS: {}", printable(&error.to_string())))?, request).await
    }

    fn request(&self, key: Option<&str>, body: Arc<str>) -> Result<Request<String>, Failure> {
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        let mut builder = Request::builder()
            .method(Method::POST)
            .uri(self.uri.clone())
            .header(HOST, format!("{host}:{}", self.port))
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, concat!("metawatch/", env!("CARGO_PKG_VERSION")));
        if let Some(key) = key {
            builder = builder.header("Idempotency-Key", printable(key).as_ref());
        }
        for header in &self.headers {
            builder = builder.header(header.name.clone(), header.read(&self.env)?);
        }
        builder.body(body.to_string()).map_err(|_| {
            Failure::new(FailureKind::Config, "the request cannot be written", "check the headers")
        })
    }
}

/// Connects to the first address that accepts. Each gets a share of the time, so that one that drops packets,
/// like IPv6 on many hosts, leaves some for the next.
async fn connect_to_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let share = ANSWER_MAX / u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1);
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in addresses {
        match timeout(share, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => failure = error,
            Err(_) => failure = io::ErrorKind::TimedOut.into(),
        }
    }
    Err(failure)
}

/// Sends the request. Only the head of the answer is read, because its body may repeat what was sent.
async fn send<S>(stream: S, request: Request<String>) -> Result<Answer, String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let ended = |error: hyper::Error| format!("it closed the connection: {}", printable(&error.to_string()));
    let (reader, writer) = tokio::io::split(stream);
    let stream = tokio::io::join(reader.take(ANSWER_BYTES_MAX), writer);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(ended)?;
    // This is no separate task, so that a post that has timed out cannot go on in the background.
    let (sending, connection) = (pin!(sender.send_request(request)), pin!(connection));
    let answer = match select(sending, connection).await {
        Either::Left((answer, _)) => answer,
        Either::Right((_, sending)) => sending.await,
    };
    let answer = answer.map_err(ended)?;
    let retry_after = answer.headers().get(RETRY_AFTER);
    let retry_after = retry_after.and_then(|value| value.to_str().ok()?.trim().parse().ok());
    Ok(Answer::Status { code: answer.status().as_u16(), retry_after })
}

/// Returns the TLS configuration. It trusts the authorities in this file, or else those of the system.
pub(super) fn trust(ca: Option<&Path>) -> Result<Arc<ClientConfig>, Failure> {
    let mut roots = RootCertStore::empty();
    match ca {
        Some(path) => {
            let failed = |why: String| {
                let message = format!("--receiver-tlsca: {} {why}", path.display());
                Failure::new(FailureKind::Config, message, "give a PEM file with the CA certificate")
            };
            let pem =
                std::fs::read(path).map_err(|error| failed(format!("cannot be read: {}", reason(&error))))?;
            for certificate in CertificateDer::pem_slice_iter(&pem) {
                let certificate = certificate.map_err(|_| failed("contains no certificate".to_owned()))?;
                roots
                    .add(certificate)
                    .map_err(|_| failed("contains a certificate that cannot be used as a CA".to_owned()))?;
            }
            if roots.is_empty() {
                return Err(failed("contains no certificate".to_owned()));
            }
        }
        None => {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
    }
    Ok(Arc::new(ClientConfig::builder().with_root_certificates(roots).with_no_client_auth()))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the result of a post to a receiver that sends `first`, and then `rest` for as long as anyone
    /// reads it.
    async fn answer_to(first: &'static str, rest: &'static str) -> Answer {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = format!("http://{}/secret", listener.local_addr().expect("its address"));
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut written = stream.write_all(first.as_bytes()).await;
            while written.is_ok() && !rest.is_empty() {
                written = stream.write_all(rest.repeat(1_000).as_bytes()).await;
            }
            // Wait until the other end has closed.
            let mut rest = Vec::new();
            stream.read_to_end(&mut rest).await.ok();
        });
        let (tls, env) = (trust(None).expect("authorities"), Env::default());
        let receiver =
            Receiver::parse(ReceiverKind::Webhook, &Secret::from(address.as_str()), Vec::new(), &tls, &env);
        receiver.expect("a receiver").post(None, "{}".into()).await
    }

    #[tokio::test]
    async fn a_receiver_that_never_ends_its_answer_costs_neither_time_nor_memory() {
        let taken = Answer::Status { code: 200, retry_after: None };
        assert_eq!(answer_to("HTTP/1.1 200 OK\r\n\r\n", "body").await, taken, "only the head matters");
        assert_eq!(answer_to("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\n", "").await, taken);
        for rest in ["HTTP/1.1 100 Continue\r\n\r\n", "X-Header: 1\r\n", "\0"] {
            let answer = answer_to("HTTP/1.1 102 Processing\r\n", rest).await;
            let Answer::None(why) = answer else { panic!("{rest:?}: {answer:?}") };
            assert!(why.starts_with("it closed the connection"), "{rest:?}: {why}");
        }
    }
}
