//! The page's terminal. The emulator runs here, so the page only sends keys and draws the rows that changed.

use std::num::NonZeroU16;
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};
use tokio_tungstenite::tungstenite::Message;
use vt100::{Cell, Color, Parser};

use super::sockets::Socket;
use crate::client::{Client, ClientError, Output, Session, SessionInput};

/// The largest screen; a larger one is cut to it.
const MAX_COLUMNS: u16 = 500;
const MAX_ROWS: u16 = 200;
/// How many lines above the screen are kept.
const SCROLLBACK: usize = 1000;
/// The least time between two pictures.
const FRAME: Duration = Duration::from_millis(25);
/// How many inputs may wait for a program that does not read; further ones are dropped, as a full terminal does.
const MAX_WAITING: usize = 1024;

/// A message of the page.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum FromPage {
    /// Columns and rows.
    Size(u16, u16),
    Input(String),
    /// How many lines back to look.
    Scroll(usize),
}

/// Runs the command of an `exec` path. Returns how it ended, for the user.
///
/// # Errors
/// When it cannot be started, or its connection breaks.
pub(super) async fn run(socket: &mut Socket, client: &Client, path: &str) -> Result<String, ClientError> {
    let Session { input, mut output } = client.exec(path).await?;
    let (to_command, waiting) = mpsc::channel(MAX_WAITING);
    tokio::spawn(pass_on(waiting, input));
    let (mut screen, mut frame, mut is_changed) = (Screen::new(), interval(FRAME), false);
    frame.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = frame.tick(), if is_changed => {
                is_changed = false;
                // A closed socket ends the loop below.
                let _ = socket.send(Message::text(screen.changes().to_string())).await;
                continue;
            }
            output = output.next() => match output? {
                Output::Stdout(bytes) | Output::Stderr(bytes) => screen.parser.process(&bytes),
                Output::Exited(code) => {
                    let _ = socket.send(Message::text(screen.changes().to_string())).await;
                    return Ok(if code == 0 { String::new() } else { format!("exit code {code}") });
                }
            },
            message = socket.next() => match message {
                Some(Ok(Message::Text(text))) => {
                    if let Ok(message) = serde_json::from_str(&text) {
                        let _ = to_command.try_send(screen.follow(message));
                    }
                }
                Some(Ok(Message::Close(_)) | Err(_)) | None => return Ok(String::new()),
                Some(Ok(_)) => {}
            },
        }
        is_changed = true;
    }
}

async fn pass_on(mut waiting: mpsc::Receiver<FromPage>, mut input: SessionInput) {
    while let Some(message) = waiting.recv().await {
        match message {
            FromPage::Size(columns, rows) => input.resize((columns, rows)).await,
            FromPage::Input(text) => input.write(text.as_bytes()).await,
            FromPage::Scroll(_) => {}
        }
    }
}

/// The emulator, and the rows that the page has.
struct Screen {
    parser: Parser,
    sent: Vec<Value>,
}

fn within(length: u16, most: u16) -> NonZeroU16 {
    // A wide character needs two columns.
    NonZeroU16::new(length.clamp(2, most)).unwrap_or(NonZeroU16::MIN)
}

impl Screen {
    fn new() -> Self {
        Screen { parser: Parser::new(within(24, MAX_ROWS), within(80, MAX_COLUMNS), SCROLLBACK), sent: Vec::new() }
    }

    /// Applies a message, and returns it as the command should get it.
    fn follow(&mut self, message: FromPage) -> FromPage {
        match message {
            FromPage::Size(columns, rows) => {
                let (columns, rows) = (within(columns, MAX_COLUMNS), within(rows, MAX_ROWS));
                self.parser.set_size(rows, columns);
                return FromPage::Size(columns.get(), rows.get());
            }
            FromPage::Scroll(lines) => self.parser.screen_mut().set_scrollback(lines),
            FromPage::Input(_) => self.parser.screen_mut().set_scrollback(0),
        }
        message
    }

    /// The message with the rows that differ from the page's.
    fn changes(&mut self) -> Value {
        let screen = self.parser.screen();
        let (rows, columns) = (screen.size().0.get(), screen.size().1.get());
        let (row, column) = screen.cursor_position();
        let cursor = (!screen.hide_cursor() && screen.scrollback() == 0).then_some((row, column.min(columns - 1)));
        let row = |row| {
            spans((0..columns).filter_map(|column| Some((screen.cell(row, column)?, cursor == Some((row, column))))))
        };
        let now: Vec<Value> = (0..rows).map(row).collect();
        let changed: Vec<_> =
            now.iter().enumerate().filter(|(index, row)| self.sent.get(*index) != Some(row)).collect();
        let message = json!({
            "rows": changed, "height": rows, "cursor": cursor, "scroll": screen.scrollback(),
            "applicationCursor": screen.application_cursor(), "bracketedPaste": screen.bracketed_paste(),
        });
        self.sent = now;
        message
    }
}

/// A row's runs of cells that look alike. Each cell comes with whether the cursor is on it.
fn spans<'a>(cells: impl Iterator<Item = (&'a Cell, bool)>) -> Value {
    let mut runs: Vec<(Map<String, Value>, String)> = Vec::new();
    for (cell, has_cursor) in cells.filter(|(cell, _)| !cell.is_wide_continuation()) {
        let colour = |colour| match colour {
            Color::Default => None,
            Color::Idx(index) => Some(json!(index)),
            Color::Rgb(red, green, blue) => Some(json!(format!("#{red:02x}{green:02x}{blue:02x}"))),
        };
        let flags = [
            ("bold", cell.bold()),
            ("italic", cell.italic()),
            ("underline", cell.underline()),
            ("inverse", cell.inverse()),
            ("cursor", has_cursor),
        ];
        let flags = flags.map(|(name, is_set)| (name, is_set.then_some(Value::Bool(true))));
        let look = [("fg", colour(cell.fgcolor())), ("bg", colour(cell.bgcolor()))].into_iter().chain(flags);
        let look = look
            .filter_map(|(name, value)| Some((value?, name)))
            .map(|(value, name)| (name.to_owned(), value))
            .collect();
        let text = if cell.has_contents() { cell.contents() } else { " " };
        match runs.last_mut() {
            Some((last, run)) if *last == look => run.push_str(text),
            _ => runs.push((look, text.to_owned())),
        }
    }
    let span = |(mut look, text): (Map<String, Value>, String)| {
        look.insert("text".to_owned(), text.into());
        Value::Object(look)
    };
    runs.into_iter().map(span).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_page_gets_the_changed_rows_as_styled_text() {
        let mut screen = Screen::new();
        screen.follow(serde_json::from_str(r#"{"size": [6, 2]}"#).unwrap());
        screen.parser.process("<\x1b[1;31m界\x1b[m".as_bytes());
        let first = json!([{"text": "<"}, {"text": "界", "fg": 1, "bold": true}, {"text": " ", "cursor": true}, {"text": "  "}]);
        assert_eq!(screen.changes()["rows"], json!([[0, first], [1, [{"text": "      "}]]]));
        screen.parser.process(b"x");
        assert_eq!(screen.changes()["rows"].as_array().unwrap().len(), 1);
        screen.follow(FromPage::Size(0, u16::MAX));
        assert_eq!(screen.changes()["height"], MAX_ROWS);
    }
}
