//! Whom a client trusts, and the handshake.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;

use crate::{Connection, DialError};

/// Whose certificates are accepted.
#[derive(Debug, Clone, Copy)]
pub enum Trust<'a> {
    /// Those that a `caBundle` in PEM vouches for; if it is empty, those that the machine trusts.
    Bundle(&'a [u8]),
    /// Anybody's.
    Anyone,
}

/// A client's settings for TLS.
#[derive(Debug, Clone)]
pub struct Tls(Arc<ClientConfig>);

impl Tls {
    /// `identity` is the client's certificate and its key, both in PEM.
    ///
    /// # Errors
    /// When a certificate or the key cannot be read.
    pub fn new(trust: Trust<'_>, identity: Option<(&str, &str)>) -> Result<Self, DialError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier: Arc<dyn ServerCertVerifier> = match trust {
            Trust::Anyone => Arc::new(Verifier { provider: provider.clone(), listed: Vec::new(), chain: None }),
            Trust::Bundle([]) => Arc::new(
                rustls_platform_verifier::Verifier::new(provider.clone())
                    .map_err(|error| unusable("there is no caBundle, and the machine's roots", &error))?,
            ),
            Trust::Bundle(pem) => Arc::new(Verifier::of(pem, provider.clone())?),
        };
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| DialError::Tls(error.to_string()))?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let Some((certificate, key)) = identity else { return Ok(Tls(Arc::new(builder.with_no_client_auth()))) };
        let own = "the client's certificate";
        let certificate =
            CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|error| unusable(own, &error))?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|error| unusable(own, &error))?;
        let config = builder.with_client_auth_cert(vec![certificate], key).map_err(|error| unusable(own, &error))?;
        Ok(Tls(Arc::new(config)))
    }

    /// Runs the handshake with the server of this name or address.
    ///
    /// # Errors
    /// When it fails, or the server is not trusted.
    pub async fn secure(&self, host: &str, connection: Connection) -> Result<Connection, DialError> {
        let name = ServerName::try_from(host.to_owned()).map_err(|error| DialError::Tls(error.to_string()))?;
        let secured = Box::pin(TlsConnector::from(self.0.clone()).connect(name, connection)).await;
        Ok(Box::new(secured.map_err(|error| DialError::Tls(error.to_string()))?))
    }
}

fn unusable(what: &str, error: &dyn std::fmt::Display) -> DialError {
    DialError::Certificates(format!("{what} cannot be read: {error}"))
}

/// Go's TLS also accepts a server's certificate that is itself in the bundle, and operators that sign their own rely on it.
#[derive(Debug)]
struct Verifier {
    provider: Arc<CryptoProvider>,
    listed: Vec<CertificateDer<'static>>,
    /// `None`: nothing is checked.
    chain: Option<Arc<WebPkiServerVerifier>>,
}

impl Verifier {
    fn of(pem: &[u8], provider: Arc<CryptoProvider>) -> Result<Self, DialError> {
        let listed: Result<Vec<CertificateDer<'static>>, _> = CertificateDer::pem_slice_iter(pem).collect();
        let listed = listed.map_err(|error| unusable("caBundle", &error))?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.iter().cloned());
        let chain = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build();
        Ok(Verifier { provider, listed, chain: Some(chain.map_err(|error| unusable("caBundle", &error))?) })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(chain) = &self.chain else { return Ok(ServerCertVerified::assertion()) };
        match chain.verify_server_cert(shown, intermediates, name, ocsp, now) {
            // The times of validity are checked before all else, so any other objection is about who signed it.
            Err(error) if !is_about_time(&error) && self.listed.iter().any(|listed| listed[..] == shown[..]) => {
                verify_server_name(&ParsedCertificate::try_from(shown)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let Some(chain) = &self.chain else { return Ok(HandshakeSignatureValid::assertion()) };
        chain.verify_tls12_signature(message, shown, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let Some(chain) = &self.chain else { return Ok(HandshakeSignatureValid::assertion()) };
        chain.verify_tls13_signature(message, shown, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

fn is_about_time(error: &rustls::Error) -> bool {
    use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    matches!(
        error,
        rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. })
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rcgen::{BasicConstraints, Certificate, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    fn self_signed(until_year: i32) -> Certificate {
        let mut params = CertificateParams::new(vec!["hook.shop.svc".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(until_year, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap()
    }

    fn is_trusted(bundle: &Certificate, shown: &Certificate, name: &'static str) -> bool {
        let verifier = Verifier::of(bundle.pem().as_bytes(), Arc::new(rustls::crypto::ring::default_provider()));
        let name = ServerName::try_from(name).unwrap();
        verifier.unwrap().verify_server_cert(shown.der(), &[], &name, &[], UnixTime::now()).is_ok()
    }

    #[test]
    fn a_certificate_in_the_bundle_is_trusted_for_its_name_while_it_is_valid() {
        let (listed, other, expired) = (self_signed(2999), self_signed(2999), self_signed(2001));
        assert!(is_trusted(&listed, &listed, "hook.shop.svc"));
        assert!(!is_trusted(&listed, &listed, "other.shop.svc"));
        assert!(!is_trusted(&listed, &other, "hook.shop.svc"));
        assert!(!is_trusted(&expired, &expired, "hook.shop.svc"));
    }

    #[test]
    fn a_bundle_without_certificates_is_refused() {
        assert!(matches!(Tls::new(Trust::Bundle(b"x"), None), Err(DialError::Certificates(_))));
    }
}
