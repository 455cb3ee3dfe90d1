//! `notify`: adds, lists, removes and tests the targets of notifications.

use std::fs::File;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::path::Path;

use serde_json::json;
use skein_status::notify::{AddTargetRequest, MAX_URL_BYTES, NotifyTarget, TEST_FAILED_CODE, TargetSummary};

use crate::args::notify::NotifyCommand;
use crate::client::{Client, ClientError};
use crate::failure::CommandError;
use crate::screen::{Screen, print_items};
use crate::table::Table;
use crate::text_file;

const NO_TARGETS: &str = "add one: skein notify add https://ntfy.sh/TOPIC";
/// Enough to tell that a URL is too long.
const MAX_READ_BYTES: u64 = 2 * MAX_URL_BYTES as u64;

/// Runs one of the commands.
///
/// # Errors
/// When the URL or the id is wrong, or a test message does not arrive.
pub(crate) async fn run(client: Client, command: NotifyCommand) -> Result<(), CommandError> {
    let lines: Vec<String> = match command {
        NotifyCommand::Add { url, file, format, no_test } => {
            let url = url.filter(|url| url != "-").map_or_else(|| read_url(file.as_deref()), Ok)?;
            NotifyTarget::new(&url, format).map_err(CommandError::usage)?;
            let tested = if no_test { "" } else { after_test(&url) };
            let added = match send(&client, AddTargetRequest::Add { url, format, test: !no_test }).await {
                Err(error @ ClientError::Rejected { code: TEST_FAILED_CODE, .. }) => {
                    return Err(CommandError::new(error).next("to add it untested, use --no-test"));
                }
                added => added?,
            };
            added
                .iter()
                .map(|target| {
                    format!("Added {} as {}, in the format {}.{tested}", target.host, target.id, target.format)
                })
                .collect()
        }
        NotifyCommand::Remove { id } => {
            let removed = request(&client, AddTargetRequest::Remove(id)).await?;
            removed.iter().map(|target| format!("Removed {} ({}).", target.id, target.host)).collect()
        }
        NotifyCommand::List(output) => match request(&client, AddTargetRequest::List).await? {
            targets if output.is_json() => return print_items(&targets),
            targets if targets.is_empty() => vec![format!("There are no targets; {NO_TARGETS}")],
            targets => table(targets, "ok"),
        },
        NotifyCommand::Test { id } => return test(&client, id).await,
    };
    Screen::stdout().print_lines(lines)
}

/// What a successful test says of a target.
fn after_test(url: &str) -> &'static str {
    // Home Assistant answers 200 for unknown ids too, so that nobody can find one by trying.
    if url.contains("/api/webhook/") {
        " It answered a test message, as Home Assistant does for a wrong id too: see that your automation has run."
    } else {
        " It took a test message."
    }
}

async fn test(client: &Client, id: Option<String>) -> Result<(), CommandError> {
    let targets = request(client, AddTargetRequest::Test(id)).await?;
    if targets.is_empty() {
        return Err(CommandError::new("there are no targets").next(NO_TARGETS));
    }
    let has_failed = targets.iter().any(|target| target.failure.is_some());
    Screen::stdout().print_lines(table(targets, "sent"))?;
    if has_failed {
        let next = "check the node's network; if the URL has changed, remove the target and add it again";
        return Err(CommandError::new("a test message did not arrive").next(next));
    }
    Ok(())
}

async fn request(client: &Client, request: AddTargetRequest) -> Result<Vec<TargetSummary>, CommandError> {
    Ok(send(client, request).await?)
}

async fn send(client: &Client, request: AddTargetRequest) -> Result<Vec<TargetSummary>, ClientError> {
    let body = json!(request);
    serde_json::from_value(client.post("/skein/v1/notify", &body).await?).map_err(ClientError::OtherVersion)
}

fn table(targets: Vec<TargetSummary>, well: &str) -> Vec<String> {
    let mut table = Table::new(&["ID", "HOST", "FORMAT", "STATE"]);
    for target in targets {
        let state = target.failure.map_or_else(|| well.to_owned(), |reason| format!("fails: {reason}"));
        table.rows.push(vec![target.id, target.host + &target.hint, target.format, state]);
    }
    table.lines()
}

/// Reads a file, or else a line of stdin.
fn read_url(file: Option<&Path>) -> Result<String, CommandError> {
    let read = match file {
        Some(path) => File::open(path).and_then(|file| text_file::read_from(file.take(MAX_READ_BYTES))),
        None => {
            if io::stdin().is_terminal() {
                // Stderr may be closed.
                let _ = io::stderr().write_all(b"URL: ");
            }
            let mut line = String::new();
            io::stdin().lock().take(MAX_READ_BYTES).read_line(&mut line).map(|_| line)
        }
    };
    // The path is not repeated: it may be the URL, given to the wrong flag.
    read.map_err(|error| {
        CommandError::usage(format!("cannot read the URL: {error}")).next("check the file or the pipe")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_of_home_assistant_is_not_called_a_delivery() {
        assert!(after_test("http://home.lan:8123/api/webhook/alarm").contains("for a wrong id too"));
        assert_eq!(after_test("https://discord.example/api/webhooks/1/a"), " It took a test message.");
    }
}
