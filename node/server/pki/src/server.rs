//! The API server's TLS identity and client verification: its certificate with the cross-signed CA chain, and the epoch
//! that issued a client's credential. Updated at runtime on rotation. `epochs` decides which epochs are valid.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose, SanType, date_time_ymd};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use skein_crdt_state::keyring::EpochId;
use tokio::sync::watch;

use super::epochs::{Epochs, KeyRotation};
use super::token::{Claims, TokenError, TokenKey};
use super::verifier::AcceptsEarly;
use super::{ClusterSecrets, FIRST_YEAR, LAST_YEAR, PkiError, certificate, name};

/// The most names and addresses in one server certificate; further ones are not added.
pub const MAX_SUBJECT_NAMES: usize = 64;
/// The API's in-cluster DNS names, in every form that a search list completes.
const API_NAMES: [&str; 4] =
    ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local"];
/// A server certificate is valid to the end of the year after next; it is made again at each start and each renewal.
const SERVER_YEARS: i32 = 3;

/// This node's server certificate and client verifiers. The certificate is reissued when a client connects to an
/// address that it lacks.
///
/// A laptop changes its address while the daemon runs; a certificate made at start would then be refused.
pub struct ServerIdentity {
    known: RwLock<Arc<TrustState>>,
    shown: Mutex<ServerCertificate>,
    /// Publishes the generation whenever credential validity may have changed.
    changed: watch::Sender<u64>,
}

/// The state derived from the known sets and rotations.
struct TrustState {
    epochs: Epochs,
    /// The current one first.
    by_age: Vec<Arc<EpochKeys>>,
    /// The cross-signed CA certificates behind the server's, newest first.
    chain: Vec<CertificateDer<'static>>,
    /// Accepts any of the CAs; the issuing epoch's validity is checked per request.
    verifier: Arc<dyn ClientCertVerifier>,
    /// Rises with each change.
    generation: u64,
}

/// A set and the state derived from it.
struct EpochKeys {
    id: EpochId,
    secrets: Arc<ClusterSecrets>,
    tokens: Arc<TokenKey>,
    verifier: Arc<dyn ClientCertVerifier>,
}

struct ServerCertificate {
    names: BTreeSet<String>,
    addresses: BTreeSet<IpAddr>,
    key: Arc<CertifiedKey>,
}

impl ServerIdentity {
    /// A certificate for `names` and `addresses`, for localhost, the page's name on the LAN, and the API's in-cluster names.
    ///
    /// # Errors
    /// When the secrets cannot sign one.
    pub fn new(
        epochs: Epochs,
        names: impl IntoIterator<Item = String>,
        addresses: impl IntoIterator<Item = IpAddr>,
    ) -> Result<Self, PkiError> {
        let local = [IpAddr::from([127, 0, 0, 1]), IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1])];
        let common = ["localhost", "skein.local"].into_iter().chain(API_NAMES).map(str::to_owned);
        let names = common.chain(names).take(MAX_SUBJECT_NAMES).collect();
        let addresses = local.into_iter().chain(addresses.into_iter().map(|a| a.to_canonical()));
        let addresses = addresses.filter(|a| !a.is_unspecified()).take(MAX_SUBJECT_NAMES).collect();
        let known = TrustState::of(epochs, 0)?;
        let key = certify(&known, &names, &addresses)?;
        let shown = Mutex::new(ServerCertificate { names, addresses, key });
        Ok(ServerIdentity { known: RwLock::new(Arc::new(known)), shown, changed: watch::Sender::new(0) })
    }

    /// Makes sure that the certificate names an address at which a client arrived.
    ///
    /// # Errors
    /// When it could not be signed; the old one stays in use.
    pub fn cover(&self, address: IpAddr) -> Result<(), PkiError> {
        self.add(address, MAX_SUBJECT_NAMES)
    }

    /// Makes sure that the certificate names the address at which pods reach the API, however many others it names.
    ///
    /// # Errors
    /// As [`ServerIdentity::cover`].
    pub fn serve_at(&self, address: IpAddr) -> Result<(), PkiError> {
        self.add(address, usize::MAX)
    }

    /// Adds an address, unless there are so many already.
    fn add(&self, address: IpAddr, limit: usize) -> Result<(), PkiError> {
        let address = address.to_canonical();
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        if shown.addresses.contains(&address) || shown.addresses.len() >= limit {
            return Ok(());
        }
        let addresses = shown.addresses.iter().copied().chain([address]).collect();
        shown.key = certify(&self.known(), &shown.names, &addresses)?;
        shown.addresses = addresses;
        Ok(())
    }

    /// Reissues the certificate with a later expiry.
    ///
    /// # Errors
    /// When it could not be signed; the old one stays in use.
    pub fn renew(&self) -> Result<(), PkiError> {
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        shown.key = certify(&self.known(), &shown.names, &shown.addresses)?;
        Ok(())
    }

    /// Updates the known sets and rotations, and switches to a certificate from the current CA.
    ///
    /// # Errors
    /// When a set cannot be used; then all stays as it was.
    pub fn change(&self, change: impl FnOnce(&mut Epochs)) -> Result<(), PkiError> {
        // Held throughout, so that of two changes none is lost.
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        let before = self.known();
        let mut epochs = before.epochs.clone();
        change(&mut epochs);
        let known = TrustState::of(epochs, before.generation + 1)?;
        shown.key = certify(&known, &shown.names, &shown.addresses)?;
        let generation = known.generation;
        *self.known.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(known);
        self.changed.send_replace(generation);
        Ok(())
    }

    /// A dry run of a change, for callers that persist it first.
    ///
    /// # Errors
    /// As [`ServerIdentity::change`], which would end with it.
    pub fn try_change(&self, change: impl FnOnce(&mut Epochs)) -> Result<(), PkiError> {
        let before = self.known();
        let mut epochs = before.epochs.clone();
        change(&mut epochs);
        let (names, addresses) = {
            let shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
            (shown.names.clone(), shown.addresses.clone())
        };
        certify(&TrustState::of(epochs, before.generation + 1)?, &names, &addresses).map(drop)
    }

    /// Subscribes to changes of sets and rotations.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Replaces the known rotations, earliest first.
    ///
    /// # Errors
    /// As [`ServerIdentity::change`].
    pub fn set_rotations(&self, turns: Vec<KeyRotation>) -> Result<(), PkiError> {
        self.change(|epochs| epochs.set_rotations(turns))
    }

    /// A copy of what is known.
    #[must_use]
    pub fn epochs(&self) -> Epochs {
        self.known().epochs.clone()
    }

    /// Increases whenever sets or rotations change, invalidating derived state.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.known().generation
    }

    /// Signs the tokens of users and accounts that are made now.
    #[must_use]
    pub fn tokens(&self) -> Arc<TokenKey> {
        let known = self.known();
        known.current().tokens.clone()
    }

    /// The current set, for new credentials.
    #[must_use]
    pub fn secrets(&self) -> Arc<ClusterSecrets> {
        let known = self.known();
        known.current().secrets.clone()
    }

    /// The CA bundle at a time, PEM, the current authority's first.
    #[must_use]
    pub fn authorities(&self, now_ms: u64) -> String {
        self.known().epochs.authorities(now_ms)
    }

    /// The epoch of an administrator's token, if that epoch is valid. Timing may reveal which epoch matched.
    #[must_use]
    pub fn admin_of(&self, token: &[u8], now_ms: u64) -> Option<EpochId> {
        let known = self.known();
        let is_admin = |held: &&Arc<EpochKeys>| held.secrets.is_admin(token) && known.epochs.counts(&held.id, now_ms);
        known.by_age.iter().find(is_admin).map(|held| held.id)
    }

    /// Verifies a token against the valid epochs. Returns its claims and epoch.
    ///
    /// # Errors
    /// When the token is invalid, or it or its epoch has expired.
    pub fn verify_token(&self, token: &str, now_ms: u64) -> Result<(Claims, EpochId), TokenError> {
        let known = self.known();
        for held in &known.by_age {
            match held.tokens.verify(token, now_ms / 1000) {
                Err(TokenError::Foreign) => {}
                Ok(_) if !known.epochs.counts(&held.id, now_ms) => return Err(TokenError::Lapsed),
                other => return other.map(|claims| (claims, held.id)),
            }
        }
        Err(TokenError::Foreign)
    }

    /// Which set's authority signed a client's certificate.
    #[must_use]
    pub fn signer_of(&self, certificate: &CertificateDer<'_>) -> Option<EpochId> {
        let by = |held: &&Arc<EpochKeys>| held.verifier.verify_client_cert(certificate, &[], UnixTime::now()).is_ok();
        self.known().by_age.iter().find(by).map(|held| held.id)
    }

    /// Whether an epoch's credentials are valid at that time.
    #[must_use]
    pub fn counts(&self, epoch: &EpochId, now_ms: u64) -> bool {
        self.known().epochs.counts(epoch, now_ms)
    }

    /// When an epoch's credentials expire, as far as is known. `None`: they are no longer valid, or never were.
    #[must_use]
    pub fn lapse_ms(&self, epoch: &EpochId) -> Option<u64> {
        self.known().epochs.lapse_ms(epoch)
    }

    /// The TLS configuration for new connections. Open ones are unaffected.
    ///
    /// # Errors
    /// When the TLS library refuses.
    pub fn tls(self: &Arc<Self>) -> Result<rustls::ServerConfig, rustls::Error> {
        let builder = rustls::ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        // A certificate from the cluster's CA authenticates a client; without one it needs a token.
        let verifier = self.known().verifier.clone();
        let mut config = builder.with_client_cert_verifier(verifier).with_cert_resolver(self.clone());
        // HTTP/1.1 is what upgrades (exec, port-forward) need; all else may share one connection.
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(config)
    }

    fn known(&self) -> Arc<TrustState> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl std::fmt::Debug for ServerIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ServerIdentity(..)")
    }
}

impl ResolvesServerCert for ServerIdentity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.shown.lock().unwrap_or_else(PoisonError::into_inner).key.clone())
    }
}

impl TrustState {
    fn of(epochs: Epochs, generation: u64) -> Result<Self, PkiError> {
        let mut by_age = Vec::new();
        for (id, secrets) in epochs.newest_first().into_iter().filter_map(|id| Some((id, epochs.get(&id)?.clone()))) {
            let verifier = verifier([&secrets])?;
            let tokens = Arc::new(TokenKey::of(&secrets));
            by_age.push(Arc::new(EpochKeys { id, secrets, tokens, verifier }));
        }
        let cross_signers = epochs.cross_signers();
        let cross_signed = cross_signers.windows(2).filter_map(|pair| match pair {
            [next, earlier] => Some(earlier.cross_sign(next)),
            _ => None,
        });
        let chain = cross_signed.collect::<Result<_, _>>()?;
        let verifier = verifier(by_age.iter().map(|held| &held.secrets))?;
        Ok(TrustState { epochs, by_age, chain, verifier, generation })
    }

    /// The current set.
    #[expect(clippy::indexing_slicing, reason = "the founding set is always among them")]
    fn current(&self) -> &EpochKeys {
        &self.by_age[0]
    }
}

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn verifier<'a>(
    sets: impl IntoIterator<Item = &'a Arc<ClusterSecrets>>,
) -> Result<Arc<dyn ClientCertVerifier>, PkiError> {
    let mut roots = RootCertStore::empty();
    for set in sets {
        roots.add(set.authority_der()?)?;
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).allow_unauthenticated();
    let verifier = verifier.build().map_err(|error| PkiError::Tls(rustls::Error::General(error.to_string())))?;
    Ok(Arc::new(AcceptsEarly(verifier)))
}

fn certify(
    known: &TrustState,
    names: &BTreeSet<String>,
    addresses: &BTreeSet<IpAddr>,
) -> Result<Arc<CertifiedKey>, PkiError> {
    let key = KeyPair::generate().map_err(certificate("making the server's key"))?;
    let mut params = CertificateParams::default();
    params.distinguished_name = name("skein");
    // A name that no certificate can hold (not ASCII) is left out: the addresses still work.
    params.subject_alt_names = names
        .iter()
        .filter_map(|name| name.as_str().try_into().ok().map(SanType::DnsName))
        .chain(addresses.iter().copied().map(SanType::IpAddress))
        .collect();
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    params.not_before = date_time_ymd(FIRST_YEAR, 1, 1);
    params.not_after = date_time_ymd((this_year() + SERVER_YEARS).min(LAST_YEAR), 1, 1);
    let issuer = known.current().secrets.issuer()?;
    let signed = params.signed_by(&key, &issuer).map_err(certificate("signing the server's certificate"))?;
    let private = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
    let signer = rustls::crypto::ring::sign::any_supported_type(&private)?;
    let chain = [signed.der().clone()].into_iter().chain(known.chain.iter().cloned()).collect();
    Ok(Arc::new(CertifiedKey::new(chain, signer)))
}

/// The year by the wall clock, never before the year this was written: a clock that reads 1970 is wrong.
fn this_year() -> i32 {
    const SECONDS_PER_YEAR: u64 = 31_556_952;
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let years = i32::try_from(since_epoch.as_secs() / SECONDS_PER_YEAR).unwrap_or(0);
    (1970 + years).max(2026)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::ServerName;
    use rustls::pki_types::pem::PemObject as _;

    use crate::client;

    /// Far enough from the present that a lapse can be before and after.
    const NOW: u64 = 1_800_000_000_000;

    fn identity(epochs: Epochs) -> ServerIdentity {
        ServerIdentity::new(epochs, ["n1".to_owned()], []).unwrap()
    }

    /// An identity after so many rotations that lapse at NOW, and its sets.
    fn rotated(times: usize) -> (ServerIdentity, Vec<ClusterSecrets>) {
        let sets: Vec<ClusterSecrets> = (0..=times).map(|_| ClusterSecrets::found("home").unwrap()).collect();
        let identity = identity(Epochs::founded(sets[0].clone()));
        let turns = sets[1..].iter().map(|set| KeyRotation { epoch: set.epoch(), lapse_ms: NOW }).collect();
        identity
            .change(|epochs| {
                for set in &sets[1..] {
                    assert!(epochs.insert(set.clone()));
                }
                epochs.set_rotations(turns);
            })
            .unwrap();
        (identity, sets)
    }

    fn is_believed(identity: &ServerIdentity, trusted: &ClusterSecrets) -> bool {
        is_believed_as(identity, trusted, "localhost")
    }

    fn is_believed_as(identity: &ServerIdentity, trusted: &ClusterSecrets, name: &str) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add(trusted.authority_der().unwrap()).unwrap();
        let verifier = rustls::client::WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
        let verifier = verifier.build().unwrap();
        let key = identity.shown.lock().unwrap().key.clone();
        let (leaf, chain) = key.cert.split_first().unwrap();
        let name = ServerName::try_from(name.to_owned()).unwrap();
        verifier.verify_server_cert(leaf, chain, &name, &[], UnixTime::now()).is_ok()
    }

    #[test]
    fn the_certificate_grows_by_the_address_at_which_a_client_arrives() {
        let identity = identity(Epochs::founded(ClusterSecrets::found("home").unwrap()));
        let before = identity.shown.lock().unwrap().key.cert[0].clone();
        identity.cover(IpAddr::from([127, 0, 0, 1])).unwrap();
        assert_eq!(identity.shown.lock().unwrap().key.cert[0], before);
        identity.cover(IpAddr::from([192, 0, 2, 7])).unwrap();
        assert_ne!(identity.shown.lock().unwrap().key.cert[0], before);
    }

    #[test]
    fn pods_believe_the_server_by_its_names_and_by_its_address_in_the_cluster() {
        let secrets = ClusterSecrets::found("home").unwrap();
        let identity = identity(Epochs::founded(secrets.clone()));
        assert!(API_NAMES.iter().all(|name| is_believed_as(&identity, &secrets, name)));
        // A laptop that has been in many places.
        (0..80).for_each(|n| identity.cover(IpAddr::from([192, 0, 2, n])).unwrap());
        assert!(!is_believed_as(&identity, &secrets, "192.0.2.79"));
        assert!(!is_believed_as(&identity, &secrets, "10.191.0.1"));
        identity.serve_at(IpAddr::from([10, 191, 0, 1])).unwrap();
        assert!(is_believed_as(&identity, &secrets, "10.191.0.1"));
    }

    #[test]
    fn a_client_that_trusts_an_earlier_authority_believes_the_server_after_rotations() {
        let (identity, sets) = rotated(5);
        let believed: Vec<bool> = sets.iter().map(|set| is_believed(&identity, set)).collect();
        assert_eq!(believed, [false, true, true, true, true, true], "four earlier ones vouch");
        assert!(!is_believed(&identity, &ClusterSecrets::found("home").unwrap()));
        assert_eq!(identity.secrets().epoch(), sets[5].epoch());
    }

    #[test]
    fn tokens_of_an_earlier_set_count_until_the_rotation_lapses_and_new_ones_are_of_the_current_set() {
        let (identity, sets) = rotated(2);
        let (before, after) = (NOW - 1, NOW);
        for (at, set) in sets.iter().enumerate() {
            let claims = Claims::of_user("alice", Vec::new(), NOW / 1000, 3600);
            let token = TokenKey::of(set).sign(claims).unwrap();
            assert!(identity.verify_token(&token, before).is_ok(), "set {at}");
            assert!(identity.admin_of(set.admin_token.as_bytes(), before).is_some(), "set {at}");
            let lapsed = at < 2;
            assert_eq!(identity.verify_token(&token, after).err(), lapsed.then_some(TokenError::Lapsed), "set {at}");
            assert_eq!(
                identity.admin_of(set.admin_token.as_bytes(), after),
                (!lapsed).then_some(set.epoch()),
                "set {at}"
            );
        }
        let new = identity.tokens().sign(Claims::of_user("alice", Vec::new(), NOW / 1000, 3600)).unwrap();
        assert!(TokenKey::of(&sets[2]).verify(&new, NOW / 1000).is_ok());
    }

    #[test]
    fn a_set_that_no_rotation_led_to_lets_nobody_in() {
        let (identity, _) = rotated(1);
        let stray = ClusterSecrets::found("home").unwrap();
        identity.change(|epochs| assert!(epochs.insert(stray.clone()))).unwrap();
        assert_eq!(identity.admin_of(stray.admin_token.as_bytes(), NOW - 1), None);
        let token = TokenKey::of(&stray).sign(Claims::of_user("alice", Vec::new(), NOW / 1000, 60)).unwrap();
        assert_eq!(identity.verify_token(&token, NOW - 1).err(), Some(TokenError::Foreign));
    }

    #[test]
    fn a_certificate_from_a_clock_that_is_days_ahead_is_valid_and_an_expired_one_is_not() {
        let (identity, sets) = rotated(1);
        let signer = |issued_s: u64| {
            let issued = client::issue(&sets[0], "alice", None, issued_s, 3600).unwrap();
            identity.signer_of(&CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap())
        };
        let now_s = UnixTime::now().as_secs();
        assert_eq!([now_s + 8 * 86_400, now_s - 3700].map(signer), [Some(sets[0].epoch()), None]);
    }

    #[test]
    fn a_certificate_is_known_by_the_authority_that_signed_it() {
        let (identity, sets) = rotated(2);
        let der = |set: &ClusterSecrets| {
            let now_s = UnixTime::now().as_secs();
            let issued = client::issue(set, "alice", None, now_s, 3600).unwrap();
            CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap()
        };
        for set in &sets {
            assert_eq!(identity.signer_of(&der(set)), Some(set.epoch()));
        }
        assert_eq!(identity.signer_of(&der(&ClusterSecrets::found("home").unwrap())), None);
        assert!(identity.counts(&sets[0].epoch(), NOW - 1) && !identity.counts(&sets[0].epoch(), NOW));
    }
}
