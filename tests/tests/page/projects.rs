//! A Compose project that is pasted into the page is updated to an image that migrates its data and crashes, and is taken back.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use serde_json::json;
use skein_tests::cluster::Cluster;
use skein_tests::copies::all_vote;
use skein_tests::failure::{Failure, Outcome, ensure};
use skein_tests::image;
use skein_tests::lab::Lab;
use skein_tests::registry::shell;
use skein_tests::steps::say;

use super::{USERS, links, script, write_kubeconfigs};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites/browser/projects.mjs");
const MEMBERS: usize = 3;

#[test]
fn one_button_brings_the_old_version_back_with_its_rows_on_both_classes() -> Outcome<()> {
    let mut cluster = Cluster::form(Lab::build(MEMBERS, 1)?, MEMBERS)?;
    browse(&cluster).map_err(|failure| Failure::new(format!("{failure}\n{}", cluster.evidence())))
}

fn browse(cluster: &Cluster) -> Outcome<()> {
    for number in cluster.members() {
        let engine = cluster.lab().host(number).engine()?;
        for version in [1, 2] {
            engine.derive(&format!("notes:{version}"), image::NAME, &format!("ENV VERSION={version}"))?;
        }
    }
    all_vote(cluster)?;
    let users = &USERS[..2];
    write_kubeconfigs(cluster, users)?;
    let home = cluster.lab().host(1);
    let mut node = script(cluster, SCRIPT)?;
    for (user, _) in users {
        node.arg(links(cluster, user)?.0);
    }
    let mut node = node.arg(home.directory.join("notes")).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let (mut answers, asked) =
        node.stdin.take().zip(node.stdout.take()).ok_or_else(|| Failure::new("node has no pipes"))?;
    for line in BufReader::new(asked).lines() {
        let line = line?;
        match line.strip_prefix("@run ") {
            Some(command) => writeln!(answers, "{}", json!(shell(home, command)?))?,
            None => say(&format!("   {line}")),
        }
    }
    let status = node.wait()?;
    ensure(status.success(), || format!("the script ended with {status}"))
}
