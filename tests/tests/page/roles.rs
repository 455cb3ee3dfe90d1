//! Users with different roles log in by password. The steps are in `tests/suites/browser/roles.mjs`.

use skein_tests::cluster::Cluster;
use skein_tests::failure::{LabError, LabResult};
use skein_tests::lab::Lab;

use super::driver::{run_script, unknown_request};
use super::script;
use crate::login::{PASSWORD, local_origin};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites/browser/roles.mjs");

#[test]
fn each_role_visits_every_page_and_does_what_it_allows() -> LabResult<()> {
    let mut cluster = Cluster::form(Lab::build(1, 1)?, 1)?;
    browse(&mut cluster).map_err(|failure| LabError::new(format!("{failure}\n{}", cluster.evidence())))
}

fn browse(cluster: &mut Cluster) -> LabResult<()> {
    let mut node = script(cluster, SCRIPT)?;
    node.arg(local_origin(cluster, 1)).arg(PASSWORD);
    run_script(cluster, node, |_, name, _| unknown_request(name))
}
