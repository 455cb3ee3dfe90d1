//! The dashboard restores projects from backups, and reports what has come of a change and why something fails. The steps are in
//! `tests/suites/browser/outcomes.mjs`.

use skein_tests::cluster::Cluster;
use skein_tests::failure::{LabError, LabResult};
use skein_tests::lab::Lab;
use skein_tests::registry::shell;
use skein_tests::replicas::all_vote;

use super::driver::{run_script, unknown_request};
use super::script;
use super::tunnel::link;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites/browser/outcomes.mjs");

#[test]
fn projects_are_restored_and_results_and_reasons_are_true() -> LabResult<()> {
    let mut cluster = Cluster::form(Lab::build(2, 1)?, 2)?;
    browse(&mut cluster).map_err(|failure| LabError::new(format!("{failure}\n{}", cluster.evidence())))
}

fn browse(cluster: &mut Cluster) -> LabResult<()> {
    all_vote(cluster)?;
    let mut node = script(cluster, SCRIPT)?;
    node.arg(link(cluster, &[])?).arg(cluster.lab().host(1).directory.join("backups"));
    run_script(cluster, node, |cluster, name, argument| match (name, argument) {
        ("on-h2", command) => shell(cluster.lab().host(2), command).map(drop),
        ("stop", "h2") => cluster.daemon(2).stop(),
        _ => unknown_request(name),
    })
}
