//! `notify`: adds, lists, removes and tests the targets of notifications.

use std::fs::File;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::path::Path;

use serde_json::json;
use skein_client::text_file;
use skein_status::notify::{Listed, MAX_URL_BYTES, Request, Target};

use crate::args::notify::NotifyVerb;
use crate::client::{Client, ClientError};
use crate::failure::Failure;
use crate::screen::{Screen, print_items};
use crate::table::Table;

const NO_TARGETS: &str = "add one: skein notify add https://ntfy.sh/TOPIC";
/// Enough to tell that a URL is too long.
const MAX_READ_BYTES: u64 = 2 * MAX_URL_BYTES as u64;

/// Runs one of the verbs.
///
/// # Errors
/// When the URL or the id is wrong, or a test message does not arrive.
pub(crate) async fn run(client: Client, verb: NotifyVerb) -> Result<(), Failure> {
    let lines: Vec<String> = match verb {
        NotifyVerb::Add { url, file, format, no_test } => {
            let url = url.filter(|url| url != "-").map_or_else(|| read_url(file.as_deref()), Ok)?;
            Target::new(&url, format).map_err(Failure::usage)?;
            let tested = if no_test { "" } else { after_test(&url) };
            let added = ask(&client, Request::Add { url, format, test: !no_test }).await?;
            added
                .iter()
                .map(|it| format!("Added {} as {}, in the format {}.{tested}", it.host, it.id, it.format))
                .collect()
        }
        NotifyVerb::Remove { id } => {
            let removed = ask(&client, Request::Remove(id)).await?;
            removed.iter().map(|it| format!("Removed {} ({}).", it.id, it.host)).collect()
        }
        NotifyVerb::List(output) => match ask(&client, Request::List).await? {
            targets if output.is_json() => return print_items(&targets),
            targets if targets.is_empty() => vec![format!("There are no targets; {NO_TARGETS}")],
            targets => table(targets, "ok"),
        },
        NotifyVerb::Test { id } => return test(&client, id).await,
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

async fn test(client: &Client, id: Option<String>) -> Result<(), Failure> {
    let targets = ask(client, Request::Test(id)).await?;
    if targets.is_empty() {
        return Err(Failure::new("there are no targets").next(NO_TARGETS));
    }
    let has_failed = targets.iter().any(|target| target.failure.is_some());
    Screen::stdout().print_lines(table(targets, "sent"))?;
    if has_failed {
        let next = "check this machine's network; if the URL has changed, remove the target and add it again";
        return Err(Failure::new("a test message did not arrive").next(next));
    }
    Ok(())
}

async fn ask(client: &Client, request: Request) -> Result<Vec<Listed>, Failure> {
    let body = json!(request);
    Ok(serde_json::from_value(client.post("/skein/v1/notify", &body).await?).map_err(ClientError::OtherVersion)?)
}

fn table(targets: Vec<Listed>, well: &str) -> Vec<String> {
    let mut table = Table::new(&["ID", "HOST", "FORMAT", "STATE"]);
    for target in targets {
        let state = target.failure.map_or_else(|| well.to_owned(), |why| format!("fails: {why}"));
        table.rows.push(vec![target.id, target.host, target.format, state]);
    }
    table.lines()
}

/// Reads a file, or else a line of stdin.
fn read_url(file: Option<&Path>) -> Result<String, Failure> {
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
    read.map_err(|error| Failure::usage(format!("cannot read the URL: {error}")).next("check the file or the pipe"))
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
