//! Reads, creates and deletes the hidden objects of passwords and sessions. A hash is an external value, which the store encrypts.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use skein_api::backend::DaemonStopped;
use skein_api::state::now_ms;
use skein_api::write::random_bytes;
use skein_api::writer::{ApiWriter, SYSTEM_USER};
use skein_core::node::Node;
use skein_crdt_state::{EpochId, Kind, LeafEdit, NameKey, ObjectKey, ObjectState, Scalar};
use skein_handle::NodeHandle;
use skein_kube::status::Status;
use skein_model::request::{Durability, WriteError, WriteOp};
use skein_wire::login::PASSWORD_KIND;

use crate::hash::StoredHash;

const SESSION_KIND: &str = "LoginSession.skein.dev";
const USER_FIELD: &str = "user";
const RECORD_FIELD: &str = "record";
const HASH_FIELD: &str = "hash";
/// Each request of a session scans the passwords.
const MAX_PASSWORDS: usize = 1000;
/// A further login ends its user's oldest session.
const MAX_SESSIONS_PER_USER: usize = 20;
/// How many expired sessions one login deletes.
const MAX_SWEPT: usize = 4;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PasswordRecord {
    created_s: u64,
    manages_nodes: bool,
}

/// A user's current password.
#[derive(Clone)]
pub(crate) struct CurrentPassword {
    pub(crate) id: String,
    pub(crate) manages_nodes: bool,
    /// `None`: it has not arrived at this node yet, or was not read.
    pub(crate) hash: Option<StoredHash>,
    created_s: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SessionRecord {
    pub(crate) password_id: String,
    pub(crate) address: String,
    pub(crate) user_agent: String,
    pub(crate) created_s: u64,
    pub(crate) until_s: u64,
    /// The keys that have signed its token.
    pub(crate) epoch: [u8; 16],
}

#[derive(Debug, Clone)]
pub(crate) struct StoredSession {
    pub(crate) key: ObjectKey,
    pub(crate) user: String,
    pub(crate) record: SessionRecord,
}

impl StoredSession {
    fn from_object(object: &ObjectState) -> Option<Self> {
        Some(StoredSession { key: object.key().clone(), user: user_of(object)?.to_owned(), record: record_of(object)? })
    }
}

fn user_of(object: &ObjectState) -> Option<&str> {
    object.get(USER_FIELD)?.as_str()
}

fn record_of<T: DeserializeOwned>(object: &ObjectState) -> Option<T> {
    serde_json::from_str(object.get(RECORD_FIELD)?.as_str()?).ok()
}

/// A user's objects of one kind, the oldest first.
fn objects_of<'a>(node: &'a Node, kind: &'a Kind, user: &str) -> Vec<&'a ObjectState> {
    let objects = node.store().live(kind).filter(|object| user_of(object) == Some(user));
    let mut objects: Vec<&ObjectState> = objects.map(|object| &**object).collect();
    objects.sort_by_key(|object| object.created_at());
    objects
}

/// Applies rule 4 of the crate.
fn current_password(node: &Node, user: &str, with_hash: bool) -> Option<CurrentPassword> {
    let kind = Kind::new(PASSWORD_KIND);
    let all = objects_of(node, &kind, user);
    let manages_nodes =
        all.iter().all(|object| record_of(object).is_some_and(|record: PasswordRecord| record.manages_nodes));
    let latest = all.last()?;
    let hash =
        match latest.get(HASH_FIELD).filter(|_| with_hash).map(|scalar| node.store().resolve(latest.key(), scalar)) {
            Some(Scalar::External(json)) => serde_json::from_str(&json).ok(),
            _ => None,
        };
    let PasswordRecord { created_s, .. } = record_of(latest)?;
    Some(CurrentPassword { id: latest.key().name().to_owned(), manages_nodes, hash, created_s })
}

fn with_password(node: &Node, object: &ObjectState) -> Option<(StoredSession, CurrentPassword)> {
    let session = StoredSession::from_object(object)?;
    let password = current_password(node, &session.user, false)?;
    (password.id == session.record.password_id).then_some((session, password))
}

pub(crate) struct PasswordStore {
    handle: Arc<NodeHandle>,
}

impl PasswordStore {
    pub(crate) fn new(handle: Arc<NodeHandle>) -> Self {
        PasswordStore { handle }
    }

    pub(crate) async fn password(&self, user: &str) -> Result<Option<CurrentPassword>, DaemonStopped> {
        let name = user.to_owned();
        let Some(password) = self.handle.query(move |node, _| current_password(node, &name, true)).await? else {
            return Ok(None);
        };
        Ok((!self.is_revoked(user, &password).await?).then_some(password))
    }

    pub(crate) async fn users_with_password(&self) -> Result<Vec<String>, DaemonStopped> {
        let passwords = self.handle.query(|node, _| {
            let kind = Kind::new(PASSWORD_KIND);
            let issued = |object: &ObjectState| {
                let PasswordRecord { created_s, .. } = record_of(object)?;
                Some((user_of(object)?.to_owned(), created_s))
            };
            Vec::from_iter(node.store().live(&kind).filter_map(|object| issued(object)))
        });
        let passwords = passwords.await?;
        let api = &self.handle.api;
        let rbac = api.rbac_cache.now(&*api.backend).await?;
        let valid = passwords.into_iter().filter(|(user, created_s)| !rbac.revoked.covers(user, *created_s));
        Ok(Vec::from_iter(BTreeSet::from_iter(valid.map(|(user, _)| user))))
    }

    /// A revocation deletes the passwords that it sees. This covers one that was set earlier on another side of a partition.
    async fn is_revoked(&self, user: &str, password: &CurrentPassword) -> Result<bool, DaemonStopped> {
        let api = &self.handle.api;
        Ok(api.rbac_cache.now(&*api.backend).await?.revoked.covers(user, password.created_s))
    }

    /// The time to give a password or a token that is issued now, so that no earlier revocation covers it.
    pub(crate) async fn issue_time_s(&self, user: &str) -> Result<u64, DaemonStopped> {
        let api = &self.handle.api;
        Ok(api.rbac_cache.now(&*api.backend).await?.revoked.issue_time_s(user, now_ms() / 1000))
    }

    /// Applies rule 3 of the crate. The token has the session's expiry.
    pub(crate) async fn is_valid(&self, id: &str) -> Result<bool, DaemonStopped> {
        let name = NameKey::root(&Kind::new(SESSION_KIND), id);
        let found = self.handle.query(move |node, _| {
            let store = node.store();
            with_password(node, store.object(&store.current_incarnation(&name)?)?)
        });
        let Some((session, password)) = found.await? else { return Ok(false) };
        Ok(!self.is_revoked(&session.user, &password).await?)
    }

    /// All valid sessions, each with its password.
    pub(crate) async fn sessions(&self) -> Result<Vec<(StoredSession, CurrentPassword)>, DaemonStopped> {
        let all = self.handle.query(|node, _| {
            Vec::from_iter(node.store().live(&Kind::new(SESSION_KIND)).filter_map(|object| with_password(node, object)))
        });
        let mut valid = Vec::new();
        for (session, password) in all.await? {
            if self.end_ms(&session.record) > now_ms() && !self.is_revoked(&session.user, &password).await? {
                valid.push((session, password));
            }
        }
        Ok(valid)
    }

    /// When a session expires, or a key rotation ends it.
    pub(crate) fn end_ms(&self, session: &SessionRecord) -> u64 {
        let lapse_ms = self.handle.api.identity.lapse_ms(&EpochId(session.epoch)).unwrap_or(0);
        lapse_ms.min(session.until_s.saturating_mul(1000))
    }

    /// Creates the new password first, so that an interruption leaves the user with one.
    pub(crate) async fn replace_password(
        &self,
        user: &str,
        hash: &StoredHash,
        manages_nodes: bool,
    ) -> Result<(), Status> {
        let name = user.to_owned();
        let others = self.handle.query(move |node, _| {
            node.store().live(&Kind::new(PASSWORD_KIND)).filter(|object| user_of(object) != Some(&name)).count()
        });
        if others.await? >= MAX_PASSWORDS {
            let message =
                format!("{MAX_PASSWORDS} users have a password; remove one with: skein user password NAME --remove");
            return Err(Status::new(403, "Forbidden", message));
        }
        let record = PasswordRecord { created_s: self.issue_time_s(user).await?, manages_nodes };
        let hash = LeafEdit::set(HASH_FIELD, Scalar::External(serde_json::json!(hash).to_string().into()));
        let id = self.create(PASSWORD_KIND, user, &record, Some(hash)).await?;
        self.remove_user(user, Some(id)).await.map(drop)
    }

    /// Deletes a user's passwords, except for one, and then the sessions. Returns whether a password was deleted.
    pub(crate) async fn remove_user(&self, user: &str, kept_id: Option<String>) -> Result<bool, Status> {
        let mut passwords = self.keys_of(PASSWORD_KIND, user).await?;
        passwords.retain(|key| kept_id.as_deref() != Some(key.name()));
        let had_password = !passwords.is_empty();
        for key in passwords.into_iter().chain(self.keys_of(SESSION_KIND, user).await?) {
            self.delete(key).await?;
        }
        Ok(had_password)
    }

    /// Returns the session's id.
    pub(crate) async fn create_session(&self, user: &str, record: &SessionRecord) -> Result<String, Status> {
        let now_s = record.created_s;
        let expired = self.handle.query(move |node, _| {
            let kind = Kind::new(SESSION_KIND);
            let all = node.store().live(&kind).filter_map(|object| StoredSession::from_object(object));
            Vec::from_iter(
                all.filter(|session| session.record.until_s < now_s).map(|session| session.key).take(MAX_SWEPT),
            )
        });
        let mut surplus = self.keys_of(SESSION_KIND, user).await?;
        surplus.truncate(surplus.len().saturating_sub(MAX_SESSIONS_PER_USER - 1));
        for key in expired.await?.into_iter().chain(surplus) {
            self.delete(key).await?;
        }
        self.create(SESSION_KIND, user, record, None).await
    }

    pub(crate) async fn delete(&self, key: ObjectKey) -> Result<(), Status> {
        match self.write(WriteOp::Delete { key, if_heads: None }).await? {
            Ok(()) | Err(WriteError::NotFound(_)) => Ok(()),
            Err(error) => Err(unwritten(&error)),
        }
    }

    async fn keys_of(&self, kind: &'static str, user: &str) -> Result<Vec<ObjectKey>, DaemonStopped> {
        let user = user.to_owned();
        let keys = move |node: &mut Node, _| {
            objects_of(node, &Kind::new(kind), &user).iter().map(|object| object.key().clone()).collect()
        };
        self.handle.query(keys).await
    }

    async fn create(
        &self,
        kind: &str,
        user: &str,
        record: &(impl Serialize + Sync),
        secret: Option<LeafEdit>,
    ) -> Result<String, Status> {
        let id = hex::encode(random_bytes::<8>()?);
        let record = LeafEdit::set(RECORD_FIELD, Scalar::str(&serde_json::json!(record).to_string()));
        let edits = [LeafEdit::set(USER_FIELD, Scalar::str(user)), record].into_iter().chain(secret).collect();
        let written = self.write(WriteOp::Create { name: NameKey::root(&Kind::new(kind), &id), edits }).await?;
        written.map(|()| id).map_err(|error| unwritten(&error))
    }

    async fn write(&self, op: WriteOp) -> Result<Result<(), WriteError>, Status> {
        let writer = ApiWriter::system(&self.handle.api, SYSTEM_USER);
        Ok(writer.write_fields(op, Durability::Majority, hex::encode(random_bytes::<16>()?)).await?.map(drop))
    }
}

fn unwritten(error: &WriteError) -> Status {
    Status::unavailable(format!("the change of a password or session cannot be stored: {error}"), 1)
}
