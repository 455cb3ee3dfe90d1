//! Embeds the files of `site/`.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::{env, fs, io};

#[expect(clippy::disallowed_methods, reason = "the crate is pure, and its build is not")]
fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=site");
    let mut names: Vec<String> = Vec::new();
    for entry in fs::read_dir("site")? {
        names.extend(entry?.file_name().into_string().ok().filter(|name| !name.starts_with('.')));
    }
    names.sort_unstable();
    let mut table = String::new();
    for name in names {
        let _ =
            writeln!(table, "({name:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/site/\", {name:?}))),");
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    fs::write(out.join("site.rs"), format!("&[{table}]"))
}
