//! The network's process alone, for the tests of this crate: the product runs it as a command of its own.

use std::path::PathBuf;

fn main() {
    let directory = std::env::args_os().nth(1).map(PathBuf::from).unwrap_or_default();
    let Err(error) = skein_network::process::run(&directory);
    eprintln!("{error}");
    std::process::exit(1);
}
