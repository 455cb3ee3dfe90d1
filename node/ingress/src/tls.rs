//! Picks the certificate for the name that a client asks for.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustls::sign::CertifiedKey;

use crate::certificate::wildcard;

/// The certificates of all hosts.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    /// By host or wildcard. That of the empty host is for all others.
    pub(crate) by_host: BTreeMap<String, Arc<CertifiedKey>>,
    /// For hosts that have none yet.
    pub(crate) self_signed: Option<Arc<CertifiedKey>>,
}

impl Certificates {
    /// Whether a host has a certificate from a Secret.
    pub(crate) fn has(&self, host: &str) -> bool {
        !host.is_empty() && self.own(host).is_some()
    }

    pub(crate) fn find(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        self.own(host).or_else(|| self.by_host.get("")).or(self.self_signed.as_ref()).cloned()
    }

    fn own(&self, host: &str) -> Option<&Arc<CertifiedKey>> {
        if self.by_host.is_empty() {
            return None;
        }
        self.by_host.get(host).or_else(|| self.by_host.get(&wildcard(host)?))
    }
}
