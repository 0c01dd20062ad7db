//! Verifies server certificates, and supplies our client certificate.

use std::sync::{Arc, Mutex, PoisonError};

use async_nats::ServerAddr;
use async_nats::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use async_nats::rustls::client::{
    ResolvesClientCert, Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use async_nats::rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use async_nats::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use async_nats::rustls::server::ParsedCertificate;
use async_nats::rustls::sign::CertifiedKey;
use async_nats::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use super::tls::{TlsFiles, crypto_provider, public_authorities, tls_config_builder};

/// The certificate verifier and client certificate resolver for one connection.
#[derive(Debug)]
pub(super) struct TlsPolicy {
    files: Mutex<Arc<TlsFiles>>,
    /// The hosts of the configured servers.
    given: Vec<ServerName<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl TlsPolicy {
    pub(super) fn new(files: TlsFiles, given: &[ServerAddr]) -> Self {
        Self {
            files: Mutex::new(Arc::new(files)),
            given: given.iter().filter_map(|server| server.host().to_owned().try_into().ok()).collect(),
            algorithms: crypto_provider().signature_verification_algorithms,
        }
    }

    /// Uses these files from the next handshake on.
    pub(super) fn renew(&self, files: TlsFiles) {
        *self.files.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(files);
    }

    fn files(&self) -> Arc<TlsFiles> {
        Arc::clone(&self.files.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn client_config(self: &Arc<Self>) -> ClientConfig {
        let builder = tls_config_builder().dangerous().with_custom_certificate_verifier(self.clone());
        let mut config = builder.with_client_cert_resolver(self.clone());
        // A resumed TLS session would ignore renewed certificates.
        config.resumption = Resumption::disabled();
        config
    }

    /// Returns the alternative names to accept in the certificate of `host`. Servers advertise bare IP
    /// addresses, which few certificates contain, so the configured host names are accepted for an advertised
    /// IP address (nats.go, `tlsName`).
    fn aliases(&self, host: &ServerName<'_>) -> impl Iterator<Item = &ServerName<'static>> {
        let discovered = matches!(host, ServerName::IpAddress(_)) && !self.given.contains(&host.to_owned());
        self.given.iter().filter(move |name| discovered && matches!(name, ServerName::DnsName(_)))
    }
}

/// Whether the error means that a server presented a CA certificate as its own. rustls checks the validity
/// period first, so tolerating this error doesn't admit an expired certificate.
pub(super) fn is_authority(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Other(other))
        if other.to_string() == "CaUsedAsEndEntity")
}

impl ServerCertVerifier for TlsPolicy {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let authorities = self.files().authorities.clone();
        let authorities = authorities.unwrap_or_else(public_authorities);
        // Accept a CA certificate as the server's own if we trust that exact certificate, because
        // `openssl req -x509` marks every self-signed certificate as a CA.
        let is_trusted_itself = authorities.iter().any(|trusted| trusted[..] == presented[..]);
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities);
        let parsed = ParsedCertificate::try_from(presented)?;
        let algorithms = self.algorithms.all;
        match verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, algorithms) {
            Err(error) if is_trusted_itself && is_authority(&error) => {}
            signed => signed?,
        }
        if !self.aliases(host).any(|name| verify_server_name(&parsed, name).is_ok()) {
            verify_server_name(&parsed, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ResolvesClientCert for TlsPolicy {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.files().client.clone()
    }

    fn has_certs(&self) -> bool {
        self.files().client.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    fn certificate(is_ca: &IsCa, last_year: i32) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["nats.example".to_owned()]).unwrap();
        params.is_ca.clone_from(is_ca);
        params.not_after = date_time_ymd(last_year, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn discovered_ip_is_verified_against_configured_name() {
        let in_2020 = UnixTime::since_unix_epoch(Duration::from_secs(1_600_000_000));
        for is_ca in [IsCa::NoCa, IsCa::Ca(BasicConstraints::Unconstrained)] {
            let [good, foreign, expired] = [2030, 2030, 2010].map(|year| certificate(&is_ca, year));
            for (given, host, presented, trusted) in [
                ("nats.example", "nats.example", &good, true),
                ("nats.example", "192.0.2.1", &good, true),
                ("other.example,nats.example", "2001:db8::1", &good, true),
                ("nats.example", "other.example", &good, false),
                ("other.example", "192.0.2.1", &good, false),
                ("nats.example,192.0.2.1", "192.0.2.1", &good, false),
                ("nats.example", "192.0.2.1", &foreign, false),
                ("nats.example", "192.0.2.1", &expired, false),
            ] {
                let files = TlsFiles { authorities: Some(vec![good.clone(), expired.clone()]), client: None };
                let servers: Vec<ServerAddr> = given.split(',').map(|host| host.parse().unwrap()).collect();
                let name = host.try_into().unwrap();
                let outcome =
                    TlsPolicy::new(files, &servers).verify_server_cert(presented, &[], &name, &[], in_2020);
                assert_eq!(outcome.is_ok(), trusted, "{given} at {host}, {is_ca:?}: {outcome:?}");
            }
        }
    }
}
