//! The daemon's logging to stderr: the level filter and the panic hook.

use std::io::{IsTerminal as _, Write as _};
use std::panic::PanicHookInfo;
use std::str::FromStr as _;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use crate::failure::Failure;

/// Crates whose panics on malicious input are caught by their callers, and do not indicate a fault in this node.
const CONTAINED: [&str; 2] = ["automerge-", "hexane-"];
/// The libraries' log levels when a bare level is given.
const QUIET: &str = "libp2p=error,yamux=error,multistream=error,hyper=error,h2=error,rustls=error,bollard=error,automerge=error,boringtun=off";

/// Begins to log to stderr. `level` is a level, or directives such as `info,skein_node=debug`.
///
/// # Errors
/// When it is neither.
pub(crate) fn start(level: &str) -> Result<(), Failure> {
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter(level)?)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        // The target only helps when debugging.
        .with_target(level != "info" && level != "warn" && level != "error");
    // Fails only if a subscriber is already installed, which then stays.
    let _ = subscriber.try_init();
    Ok(())
}

/// Reports each panic as one line: in the daemon's log, or on stderr if logging is not set up.
pub(crate) fn install_panic_hook() {
    std::panic::set_hook(Box::new(|info| {
        let (place, panic_message) = (place(info), panic_message(info));
        if CONTAINED.iter().any(|name| place.contains(name)) {
            tracing::debug!(%place, said = %panic_message, "a bad change made the merge library panic; it is refused");
        } else if tracing::dispatcher::has_been_set() {
            tracing::error!(%place, said = %panic_message, "a defect in skein; please report it");
        } else {
            let _ =
                writeln!(std::io::stderr(), "skein: a defect in skein: {panic_message} ({place}); please report it");
        }
    }));
}

/// A bare level applies to skein itself; libraries then log only problems.
fn filter(level: &str) -> Result<EnvFilter, Failure> {
    let wrong = |why: String| {
        Failure::usage(format!("log: {why}"))
            .next("use error, warn, info, debug or trace, or directives such as info,skein_node=debug")
    };
    let is_level = |word: &str| !word.is_empty() && LevelFilter::from_str(word).is_ok();
    // A word alone would be taken for the name of a module, and nothing but that module would log.
    if let Some(word) = level.split(',').find(|word| !word.contains('=') && !is_level(word)) {
        return Err(wrong(format!("\"{word}\" is not a log level")));
    }
    let directives = if is_level(level) { format!("{level},{QUIET}") } else { level.to_owned() };
    EnvFilter::builder().parse(&directives).map_err(|error| wrong(format!("\"{level}\": {error}")))
}

fn place(info: &PanicHookInfo<'_>) -> String {
    info.location().map_or_else(|| "somewhere".to_owned(), |at| format!("{}:{}", at.file(), at.line()))
}

fn panic_message(info: &PanicHookInfo<'_>) -> String {
    info.payload_as_str().unwrap_or("no message").replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_directives_are_taken_and_nonsense_is_not() {
        for right in ["error", "info", "trace", "info,skein_node=debug", "skein_core=trace"] {
            assert!(filter(right).is_ok(), "{right}");
        }
        for wrong in ["loud", "skein_node=chatty", "a=b=c", "info,chatty", ""] {
            assert!(filter(wrong).is_err(), "{wrong}");
        }
    }
}
