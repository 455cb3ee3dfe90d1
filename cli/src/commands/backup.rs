//! `backup`: has the daemon make or schedule a backup, and lists, checks and deletes backups.

use std::path::Path;
use std::time::Duration;

use serde_json::json;
use skein_api::state::now_ms;
use skein_backup::{
    BackupFrequency, BackupOptions, BackupSchedule, BackupSummary, CheckResult, PlaceChoices, TimeOfDay, WriterKey,
    size,
};
use skein_backup_jobs::{BackupRequest, ListedBackup, RepositoryRequest};

use super::repository::{RepositoryAccess, read_passphrase, send_request, unlock};
use crate::args::backup::{BackupCommand, BackupFlags, SourceFlags};
use crate::args::query::ListFormat;
use crate::client::Client;
use crate::failure::CommandError;
use crate::screen::{print, print_items};
use crate::table::Table;
use crate::{progress, units};

/// The shortest interval of a schedule.
const MIN_INTERVAL: Duration = Duration::from_secs(skein_backup_jobs::MIN_EVERY_S);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Runs `backup` or one of its subcommands.
///
/// # Errors
/// When it fails, or a backup does not pass its check.
pub(crate) async fn run(client: Client, mut flags: BackupFlags) -> Result<(), CommandError> {
    match flags.verb.take() {
        None => back_up(&client, flags).await,
        Some(_) if flags.to.is_some() || flags.passphrase.backup_passphrase_file.is_some() => {
            Err(CommandError::usage("flags come after the subcommand")
                .next("for example: skein backup list --from FOLDER"))
        }
        Some(BackupCommand::List { source, output }) => list(&client, &source, &output).await,
        Some(BackupCommand::Check { backup, source, output }) => {
            check(&client, &source, backup.as_deref(), &output).await
        }
        Some(BackupCommand::Delete { backup, yes, source }) => Box::pin(delete(&client, &source, &backup, yes)).await,
        Some(BackupCommand::Resume) => {
            let BackupSchedule { location, rhythm, .. } = send_request(&client, &BackupRequest::Resume).await?;
            print(&format!("backups are made {} to {location}\n", describe(&rhythm)))
        }
        Some(BackupCommand::Stop { forget }) => stop(&client, forget).await,
    }
}

async fn stop(client: &Client, forgets: bool) -> Result<(), CommandError> {
    let had_schedule: bool = send_request(client, &BackupRequest::Stop).await?;
    print(if had_schedule { "the schedule has ended; its backups stay\n" } else { "there is no schedule\n" })?;
    if !forgets {
        return Ok(());
    }
    let had_record: bool = send_request(client, &BackupRequest::Forget).await?;
    print(if had_record {
        "the cluster has forgotten where the backups are\n"
    } else {
        "the cluster has no record of an ended schedule\n"
    })
}

fn describe(rhythm: &BackupFrequency) -> String {
    let at = rhythm.at.as_ref().map_or_else(String::new, |at| format!(" at {at}"));
    format!("every {}{at}", units::short(Duration::from_secs(rhythm.every_s)))
}

/// `None`: the flags ask for no schedule.
fn rhythm(flags: &BackupFlags) -> Result<Option<BackupFrequency>, CommandError> {
    let Some(every) = flags.every.or(flags.at.map(|_| DAY)) else { return Ok(None) };
    if every < MIN_INTERVAL {
        return Err(CommandError::usage("--every is too short").next("use 1m or more"));
    }
    let Some((hour, minute)) = flags.at else {
        return Ok(Some(BackupFrequency { every_s: every.as_secs(), at: None }));
    };
    let unknown = |error| {
        CommandError::usage(format!("this machine's time zone is unknown: {error}")).next("name it with --time-zone")
    };
    let at = TimeOfDay {
        hour,
        minute,
        zone: flags.time_zone.clone().map_or_else(iana_time_zone::get_timezone, Ok).map_err(unknown)?,
    };
    at.slots(every.as_secs()).map_err(|error| CommandError::usage(format!("--at: {error}")))?;
    Ok(Some(BackupFrequency { every_s: every.as_secs(), at: Some(at) }))
}

fn choices(client: &Client, flags: &BackupFlags) -> Result<PlaceChoices, CommandError> {
    let mut choices = PlaceChoices::default();
    for (name, includes) in
        flags.include.iter().map(|name| (name, true)).chain(flags.exclude.iter().map(|name| (name, false)))
    {
        if name.starts_with('.') && client.is_login() {
            return Err(CommandError::usage(format!(
                "{name} is a path of this computer, and backups read the nodes' paths"
            ))
            .next("name the path on the node, from /"));
        }
        // The daemon has another working directory.
        let place = if name.starts_with('.') {
            std::fs::canonicalize(name)
        } else {
            Ok(Path::new(name).components().collect())
        };
        let place =
            place.map_err(|error| CommandError::usage(format!("{name}: {error}")).next("name the path from /"))?;
        // The address of an SMB share begins with two slashes.
        let place = if name.starts_with("//") { name.clone() } else { place.to_string_lossy().into_owned() };
        if choices.0.insert(place, includes) == Some(!includes) {
            return Err(CommandError::usage(format!("{name} is both included and excluded")).next("name it once"));
        }
    }
    Ok(choices)
}

async fn back_up(client: &Client, flags: BackupFlags) -> Result<(), CommandError> {
    let (rhythm, choices) = (rhythm(&flags)?, choices(client, &flags)?);
    let (access, request) = match &flags.to {
        None => {
            let (access, BackupSchedule { location, key, options, .. }) =
                RepositoryAccess::scheduled(client, "--to").await?;
            let options = BackupOptions { accept_empty: flags.accept_empty, ..options };
            (access, BackupRequest::Backup { location, key, options, rhythm: None, choices })
        }
        Some(to) => {
            let access = RepositoryAccess::named(client, to).await?;
            let location = access.location.clone();
            // Without a daemon, no repository should be made.
            send_request::<Option<BackupSchedule>>(&access.client, &BackupRequest::Schedule).await?;
            let passphrase = read_passphrase(&flags.passphrase, true)?;
            let (key, is_new): (WriterKey, bool) =
                access.run(RepositoryRequest::Initialize { location: location.clone(), passphrase }).await?;
            if is_new {
                print(&format!("{location} is a new repository; without its passphrase nothing can be restored\n"))?;
            }
            let volumes = (flags.no_volumes || !flags.volumes.is_empty()).then_some(flags.volumes);
            let options = BackupOptions {
                volumes,
                keep: flags.keep.map(usize::from),
                accept_empty: flags.accept_empty,
                no_images: flags.no_images && !flags.images,
                ..BackupOptions::default()
            };
            (access, BackupRequest::Backup { location, key, options, rhythm: rhythm.clone(), choices })
        }
    };
    let backup: BackupSummary = send_request(&access.client, &request).await?;
    print(&format!("backup {}: {}; sent {}\n", backup.name, contents(&backup), size(backup.sent_bytes)))?;
    rhythm.map_or(Ok(()), |rhythm| print(&format!("it is repeated {}\n", describe(&rhythm))))
}

async fn list(client: &Client, source: &SourceFlags, output: &ListFormat) -> Result<(), CommandError> {
    let (access, key) = if source.from.is_some() {
        unlock(client, source).await.map(|(access, secret)| (access, secret.writer()))?
    } else {
        let (access, BackupSchedule { location, key, options, rhythm, .. }) =
            RepositoryAccess::scheduled(client, "--from").await?;
        let keep = options.keep.map_or_else(|| "all".to_owned(), |keep| keep.to_string());
        if !output.is_json() {
            let waits = if options.is_unconfirmed { ", after skein backup resume" } else { "" };
            print(&format!("{} to {location}, keeping {keep}{waits}\n", describe(&rhythm)))?;
        }
        (access, key)
    };
    let listed: Vec<ListedBackup> =
        access.run(RepositoryRequest::List { location: access.location.clone(), key }).await?;
    let mut table = Table::new(&["NAME", "AGE", "OBJECTS", "VOLUMES", "SIZE", "SENT"]);
    let mut items = Vec::new();
    for ListedBackup { name, summary, gaps, namespaces } in listed.into_iter().rev() {
        match summary {
            Some(of) => {
                items.push(json!({
                    "name": name, "damaged": false, "timeMs": of.time_ms, "objects": of.objects, "volumes": of.volumes,
                    "volumeBytes": of.volume_bytes, "sentBytes": of.sent_bytes, "gaps": gaps, "namespaces": namespaces,
                }));
                // On stderr, since scripts read the table.
                for gap in &gaps {
                    CommandError::new(format!("warning: backup {name} lacks {gap}")).print();
                }
                let age = units::short(Duration::from_millis(now_ms().saturating_sub(of.time_ms)));
                let (objects, volumes) = (of.objects.to_string(), of.volumes.to_string());
                table.rows.push(vec![name, age, objects, volumes, size(of.volume_bytes), size(of.sent_bytes)]);
            }
            None => {
                items.push(json!({"name": name, "damaged": true}));
                table.rows.push(vec![name, "damaged".to_owned()]);
            }
        }
    }
    if output.is_json() { print_items(&items) } else { print(&(table.lines().join("\n") + "\n")) }
}

async fn check(
    client: &Client,
    source: &SourceFlags,
    name: Option<&str>,
    output: &ListFormat,
) -> Result<(), CommandError> {
    let (access, secret) = unlock(client, source).await?;
    let request =
        RepositoryRequest::Check { location: access.location.clone(), secret, backup: name.map(str::to_owned) };
    let checked: Vec<CheckResult> = progress::during("reading every part", access.run(request)).await?;
    if output.is_json() {
        let items = checked.iter().map(|backup| {
            json!({"name": backup.name, "intact": backup.problems.is_empty(), "problems": backup.problems, "leftOut": backup.left_out})
        });
        print_items(&Vec::from_iter(items))?;
    } else {
        print_verdicts(&checked)?;
    }
    match checked.iter().filter(|backup| !backup.problems.is_empty()).count() {
        0 => Ok(()),
        broken => Err(CommandError::new(format!("{broken} of {} backups cannot be restored in full", checked.len()))
            .next(
                "fix what is listed above; delete a damaged part to have it sent again, or a backup with skein backup \
             delete",
            )),
    }
}

fn print_verdicts(checked: &[CheckResult]) -> Result<(), CommandError> {
    let mut left_out_before: &[String] = &[];
    for backup in checked {
        let verdict = if backup.problems.is_empty() { "intact" } else { "broken" };
        let problems: String = backup.problems.iter().map(|problem| format!("  {problem}\n")).collect();
        print(&format!("{}: {verdict}\n{problems}", backup.name))?;
        if !backup.left_out.is_empty() && backup.left_out == left_out_before {
            print("  note: it leaves out the same as the one before\n")?;
        } else {
            print(&backup.left_out.iter().map(|sentence| format!("  note: {sentence}\n")).collect::<String>())?;
        }
        left_out_before = &backup.left_out;
    }
    Ok(())
}

async fn delete(client: &Client, source: &SourceFlags, name: &str, is_confirmed: bool) -> Result<(), CommandError> {
    let (access, key) = if source.from.is_some() {
        unlock(client, source).await.map(|(access, secret)| (access, secret.writer()))?
    } else {
        RepositoryAccess::scheduled(client, "--from").await.map(|(access, schedule)| (access, schedule.key))?
    };
    let request =
        RepositoryRequest::Delete { location: access.location.clone(), key, backup: name.to_owned(), is_confirmed };
    progress::during("deleting", access.run::<()>(request)).await?;
    print(&format!("backup {name} is deleted\n"))
}

/// A backup's contents in a few words.
pub(super) fn contents(summary: &BackupSummary) -> String {
    let [objects, volumes] = [summary.objects == 1, summary.volumes == 1].map(|is_one| if is_one { "" } else { "s" });
    format!(
        "{} object{objects}, {} volume{volumes} of {}",
        summary.objects,
        summary.volumes,
        size(summary.volume_bytes)
    )
}
