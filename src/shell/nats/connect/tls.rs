//! The parts of a TLS configuration: the cryptography, and the files. An error names the file.

use std::path::Path;
use std::sync::Arc;

use async_nats::rustls::crypto::ring::sign::any_supported_type;
use async_nats::rustls::crypto::{CryptoProvider, ring};
use async_nats::rustls::pki_types::pem::PemObject;
use async_nats::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use async_nats::rustls::sign::CertifiedKey;
use async_nats::rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};

use crate::base::failure::{Failure, FailureKind, reason};
use crate::shell::nats::config::{Tls, shown_path};
use crate::shell::text_file;

type Content = std::io::Result<Vec<u8>>;

/// The content of the TLS files.
#[derive(Debug, Default)]
pub(super) struct TlsFiles {
    /// The trusted CA certificates, or `None` to use the system's.
    pub(super) authorities: Option<Vec<CertificateDer<'static>>>,
    pub(super) client: Option<Arc<CertifiedKey>>,
}

/// Returns the cryptography for all TLS connections. rustls deprecates ring because it has no post-quantum
/// key exchange.
#[allow(deprecated, reason = "the NATS client is built with ring too")]
pub(super) fn crypto_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Starts a TLS configuration for a connection to a server or a receiver.
pub(crate) fn tls_config_builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()));
    builder.with_safe_default_protocol_versions().expect("ring supports TLS 1.2 and 1.3")
}

/// Reads the files, which must hold the right kind of PEM and match each other.
pub(super) async fn load(tls: &Tls) -> Result<TlsFiles, Failure> {
    let mut files = TlsFiles::default();
    if let Some(ca) = &tls.ca {
        files.authorities = Some(authorities("the CA file", ca, read(ca).await)?);
    }
    if let Some((cert, key)) = &tls.client {
        let chain = certificates("the client certificate", cert, read(cert).await)?;
        let private = any_supported_type(&private_key(key).await?).map_err(|_| {
            let hint = "use RSA with 2,048 to 4,096 bits, ECDSA with P-256 or P-384, or Ed25519";
            wrong("the client key", key, "has an unsupported type", hint)
        })?;
        // Check ourselves that the private key matches the certificate. rustls's check rejects X.509 v1
        // certificates, which `openssl x509 -req` creates and servers accept.
        let is_foreign = chain
            .first()
            .zip(private.public_key())
            .is_some_and(|(own, public)| memchr::memmem::find(own, &public).is_none());
        if is_foreign {
            let what = format!("does not match the private key {}", key.display());
            let hint = "pass this certificate's private key with --tlskey";
            return Err(wrong("the client certificate", cert, &what, hint));
        }
        files.client = Some(Arc::new(CertifiedKey::new(chain, private)));
    }
    Ok(files)
}

async fn read(path: &Path) -> Content {
    text_file::in_background(text_file::read, path).await
}

/// Returns the CA certificates of the system. Where it has none, as in a bare image, Mozilla's are used.
pub(crate) fn public_authorities() -> Vec<CertificateDer<'static>> {
    or_bundled(rustls_native_certs::load_native_certs().certs)
}

fn or_bundled(system: Vec<CertificateDer<'static>>) -> Vec<CertificateDer<'static>> {
    if system.is_empty() { webpki_root_certs::TLS_SERVER_ROOT_CERTS.to_vec() } else { system }
}

/// Returns the certificates in the `content` of a file, each of which must be usable as a CA.
pub(crate) fn authorities(
    what: &str,
    path: &Path,
    content: Content,
) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let all = certificates(what, path, content)?;
    if RootCertStore::empty().add_parsable_certificates(all.clone()).1 > 0 {
        let problem = "contains a certificate that cannot be used as a CA";
        let hint = "pass the CA certificate that signed the server's certificate";
        return Err(wrong(what, path, problem, hint));
    }
    Ok(all)
}

fn certificates(what: &str, path: &Path, content: Content) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let pem = pem(what, path, content)?;
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let fitting = parsed.ok().filter(|certificates| !certificates.is_empty());
    fitting.ok_or_else(|| {
        let hint = "use a PEM file, saved as UTF-8, with a -----BEGIN CERTIFICATE----- block";
        wrong(what, path, "contains no certificate", hint)
    })
}

async fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, Failure> {
    let what = "the client key";
    let pem = pem(what, path, read(path).await)?;
    PrivateKeyDer::from_pem_slice(&pem).map_err(|_| {
        let hint =
            "use a PEM file, saved as UTF-8, with a -----BEGIN PRIVATE KEY----- block, without a passphrase";
        wrong(what, path, "contains no private key", hint)
    })
}

fn pem(what: &str, path: &Path, content: Content) -> Result<Vec<u8>, Failure> {
    content.map_err(|error| {
        let problem = format!("cannot be read: {}", reason(&error));
        wrong(what, path, &problem, "check the path, and that this user can read the file")
    })
}

fn wrong(what: &str, path: &Path, problem: &str, hint: &str) -> Failure {
    Failure::new(FailureKind::Config, format!("{what} {} {problem}", shown_path(path)), hint)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn file(directory: &Path, name: &str, text: &str) -> PathBuf {
        let path = directory.join(name);
        std::fs::write(&path, text).expect("a file");
        path
    }

    #[test]
    fn uses_bundled_cas_if_system_has_none() {
        let mut roots = RootCertStore::empty();
        assert_eq!(roots.add_parsable_certificates(or_bundled(Vec::new())).1, 0);
        for name in ["ISRG Root X1", "DigiCert Global Root G2"] {
            assert!(
                roots.roots.iter().any(|root| memchr::memmem::find(&root.subject, name.as_bytes()).is_some())
            );
        }
        let own = vec![CertificateDer::from(vec![1])];
        assert_eq!(or_bundled(own.clone()), own);
    }

    #[tokio::test]
    async fn error_for_invalid_pem_includes_file_name() {
        let home = tempfile::tempdir().expect("a directory");
        let one = rcgen::generate_simple_self_signed(["a".to_owned()]).expect("a certificate");
        let two = rcgen::generate_simple_self_signed(["b".to_owned()]).expect("a certificate");
        let cert =
            file(home.path(), "cert.pem", &format!("\u{feff}{}", one.cert.pem().replace('\n', "\r\n")));
        let key = file(home.path(), "key.pem", &one.signing_key.serialize_pem());
        let other = file(home.path(), "other.pem", &two.signing_key.serialize_pem());
        let text = file(home.path(), "text.pem", "not PEM");
        let gone = home.path().join("gone.pem");
        let ca = |path: &PathBuf| Tls { ca: Some(path.clone()), ..Tls::default() };
        let pair = |cert: &PathBuf, key: &PathBuf| Tls {
            client: Some((cert.clone(), key.clone())),
            ..Tls::default()
        };
        for (tls, wanted) in [
            (ca(&cert), None),
            (pair(&cert, &key), None),
            (ca(&gone), Some("gone.pem cannot be read")),
            (ca(&text), Some("text.pem contains no certificate")),
            (ca(&key), Some("key.pem contains no certificate")),
            (pair(&text, &key), Some("text.pem contains no certificate")),
            (pair(&cert, &text), Some("text.pem contains no private key")),
            (pair(&cert, &other), Some("cert.pem does not match the private key")),
        ] {
            let outcome = load(&tls).await;
            assert_eq!(outcome.is_ok(), wanted.is_none(), "{tls:?}: {outcome:?}");
            if let (Err(failure), Some(wanted)) = (outcome, wanted) {
                assert_eq!(failure.kind(), FailureKind::Config);
                assert!(failure.to_string().contains(wanted), "{failure}");
                assert!(!failure.hint().is_empty());
            }
        }
    }
}
