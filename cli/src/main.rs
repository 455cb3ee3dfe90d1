//! The `skein` binary, a thin wrapper around this crate's library.

use std::process::ExitCode;

fn main() -> ExitCode {
    // One live allocation keeps a whole huge page resident. This is what `MIMALLOC_ALLOW_THP=0` does; a failure only costs memory.
    #[cfg(target_os = "linux")]
    if std::env::var_os("MIMALLOC_ALLOW_THP").is_none() {
        let _ = nix::sys::prctl::set_thp_disable(true);
    }
    skein_cli::main()
}
