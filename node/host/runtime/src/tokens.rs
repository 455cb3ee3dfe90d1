//! The signer of pods' service account tokens. The agent decides which to issue and when to renew; `volumes` writes
//! them.

use skein_model::runtime::TokenSpec;

/// Signs service account tokens. Called for every token, so that a rotated key is never used again.
pub trait TokenSigner: std::fmt::Debug + Send + Sync {
    /// Signs a token that is valid from now on.
    ///
    /// # Errors
    /// A user-facing message.
    fn sign(&self, token: &TokenSpec) -> Result<String, String>;
}
