//! What requests are answered by, shared among the proxy's threads.

use std::sync::{Arc, PoisonError, RwLock};

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use skein_model::network::ingress::{Table, ToHttps};

use crate::acme::Challenges;
use crate::login::Logins;
use crate::tls::Certificates;

/// All that a request is answered by.
#[derive(Debug, Default)]
pub(crate) struct Config {
    pub(crate) table: Table,
    pub(crate) certificates: Certificates,
    pub(crate) challenges: Challenges,
    pub(crate) logins: Logins,
    /// Whether this node has the HTTPS port, and so can redirect to it.
    pub(crate) has_https: bool,
    /// Whether clients with global addresses get only public routes.
    pub(crate) is_guarded: bool,
}

impl Config {
    /// Whether a request over HTTP is redirected to HTTPS.
    pub(crate) fn redirects(&self, rule: ToHttps, host: &str) -> bool {
        match rule {
            ToHttps::Never => false,
            ToHttps::WithSecret => self.has_https && self.certificates.has(host),
            ToHttps::WithCertificate => {
                self.has_https && (self.certificates.has(host) || self.certificates.has_made(host))
            }
            ToHttps::Always => true,
        }
    }
}

/// The one in force. It is replaced as a whole.
#[derive(Debug, Default)]
pub(crate) struct CurrentConfig(RwLock<Arc<Config>>);

impl CurrentConfig {
    pub(crate) fn get(&self) -> Arc<Config> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, config: Config) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(config);
    }
}

impl ResolvesServerCert for CurrentConfig {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.get().certificates.find(hello.server_name().unwrap_or_default())
    }
}
