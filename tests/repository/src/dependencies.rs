//! A crate's directory determines its layer. Dependencies point downwards, and the lower layers do no IO.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;

use crate::ROOT;

/// From the top down, as ARCHITECTURE.md draws them. A crate may depend on its own layer and on later ones.
const LAYERS: [&[&str]; 13] = [
    &["tests", "tests/*"],
    &["cli", "cli/*"],
    &["node"],
    &["node/features/*"],
    &["node/server/*"],
    &["node/host/*", "gossip/net"],
    &[TOP_PURE_DIR, "netsim/*"],
    &["node/apps/*"],
    &["node/logic/*"],
    &["node/k8s/*"],
    &["node/base/*"],
    &["crdt-state", "gossip"],
    &["node/base/primitives"],
];
/// This layer and all below it do no IO.
const TOP_PURE_DIR: &str = "netsim";
/// Libraries that open sockets or files, run tasks, or drive engines.
const IO_LIBRARIES: [&str; 8] = ["axum", "bollard", "hyper", "libp2p", "mio", "redb", "rustls", "tokio"];

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    manifest_path: PathBuf,
    /// Includes the dependencies of tests.
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    path: Option<PathBuf>,
}

impl Package {
    fn layer(&self) -> usize {
        layer_of(self.manifest_path.parent().unwrap())
    }

    fn is_pure(&self) -> bool {
        self.layer() >= layer_of(&Path::new(ROOT).join(TOP_PURE_DIR))
    }
}

fn layer_of(dir: &Path) -> usize {
    let dir = dir.canonicalize().unwrap();
    let dir = dir.strip_prefix(Path::new(ROOT).canonicalize().unwrap()).unwrap();
    let patterns = [dir.to_owned(), dir.with_file_name("*")];
    let layer = LAYERS.iter().rposition(|layer| layer.iter().any(|pattern| patterns.contains(&PathBuf::from(pattern))));
    layer.unwrap_or_else(|| panic!("{} is in no layer; see ARCHITECTURE.md", dir.display()))
}

fn cargo(arguments: &str) -> String {
    let output = Command::new(env!("CARGO")).args(arguments.split(' ')).current_dir(ROOT).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn packages() -> Vec<Package> {
    serde_json::from_str::<Metadata>(&cargo("metadata --no-deps --format-version 1")).unwrap().packages
}

/// The names of all crates that the selected packages are built with, excluding dev-dependencies.
fn tree(selection: &str) -> BTreeSet<String> {
    let text = cargo(&format!("tree --prefix none --edges normal,build {selection}"));
    text.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

fn io_libraries(selection: &str) -> Vec<&'static str> {
    let tree = tree(selection);
    IO_LIBRARIES
        .into_iter()
        .filter(|library| tree.iter().any(|name| name.split('-').next() == Some(*library)))
        .collect()
}

/// The product's crates that an edit of one crate recompiles.
fn dependents<'a>(packages: &'a [Package], edited: &'a str) -> BTreeSet<&'a str> {
    let mut dependents = BTreeSet::new();
    let mut pending = vec![edited];
    while let Some(name) = pending.pop() {
        for package in packages.iter().filter(|package| package.layer() > 0) {
            if package.dependencies.iter().any(|dependency| dependency.name == name)
                && dependents.insert(package.name.as_str())
            {
                pending.push(&package.name);
            }
        }
    }
    dependents
}

#[test]
fn dependencies_point_downwards() {
    for package in packages() {
        for Dependency { name, path } in &package.dependencies {
            let Some(path) = path else { continue };
            assert!(
                layer_of(path) >= package.layer(),
                "{} depends on {name}, which is in a higher layer",
                package.name
            );
        }
    }
}

#[test]
fn features_are_leaves() {
    let packages = packages();
    for feature in [
        "skein-containers",
        "skein-docker-socket",
        "skein-graphs",
        "skein-inspect",
        "skein-mounted-files",
        "skein-operations",
        "skein-dashboard-api",
        "skein-passwords",
        "skein-undo",
        "skein-upgrade",
    ] {
        assert_eq!(dependents(&packages, feature), BTreeSet::from(["skein-cli", "skein-node"]), "{feature}");
    }
    // These change often, and the API and the runtimes take longest to compile.
    for edited in ["skein-history", "skein-status", "skein-web", "skein-compose", "skein-core"] {
        let recompiled = dependents(&packages, edited);
        assert!(recompiled.contains("skein-cli"), "{edited} is not part of the program");
        assert!(!recompiled.contains("skein-api") && !recompiled.contains("skein-runtime"), "{edited}: {recompiled:?}");
    }
}

#[test]
fn pure_layers_use_no_io_library() {
    // Guards against a misspelt name.
    assert_eq!(io_libraries("-p skein-node"), IO_LIBRARIES);
    let pure: Vec<String> =
        packages().iter().filter(|package| package.is_pure()).map(|package| format!("-p {}", package.name)).collect();
    let libraries = io_libraries(&pure.join(" "));
    assert!(libraries.is_empty(), "a pure crate depends on {libraries:?}; `cargo tree -i NAME` shows which");
}

#[test]
fn pure_layers_have_the_pure_lints() {
    for package in packages() {
        // Clippy uses the nearest configuration.
        let config = package.manifest_path.ancestors().find_map(|dir| dir.join("clippy.toml").canonicalize().ok());
        assert_eq!(config.unwrap().ends_with("clippy-pure.toml"), package.is_pure(), "{}", package.name);
    }
}

#[test]
fn client_excludes_the_daemon() {
    const DAEMON_ONLY: [&str; 10] = [
        "skein-api",
        "skein-node",
        "skein-runtime",
        "skein-images",
        "skein-kernel",
        "skein-network",
        "skein-pki",
        "libp2p",
        "bollard",
        "rustls-platform-verifier",
    ];
    let tree = tree("-p skein-client");
    assert!(tree.contains("skein-compose"), "{tree:?}");
    for name in DAEMON_ONLY {
        assert!(!tree.contains(name), "skein-client depends on {name}");
    }
}

#[test]
fn injected_bugs_are_off_by_default() {
    let has_injected_bugs =
        |selection: &str| cargo(&format!("tree --edges normal --format {{f}} {selection}")).contains("injected-bugs");
    assert!(!has_injected_bugs("--workspace"));
    assert!(has_injected_bugs("-p skein-netsim --features injected-bugs"));
}

#[test]
fn cargo_test_reuses_the_build_of_cargo_run() {
    let features = |edges: &str| -> BTreeSet<String> {
        let text = cargo(&format!("tree --color never --prefix none --format {{p}}[{{f}}] --edges {edges}"));
        text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    };
    let rebuilt = &features("normal,build") - &features("normal,build,dev");
    assert!(
        rebuilt.is_empty(),
        "tests enable more features of {rebuilt:?}; enable those in tests/repository/Cargo.toml"
    );
}
