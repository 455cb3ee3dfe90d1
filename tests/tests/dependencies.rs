//! Dependencies run one way, as ARCHITECTURE.md draws them, and an edit of a feature recompiles little.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde::Deserialize;
use skein_tests::failure::{Failure, Outcome, ensure};

const ARCHITECTURE: &str = include_str!("../../ARCHITECTURE.md");
/// The crates that are no part of the product.
const TOOLS: [&str; 4] = ["fuzz", "model-check", "tests", "workspace-hack"];

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
}

/// Each crate with those that it or its tests use, without the prefix `skein-`.
type Graph = BTreeMap<String, BTreeSet<String>>;

fn graph() -> Outcome<Graph> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let arguments = ["metadata", "--no-deps", "--format-version", "1"];
    let output = Command::new(cargo).args(arguments).current_dir(env!("CARGO_MANIFEST_DIR")).output()?;
    ensure(output.status.success(), || String::from_utf8_lossy(&output.stderr).into_owned())?;
    let Metadata { packages } = serde_json::from_slice(&output.stdout)?;
    let own = |name: &str| name.strip_prefix("skein-").filter(|name| !TOOLS.contains(name)).map(str::to_owned);
    let used_by = |package: &Package| package.dependencies.iter().filter_map(|used| own(&used.name)).collect();
    Ok(packages.iter().filter_map(|package| Some((own(&package.name)?, used_by(package)))).collect())
}

/// The crates that an edit of one recompiles beside it.
fn dependents<'a>(graph: &'a Graph, edited: &'a str) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut pending = vec![edited];
    while let Some(name) = pending.pop() {
        for (user, used) in graph {
            if used.contains(name) && found.insert(user.as_str()) {
                pending.push(user);
            }
        }
    }
    found
}

#[test]
fn crates_use_only_lower_rows() -> Outcome<()> {
    let mut blocks = ARCHITECTURE.split("```").filter_map(|block| block.strip_prefix("text\n"));
    let drawing =
        blocks.find(|block| block.starts_with("cli\n")).ok_or_else(|| Failure::new("no drawing of the crates"))?;
    let rows: BTreeMap<&str, usize> = drawing
        .lines()
        .enumerate()
        .flat_map(|(row, line)| line.split_whitespace().map(move |name| (name, row)))
        .collect();
    let graph = graph()?;
    assert_eq!(Vec::from_iter(rows.keys()), Vec::from_iter(graph.keys()), "ARCHITECTURE.md must draw each crate");
    for (user, used) in &graph {
        for name in used {
            assert!(rows[name.as_str()] > rows[user.as_str()], "{user} uses {name}, which is not drawn below it");
        }
    }
    Ok(())
}

#[test]
fn features_are_leaves() -> Outcome<()> {
    let graph = graph()?;
    for feature in ["ended", "graphs", "inspect", "page", "docker-socket", "undo"] {
        assert_eq!(dependents(&graph, feature), BTreeSet::from(["cli", "node"]), "{feature}");
    }
    // The plan of an undo, the sentences of the status, the page's files, Compose, and all that a controller is part of.
    for edited in ["history", "status", "web", "compose", "core"] {
        let recompiled = dependents(&graph, edited);
        assert!(recompiled.contains("cli"), "{edited} is no part of the program");
        assert!(!recompiled.contains("api") && !recompiled.contains("runtime"), "{edited}: {recompiled:?}");
    }
    Ok(())
}
