//! A laptop with kubeconfigs looks at a cluster of five hosts: with the command line, and with Chromium through `skein ui`.
//! What the browser does is in `tests/suites/browser/`. Its screenshots stay in `SKEIN_SCREENSHOTS`, if that names a directory.

use std::cell::RefCell;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use skein_tests::cluster::Cluster;
use skein_tests::daemon::{self, StartOptions};
use skein_tests::failure::{LabError, LabResult, ensure};
use skein_tests::lab::{Host, Lab};
use skein_tests::lan_name;
use skein_tests::steps::Steps;
use skein_tests::wait::eventually;

use self::driver::{run_script, unknown_request};

mod admin;
mod bookmark;
mod driver;
mod first_hour;
mod night;
mod outcomes;
mod projects;
mod roles;
mod tunnel;
mod verbs;

const LAPTOP: usize = 6;
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/suites/browser/page.mjs");
/// Where `tests/install` puts what the script needs.
const MODULES: &str = "/usr/local/lib/skein/browser";
/// How long the script may take, in seconds.
const PATIENCE_S: &str = "900";
/// How long the nodes may take to announce the dashboard's name.
const NAME_PATIENCE: Duration = Duration::from_secs(30);
/// Each user, and the flags of their kubeconfig.
const USERS: [(&str, &[&str]); 3] = [
    ("admin", &[]),
    ("vera", &["--user", "vera", "--role", "view", "--certificate"]),
    ("ed", &["--user", "ed", "--role", "edit", "--namespace", "shop"]),
];

#[test]
fn a_laptop_sees_and_runs_the_cluster_with_its_users_rights() -> LabResult<()> {
    let cluster = Cluster::form(Lab::build(5, 1)?, 5)?;
    cluster.namespace("shop")?;
    write_kubeconfigs(&cluster, &USERS)?;
    let (cluster, mut steps) = (RefCell::new(cluster), Steps::from_theme("the page and the command line"));
    steps.run("the command line", || verbs::all(&cluster.borrow()), || cluster.borrow_mut().evidence());
    steps.run("the page", || browse(&mut cluster.borrow_mut()), || cluster.borrow_mut().evidence());
    steps.end()
}

/// The host after the members.
fn laptop(cluster: &Cluster) -> &Host {
    cluster.lab().host(cluster.lab().hosts().len())
}

fn write_kubeconfigs(cluster: &Cluster, users: &[(&str, &[&str])]) -> LabResult<()> {
    for &(user, flags) in users {
        let kubeconfig = StartOptions::on(cluster.lab().host(1)).skein_output(&[&["kubeconfig"], flags].concat())?;
        std::fs::write(laptop(cluster).directory.join(user), kubeconfig)?;
    }
    Ok(())
}

/// A script of the browser on the laptop, with the directory for its screenshots as its first argument.
fn script(cluster: &Cluster, path: &str) -> LabResult<Command> {
    let laptop = laptop(cluster);
    let screenshots =
        std::env::var_os("SKEIN_SCREENSHOTS").map_or_else(|| laptop.directory.join("screenshots"), PathBuf::from);
    std::fs::create_dir_all(&screenshots)?;
    let mut node = laptop.netns.command("timeout");
    node.args([PATIENCE_S, "node", path]).arg(screenshots).env("SKEIN_BROWSER_MODULES", MODULES);
    Ok(node)
}

/// `skein` on the laptop, as a user.
fn skein(cluster: &Cluster, user: &str) -> LabResult<Command> {
    let laptop = laptop(cluster);
    let mut skein = laptop.netns.command(daemon::binary()?);
    skein.env("KUBECONFIG", laptop.directory.join(user)).env_remove("SKEIN_DATA_DIR").stdin(Stdio::null());
    Ok(skein)
}

/// Starts `skein ui`, which ends with the lab, and returns its link and, by address, that for a phone.
fn links(cluster: &Cluster, user: &str) -> LabResult<(String, String)> {
    let mut ui = skein(cluster, user)?.args(["ui", "--no-browser"]).stdout(Stdio::piped()).spawn()?;
    let out = ui.stdout.take().ok_or_else(|| LabError::new("skein ui has no pipe"))?;
    let mut printed: Vec<String> = Vec::new();
    for line in BufReader::new(out).lines() {
        let line = line?;
        ensure(!line.starts_with("A phone cannot"), || line.clone())?;
        if let Some(phone) = line.strip_prefix("If it does not find that name: ") {
            let is_named = printed.iter().any(|line| line.starts_with("https://skein.local:"));
            ensure(is_named, || format!("skein ui printed no link to skein.local: {printed:?}"))?;
            return Ok((printed.remove(0), phone.to_owned()));
        }
        printed.push(line);
    }
    Err(LabError::new(format!("skein ui printed no links: {printed:?}")))
}

fn browse(cluster: &mut Cluster) -> LabResult<String> {
    let laptop = cluster.lab().host(LAPTOP);
    let mut node = script(cluster, SCRIPT)?;
    let links = USERS.iter().map(|(user, _)| links(cluster, user)).collect::<LabResult<Vec<_>>>()?;
    node.args(links.iter().map(|(link, _)| link)).arg(&links[0].1);
    let host = cluster.lab().host(1);
    eventually("skein.local leads to h1", NAME_PATIENCE, || {
        let addresses = lan_name::find(&laptop.netns, "skein.local")?;
        ensure(addresses.iter().any(|address| *address == host.address()), || format!("it leads to {addresses:?}"))
    })?;
    run_script(cluster, node, |cluster, name, argument| match (name, argument) {
        ("partition", _) => cluster.lab().partition(&[1, 2, 3], &[4, 5]),
        ("heal", _) => cluster.lab().heal_all(),
        ("stop", "h1") => cluster.daemon(1).stop(),
        ("start", "h1") => cluster.start_again(1).map(drop),
        _ => unknown_request(name),
    })?;
    Ok(String::new())
}
