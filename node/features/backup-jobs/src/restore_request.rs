//! What a restore is to bring back. The command line and the dashboard make the same request.

use serde::{Deserialize, Serialize};
use skein_backup::{Error, Repository, RepositoryLocation, RestoreSelection, Result, SecretKey, VerifiedBackup};
use skein_kube::resource::{NAMESPACES, Resource, SERVED};

/// What to restore.
#[derive(Debug, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// The repository.
    pub location: RepositoryLocation,
    /// Its secret, which is forgotten afterwards.
    pub secret: SecretKey,
    /// The backup's name; by default the newest.
    pub backup: Option<String>,
    /// Only this namespace, or the object's.
    pub namespace: Option<String>,
    /// Only this `KIND/NAME`, or the workload of this name.
    pub object: Option<String>,
    /// Whether to make the changes, rather than only show them.
    pub apply: bool,
    /// Whether a claim may start empty if no backup has the data that it had.
    #[serde(default)]
    pub allow_empty: bool,
    /// Whether a whole restore leaves the schedule of backups out.
    #[serde(default)]
    pub no_schedule: bool,
    /// Restores only claims, as this `NAMESPACE[/CLAIM]`.
    #[serde(default)]
    pub rename_to: Option<String>,
    /// Whether the client has just verified this backup, and founded this cluster from it.
    #[serde(rename = "is_founding", default)]
    pub is_genesis: bool,
}

impl RestoreRequest {
    /// Opens its backup, and returns that with the part to restore.
    pub(crate) async fn open(&self, replaces_data: bool) -> Result<(VerifiedBackup, RestoreSelection)> {
        let selection = selection(self.namespace.clone(), self.object.as_deref())?;
        if replaces_data && selection == RestoreSelection::All {
            return Err(Error::other("data is replaced in one project at a time; name it with -n"));
        }
        let repository = Repository::open(&self.location, self.secret.writer()).await?;
        let restore = VerifiedBackup::open(repository, self.secret.clone(), self.backup.as_deref()).await?;
        let mut restore = restore
            .allowing_empty(self.allow_empty)
            .replacing_data(replaces_data)
            .verified_if(self.is_genesis)
            .resuming_schedule(!self.no_schedule);
        let selection = match &self.rename_to {
            Some(target) => restore.rename(&selection, target)?,
            None => selection,
        };
        Ok((restore, selection))
    }
}

/// Reads what the command line selects, with kubectl's names for kinds.
pub(crate) fn selection(namespace: Option<String>, object: Option<&str>) -> Result<RestoreSelection> {
    let Some(object) = object else { return Ok(namespace.map_or(RestoreSelection::All, RestoreSelection::Namespace)) };
    let wrong = || Error::Other(format!("\"{object}\" names no object; write KIND/NAME, such as deployment/web"));
    let Some((kind, name)) = object.split_once('/') else {
        let namespace = namespace.unwrap_or_else(|| "default".to_owned());
        return Ok(RestoreSelection::Object { kind: String::new(), namespace, name: object.to_owned() });
    };
    let kind = kind.split('.').next().unwrap_or(kind).to_lowercase();
    let is_it = |of: &&Resource| of.plural == kind || of.singular == kind || of.short_names.contains(&kind.as_str());
    let resource = SERVED.iter().copied().find(is_it).ok_or_else(wrong)?;
    if *resource == NAMESPACES {
        return Ok(RestoreSelection::Namespace(name.to_owned()));
    }
    let namespace = if resource.namespaced { namespace.unwrap_or_else(|| "default".to_owned()) } else { String::new() };
    Ok(RestoreSelection::Object { kind: resource.kind_name.to_owned(), namespace, name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_named_as_for_kubectl() {
        let object = |kind: &str, namespace: &str| {
            Ok(RestoreSelection::Object { kind: kind.into(), namespace: namespace.into(), name: "a".into() })
        };
        assert_eq!(selection(None, Some("pvc/a")), object("PersistentVolumeClaim", "default"));
        assert_eq!(selection(Some("shop".into()), Some("Deployment.apps/a")), object("Deployment", "shop"));
        assert_eq!(selection(Some("shop".into()), Some("clusterroles/a")), object("ClusterRole", ""));
        assert_eq!(selection(None, Some("ns/shop")), selection(Some("shop".into()), None));
        assert_eq!(selection(None, Some("a")), object("", "default"));
        assert!(selection(None, Some("thing/web")).is_err());
    }
}
