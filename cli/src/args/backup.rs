//! The flags of `backup` and `restore`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;

use super::DaemonFlags;
use super::query::ListFormat;
use crate::units;

const PLACE: &str = "FOLDER|s3://BUCKET/PREFIX";
const BUCKETS: &str = "A bucket needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and may need AWS_REGION and \
                       AWS_ENDPOINT_URL. After `skein login`, name a folder with its node, as NODE:/PATH.";

/// Flags of `backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = BUCKETS)]
pub(crate) struct BackupFlags {
    /// What to do instead of a backup.
    #[command(subcommand)]
    pub(crate) verb: Option<BackupCommand>,
    /// The backup's destination [default: the schedule's destination]
    #[arg(long, value_name = PLACE)]
    pub(crate) to: Option<String>,
    /// Repeat the backup at this interval, such as 6h or 1d; replaces the current schedule
    #[arg(long, value_parser = units::duration, requires = "to", value_name = "DURATION")]
    pub(crate) every: Option<Duration>,
    /// Make the scheduled backups at this time of day [default interval: 1d]
    #[arg(long, value_parser = time_of_day, requires = "to", value_name = "HH:MM")]
    pub(crate) at: Option<(u8, u8)>,
    /// The time zone of --at, such as Europe/Zurich [default: this machine's]
    #[arg(long, requires = "at", value_name = "ZONE")]
    pub(crate) time_zone: Option<String>,
    /// Keep this many backups, plus, per volume, the last backup that has its data [default: keep all]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..), requires = "to", value_name = "N")]
    pub(crate) keep: Option<u16>,
    /// Include only these volumes; may be repeated [default: all]
    #[arg(long = "volume", requires = "to", value_name = "NAMESPACE[/CLAIM]")]
    pub(crate) volumes: Vec<String>,
    /// Include no volumes
    #[arg(long, requires = "to", conflicts_with = "volumes")]
    pub(crate) no_volumes: bool,
    /// Back up this host path too, from now on; may be repeated
    #[arg(long, value_name = "PATH")]
    pub(crate) include: Vec<String>,
    /// Leave out this host path, share or foreign volume, from now on; may be repeated
    #[arg(long, value_name = "PLACE")]
    pub(crate) exclude: Vec<String>,
    /// Leave out the images that are in no registry: those pushed to the cluster, and local builds that workloads use
    #[arg(long, requires = "to", overrides_with = "images")]
    pub(crate) no_images: bool,
    /// Include those images, as by default
    #[arg(long, requires = "to")]
    pub(crate) images: bool,
    /// Accept that these volumes are empty now, though they had data; may be repeated
    #[arg(long, value_name = "NAMESPACE[/CLAIM]")]
    pub(crate) accept_empty: Vec<String>,
    /// The repository's passphrase.
    #[command(flatten)]
    pub(crate) passphrase: PassphraseFlags,
}

fn time_of_day(text: &str) -> Result<(u8, u8), &'static str> {
    let parsed = text.split_once(':').and_then(|(hour, minute)| hour.parse().ok().zip(minute.parse().ok()));
    parsed.filter(|(hour, minute)| *hour < 24 && *minute < 60).ok_or("write a time from 00:00 to 23:59")
}

/// Subcommands of `backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// List the backups, and show the schedule
    #[command(visible_alias = "ls")]
    List {
        /// The repository.
        #[command(flatten)]
        source: SourceFlags,
        #[command(flatten)]
        output: ListFormat,
    },
    /// Verify backups by reading them in full, and report every missing or damaged part
    Check {
        /// Check only this backup [default: all]
        #[arg(long, value_name = "NAME")]
        backup: Option<String>,
        /// The repository.
        #[command(flatten)]
        source: SourceFlags,
        #[command(flatten)]
        output: ListFormat,
    },
    /// Delete a backup, except data that other backups share
    #[command(visible_aliases = ["rm", "remove"])]
    Delete {
        /// The backup, as `skein backup list` shows it
        #[arg(value_name = "NAME")]
        backup: String,
        /// Delete it even if it is the last backup with a volume's data
        #[arg(short, long)]
        yes: bool,
        /// The repository.
        #[command(flatten)]
        source: SourceFlags,
    },
    /// Stop scheduled backups; existing backups are kept
    Stop {
        /// Also delete the cluster's record of their location, with a bucket's credentials; the dashboard then no longer lists them
        #[arg(long)]
        forget: bool,
    },
    /// Let a restored cluster make the scheduled backups, into the repository that it was restored from
    Resume,
}

/// The repository to read.
#[derive(Debug, clap::Args)]
pub(crate) struct SourceFlags {
    /// The backups' location [default: the schedule's destination]
    #[arg(long, value_name = PLACE)]
    pub(crate) from: Option<String>,
    /// The repository's passphrase.
    #[command(flatten)]
    pub(crate) passphrase: PassphraseFlags,
}

/// Where a repository's passphrase comes from.
#[derive(Debug, clap::Args)]
pub(crate) struct PassphraseFlags {
    /// A file with the backups' passphrase; or set SKEIN_BACKUP_PASSPHRASE [default: ask on the terminal]
    #[arg(long, value_name = "FILE")]
    pub(crate) backup_passphrase_file: Option<PathBuf>,
}

/// Flags of `restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = BUCKETS)]
#[command(group = clap::ArgGroup::new("part").args(["object", "namespace"]).multiple(true))]
pub(crate) struct RestoreFlags {
    /// Restore only this workload with its claims and their data, or an object such as pvc/data
    #[arg(value_name = "NAME|KIND/NAME")]
    pub(crate) object: Option<String>,
    /// Restore only this namespace; with an object, the namespace that it is in
    #[arg(short, long, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// The backup, as `skein backup list` shows it [default: the newest]
    #[arg(long, value_name = "NAME")]
    pub(crate) backup: Option<String>,
    /// Apply the changes; without this flag, the command is a dry run that shows them and does not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Also roll back volumes and directories that have data; their current data goes to the trash
    #[arg(long, requires = "part")]
    pub(crate) replace_data: bool,
    /// Restore only the volumes, beside their originals: in this namespace, or as this claim
    #[arg(long = "as", value_name = "NAMESPACE[/CLAIM]", requires = "part", conflicts_with = "into")]
    pub(crate) rename_to: Option<String>,
    /// Cancel the restores that run, and let pods start whose directories are being replaced; with -n, only the latter
    #[arg(long, conflicts_with_all = ["object", "backup", "replace_data", "rename_to", "service"])]
    pub(crate) cancel: bool,
    /// Copy the files of pvc/NAME, or of a directory's path, into this directory; nothing is overwritten
    #[arg(long, value_name = "DIRECTORY", requires = "object", conflicts_with_all = ["replace_data", "allow_empty"])]
    pub(crate) into: Option<PathBuf>,
    /// With --into: copy only this file or folder, relative to the volume's root; may be repeated [default: all]
    #[arg(long = "path", value_name = "PATH", requires = "into")]
    pub(crate) paths: Vec<PathBuf>,
    /// Let a claim or a directory start empty if no backup has its data
    #[arg(long)]
    pub(crate) allow_empty: bool,
    /// Do not restore the backup schedule, for example in a test restore
    #[arg(long, conflicts_with_all = ["object", "namespace"])]
    pub(crate) no_schedule: bool,
    /// On an empty machine, also install the service and a kubeconfig, like `skein service install`
    /// [default: run the node in the foreground]
    #[arg(long, conflicts_with_all = ["object", "namespace"])]
    pub(crate) service: bool,
    /// The repository.
    #[command(flatten)]
    pub(crate) source: SourceFlags,
    /// As for `up`.
    #[command(flatten, next_help_heading = "On an empty machine")]
    pub(crate) daemon: DaemonFlags,
}
