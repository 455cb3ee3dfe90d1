//! What the cluster has under the name of a project's image, and whether a build of it is its namespace's alone.
//!
//! An administrator's builds are shared, since other projects may start from them; unless the namespace has its own of that name,
//! which would hide the new one. Everybody else builds for the project's namespace.

use std::collections::BTreeSet;

use skein_compose::familiar;
use skein_images::Row;
use skein_values::image::full_name;

use crate::client::Client;
use crate::failure::Failure;
use crate::verbs::image;

/// The images of one name.
pub(super) struct Stock {
    /// Those from which the project's pods would get theirs.
    rows: Vec<Row>,
    /// The full name that a build gets; `None`: it is shared.
    pub(super) full_name: Option<String>,
}

impl Stock {
    pub(super) async fn of(client: &Client, namespace: &str, name: &str) -> Result<Self, Failure> {
        let (overview, name) = (image::overview(client, namespace, Some(name)).await?, familiar(name));
        let (full, standing) = (full_name(namespace, &name), overview.standing);
        let has_own = overview.images.iter().any(|row| row.name == full);
        let rows = overview.images.into_iter().filter(|row| row.name == *if has_own { &full } else { &name }).collect();
        let is_own = standing.may_use
            && (has_own || !standing.may_share || (standing.has_own_images && !standing.is_administrator));
        Ok(Stock { rows, full_name: is_own.then_some(full) })
    }

    /// Their ids, each as JSON. Records keep a hash of them.
    pub(super) fn ids(&self) -> BTreeSet<String> {
        self.rows.iter().map(|row| format!("\"{}\"", row.id)).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Whether the project would run somebody else's build in place of its own.
    pub(super) fn is_anothers_build(&self) -> bool {
        self.full_name.is_some() && self.rows.iter().any(|row| row.namespace.is_none() && row.origin != "pulled")
    }
}
