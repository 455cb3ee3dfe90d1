//! The programs of this workspace that tests run: where they are, built again if need be.

use std::path::PathBuf;
use std::process::Command;

use crate::failure::{LabError, LabResult, ensure};

/// The features that `tests/support/environment` names.
const AS_FOR_TESTS: [&str; 2] = ["--workspace", "--features=skein-workspace-hack/injected-bugs"];

/// The lab's name in its package.
const INSTALLED_NAME: &str = "skein-lab";

/// Whether this program was installed from a package, so that there is no checkout to build in.
pub fn is_installed() -> bool {
    std::env::current_exe().is_ok_and(|program| program.ends_with(INSTALLED_NAME))
}

/// The command by which a user runs the lab.
pub fn lab_name() -> &'static str {
    if is_installed() { INSTALLED_NAME } else { "lab" }
}

/// The program under test: what the environment's `variable` names, or else the one in the target directory that the
/// program which asks was built into.
///
/// # Errors
/// When the variable names no file, or the program cannot be built.
pub fn program(variable: &str, name: &str) -> LabResult<PathBuf> {
    if let Some(path) = std::env::var_os(variable).map(PathBuf::from) {
        ensure(path.is_file(), || format!("{variable} names {}, which is no file", path.display()))?;
        return Ok(path);
    }
    if is_installed() {
        let missing = || LabError::new(format!("there is no {name} on the PATH; install it, or name it with --skein"));
        return find(name).ok_or_else(missing);
    }
    let nowhere = || LabError::new(format!("this program is in no target directory; name a {name} by {variable}"));
    let built = profile_directory().ok_or_else(nowhere)?;
    let target = built.parent().ok_or_else(nowhere)?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--bin", name, "--target-dir"]).arg(target);
    match built.file_name().and_then(|profile| profile.to_str()).ok_or_else(nowhere)? {
        "lab" => build.args(AS_FOR_TESTS).arg("--profile=lab"),
        "debug" => build.args(AS_FOR_TESTS),
        profile => build.args(["--package", "skein-cli", "--profile", profile]),
    };
    forget_this_package(&mut build);
    crate::netns::run(build.current_dir(env!("CARGO_MANIFEST_DIR")))?;
    Ok(built.join(name))
}

/// The directory such as `TARGET/lab` that cargo has built this program in. A test is further below it than a tool.
pub fn profile_directory() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    program.ancestors().find(|directory| directory.join(".cargo-lock").exists()).map(PathBuf::from)
}

/// Clears cargo's package variables, which build scripts would see as a change that forces rebuilds.
pub fn forget_this_package(build: &mut Command) {
    let own = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") || name == "OUT_DIR";
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(own)) {
        build.env_remove(name);
    }
}

/// Where `program` is, on the PATH or where Debian keeps what root calls.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let administrative = ["/usr/sbin", "/sbin", "/usr/local/sbin"].map(PathBuf::from);
    std::env::split_paths(&path)
        .chain(administrative)
        .map(|directory| directory.join(program))
        .find(|candidate| candidate.is_file())
}
