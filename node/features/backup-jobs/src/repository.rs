//! What needs only a repository, and no cluster. A command on a node runs these requests itself; after `skein login` it sends them.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};
use skein_backup::{BackupSummary, Error, Repository, RepositoryLocation, Result, SecretKey, WriterKey};
use zeroize::Zeroizing;

/// Work on one repository. Nothing of it is stored in the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub enum RepositoryRequest {
    /// Creates the repository unless it exists. The result is its `WriterKey`, and whether it is new.
    Initialize { location: RepositoryLocation, passphrase: Passphrase },
    /// The result is its `SecretKey`.
    Unlock { location: RepositoryLocation, passphrase: Passphrase },
    /// The result has a [`ListedBackup`] for each backup, the newest first.
    List { location: RepositoryLocation, key: WriterKey },
    /// Reads one backup or all. The result has a `CheckResult` for each.
    Check { location: RepositoryLocation, secret: SecretKey, backup: Option<String> },
    /// Deletes a backup. The result is null.
    Delete { location: RepositoryLocation, key: WriterKey, backup: String, is_confirmed: bool },
}

/// A repository's passphrase.
#[derive(Deserialize)]
#[serde(try_from = "String")]
pub struct Passphrase(pub Zeroizing<String>);

impl TryFrom<String> for Passphrase {
    type Error = &'static str;

    /// The command takes none with a line break at its end, and so could not open such a repository.
    fn try_from(text: String) -> std::result::Result<Self, Self::Error> {
        let text = Zeroizing::new(text);
        let is_usable = !text.trim().is_empty() && !text.ends_with(['\r', '\n']);
        is_usable.then_some(Passphrase(text)).ok_or("no passphrase")
    }
}

impl Serialize for Passphrase {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl std::fmt::Debug for Passphrase {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Passphrase(..)")
    }
}

/// One backup of a repository.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListedBackup {
    pub name: String,
    /// `None`: it is damaged.
    pub summary: Option<BackupSummary>,
    /// What it should have and lacks.
    pub gaps: Vec<String>,
    /// The names of the namespaces with workloads or data in it.
    #[serde(default)]
    pub namespaces: Vec<String>,
}

impl RepositoryRequest {
    /// Carries the request out in this process.
    ///
    /// # Errors
    /// When the repository cannot be used, or the passphrase or the key is another's.
    pub fn run(self) -> BoxFuture<'static, Result<Value>> {
        async move {
            Ok(match self {
                Self::Initialize { location, passphrase } => {
                    json!(Repository::initialize(&location, &passphrase.0).await?)
                }
                Self::Unlock { location, passphrase } => json!(Repository::unlock(&location, &passphrase.0).await?.1),
                Self::List { location, key } => {
                    json!(list(&Repository::open(&location, key).await?, usize::MAX).await?)
                }
                Self::Check { location, secret, backup } => {
                    let repository = Repository::open(&location, secret.writer()).await?;
                    json!(skein_backup::check(&repository, &secret, backup.as_deref()).await?)
                }
                Self::Delete { location, key, backup, is_confirmed } => {
                    skein_backup::delete(&Repository::open(&location, key).await?, &backup, is_confirmed).await?;
                    Value::Null
                }
            })
        }
        .boxed()
    }
}

/// The newest `limit` backups, the newest first.
pub(crate) async fn list(repository: &Repository, limit: usize) -> Result<Vec<ListedBackup>> {
    let mut listed = Vec::new();
    for name in repository.names().await?.into_iter().rev().take(limit) {
        match repository.describe(&name).await {
            Ok((summary, contents, gaps)) => {
                let namespaces = contents.namespaces.into_iter().map(|namespace| namespace.name).collect();
                listed.push(ListedBackup { name, summary: Some(summary), gaps, namespaces });
            }
            Err(Error::Damaged(_)) => {
                listed.push(ListedBackup { name, summary: None, gaps: Vec::new(), namespaces: Vec::new() });
            }
            // It was deleted meanwhile.
            Err(Error::Missing(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(listed)
}
