//! `restore`: on an empty machine this process becomes the daemon of the backup's cluster; otherwise the running daemon
//! restores.

use std::path::PathBuf;
use std::sync::Arc;

use skein_backup::Restore;
use skein_backup_jobs::{Request, RestoreRequest};
use skein_node::daemon::{belongs_to_a_cluster, is_running};

use super::backup::{ask, contents, failed, unlock};
use super::daemon;
use crate::args::backup::RestoreFlags;
use crate::client::Client;
use crate::failure::Failure;
use crate::screen::print;
use crate::{progress, settings};

/// Restores, or without `--yes` shows what would change.
///
/// # Errors
/// When `--yes` is needed or the backup is unreadable, and then nothing was changed; or when the restore fails.
pub(crate) async fn run(flags: RestoreFlags, data_dir: PathBuf) -> Result<(), Failure> {
    let is_partial = flags.object.is_some() || flags.namespace.is_some();
    if !is_partial && !belongs_to_a_cluster(&data_dir) && !is_running(&data_dir) {
        return Box::pin(found(flags, data_dir)).await;
    }
    let RestoreFlags { object, namespace, backup, yes, allow_empty, source, .. } = flags;
    let client = Client::of(&data_dir);
    let (location, _, secret) = unlock(&client, &source).await?;
    let request = RestoreRequest { location, secret, backup, namespace, object, apply: yes, allow_empty };
    match ask::<usize>(&client, &Request::Restore(request)).await? {
        0 => print("nothing to change\n"),
        _ if !yes => Err(unconfirmed()),
        changes => print(&format!("objects restored: {changes}\n")),
    }
}

async fn found(flags: RestoreFlags, data_dir: PathBuf) -> Result<(), Failure> {
    let mut settings = settings::resolve(flags.daemon, data_dir.clone())?;
    let (_, repository, secret) = unlock(&Client::of(&data_dir), &flags.source).await?;
    let mut restore = Restore::open(repository, secret, flags.backup.as_deref())
        .await
        .map_err(failed)?
        .allowing_empty(flags.allow_empty);
    let (summary, dir) = (restore.summary(), data_dir.display());
    print(&format!("create  a cluster in {dir} from backup {}: {}\n", summary.name, contents(summary)))?;
    if !flags.yes {
        return Err(unconfirmed());
    }
    progress::during("checking the backup", restore.verify()).await.map_err(failed)?;
    // In the same range, Services keep their addresses.
    let range = restore.state().pod_range.as_ref().and_then(|range| range.parse().ok());
    settings.daemon.pod_range = settings.daemon.pod_range.or(range);
    settings.daemon.restore = Some(Arc::new(restore));
    daemon::run(settings, None).await
}

fn unconfirmed() -> Failure {
    Failure::new("nothing was changed").next("to do this, run it again with --yes")
}
