//! Encrypted connections: which certificates they trust, and how they fail.

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair as TlsKey};

use super::{fails, flags_of, flags_with, secret, works};
use crate::base::failure::FailureKind;
use crate::shell::nats::config::ConnectFlags;
use crate::shell::tests::cluster::process::free_port;
use crate::shell::tests::server::{Certificates, Server};

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn tls_connects_or_explains_handshake_failure() {
    let mut server = Server::new();
    let certificates = Certificates::new(&server);
    let ca = |ca: &str| ConnectFlags { tlsca: Some(ca.into()), ..flags_of(&server) };
    let (trusted, untrusted, blind) = (ca(&certificates.ca), ca(&certificates.other_ca), flags_of(&server));
    let tls = FailureKind::Tls;

    server.start(&format!("tls {{ {} }}", certificates.server)).await;
    works("the authority", &server, trusted.clone()).await;
    let scheme = ConnectFlags { tlsca: trusted.tlsca.clone(), ..flags_with(&server, "tls", "") };
    works("the scheme", &server, scheme).await;
    fails("no authority", blind.clone(), tls, "signed by an unknown authority", "--tlsca").await;
    fails("another authority", untrusted, tls, "signed by an unknown authority", "--tlsca").await;
    server.stop();

    server.start(&format!("tls {{ {} }}", certificates.elsewhere)).await;
    fails("another name", trusted.clone(), tls, "not valid for \"127.0.0.1\"", "--server").await;
    server.stop();

    server.start("").await;
    fails("a plain server", trusted.clone(), tls, "TLS", "not use TLS").await;
    let first = ConnectFlags { tlsfirst: true, ..trusted.clone() };
    fails("a plain server, TLS first", first.clone(), tls, "TLS", "not use TLS").await;
    server.stop();

    server.start(&format!("tls {{ {}, handshake_first: true }}", certificates.server)).await;
    works("TLS first", &server, first).await;
    fails("a server that wants TLS first", trusted, FailureKind::Unreachable, "127.0.0.1", "--tlsfirst")
        .await;
}

/// A self-signed certificate is trusted when passed as `--tlsca`. Without the flag, the error explains what
/// is wrong.
#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn self_signed_certificate_is_trusted_only_with_tlsca() {
    let mut server = Server::new();
    let block = |name: &str, is_ca: IsCa| {
        let key = TlsKey::generate().expect("a key");
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("parameters");
        params.is_ca = is_ca;
        let certificate = params.self_signed(&key).expect("a certificate");
        let cert = server.write(&format!("{name}.pem"), &certificate.pem());
        let key = server.write(&format!("{name}.key"), &key.serialize_pem());
        (format!("tls {{ cert_file: {cert:?}, key_file: {key:?} }}"), cert)
    };
    let unspecified = block("unsaid", IsCa::NoCa);
    let no = block("no", IsCa::ExplicitNoCa);
    let yes = block("yes", IsCa::Ca(BasicConstraints::Unconstrained));
    for (what, (tls, cert)) in [("nothing of an authority", unspecified), ("CA:FALSE", no)] {
        server.start(&tls).await;
        works(what, &server, ConnectFlags { tlsca: Some(cert), ..flags_of(&server) }).await;
        fails(what, flags_of(&server), FailureKind::Tls, "signed by an unknown authority", "--tlsca").await;
        server.stop();
    }
    let (tls, cert) = yes;
    server.start(&tls).await;
    let own = ConnectFlags { tlsca: Some(cert), ..flags_of(&server) };
    works("CA:TRUE", &server, own).await;
    fails("CA:TRUE", flags_of(&server), FailureKind::Tls, "uses a CA certificate", "CA:FALSE").await;
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn mutual_tls_requires_trusted_client_certificate() {
    let mut server = Server::new();
    let certificates = Certificates::new(&server);
    let with = |pair: &(String, String)| ConnectFlags {
        tlsca: Some(certificates.ca.clone()),
        tlscert: Some(pair.0.clone()),
        tlskey: Some(pair.1.clone()),
        ..flags_of(&server)
    };
    let (mine, foreign) = (with(&certificates.client), with(&certificates.foreign));
    let none = ConnectFlags { tlscert: None, tlskey: None, ..mine.clone() };
    server
        .start(&format!("tls {{ {}, ca_file: {:?}, verify: true }}", certificates.server, certificates.ca))
        .await;
    works("a client certificate", &server, mine).await;
    fails("no certificate", none, FailureKind::Tls, "TLS", "--tlscert").await;
    fails("a foreign certificate", foreign, FailureKind::Tls, "TLS", "--tlscert").await;
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn tls_address_requires_tls_for_all_addresses() {
    let plain = Server::with("trace: true").await;
    let flags = |first: &str, second: &str| ConnectFlags {
        server: secret(&format!(
            "{first}127.0.0.1:{},{second}127.0.0.1:{}",
            free_port().unwrap(),
            plain.port
        )),
        ..flags_of(&plain)
    };
    for scheme in ["", "nats://"] {
        fails(scheme, flags("tls://", scheme), FailureKind::Tls, "does not offer TLS", "every address").await;
    }
    assert!(!plain.log().contains("CONNECT"), "{}", plain.log());
    works("no tls:// address", &plain, flags("nats://", "nats://")).await;
}

#[tokio::test]
#[ignore = "slow: tests/run runs it"]
async fn tlsfirst_hint_names_handshake_first() {
    let mut server = Server::new();
    let certificates = Certificates::new(&server);
    server.start(&format!("tls {{ {} }}", certificates.server)).await;
    let flags = ConnectFlags { tlsfirst: true, tlsca: Some(certificates.ca), ..flags_of(&server) };
    fails("INFO before TLS", flags, FailureKind::Tls, "not TLS", "handshake_first").await;
}
