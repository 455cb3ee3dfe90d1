//! The partition tests of docs/operate/lab.md, from the packages' files alone.

use skein_tests::built;
use skein_tests::daemon::binary;
use skein_tests::failure::{LabResult, ensure};
use skein_tests::lab::{Host, Lab};
use skein_tests::registry::shell;

const RELEASE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/package/release");
const EXAMPLE_IMAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/support/example-images");

/// Unpacks both packages into `root` on the host, whose engine stands for the user's Docker.
fn install(node: &Host) -> LabResult<()> {
    let (lab, netsim) = (built::program("LAB_BIN", "lab")?, built::program("NETSIM_BIN", "netsim")?);
    let script = format!(
        "mkdir built; cp '{}' built/lab; cp '{}' built/netsim
         '{RELEASE}' --fast --formats deb --program '{}' --lab built --into release
         for package in release/*.deb; do dpkg-deb --extract $package root; done
         rm -r built release
         cp -r root/usr/share/skein-lab/partition-test .
         '{EXAMPLE_IMAGES}'",
        lab.display(),
        netsim.display(),
        binary()?.display(),
    );
    shell(node, &script).map(drop)
}

/// Runs a command in a directory of the examples, with nothing but the packages and the system's programs.
fn as_user(node: &Host, example: &str, command: &str) -> LabResult<String> {
    let environment = "env -i PATH=$PWD/root/usr/bin:/usr/sbin:/usr/bin:/sbin:/bin DOCKER_HOST=$DOCKER_HOST";
    shell(node, &format!("{environment} sh -c 'cd partition-test/{example}; {command}; echo \"exit code $?\"'"))
}

#[test]
#[ignore = "packs the programs and needs etcd; tests/long runs it"]
fn drawn_faults_find_the_known_losses_and_no_others() -> LabResult<()> {
    let lab = Lab::with_engines(1)?;
    let node = lab.host(1);
    install(node)?;
    let count = std::env::var("SKEIN_LAB_SEEDS").map_or(Ok(2), |count| count.parse::<u32>())?;
    let seeds = format!("--for 30s --seed 1..{}", count.max(2));
    let all_faults = "--faults cut,delay,pause,kill,power,fill";
    for (example, command, expected) in [
        (
            "sentinel",
            "skein-lab run --faults cut --seed 1..20 --shrink".to_owned(),
            ["lines to 2, which failed", "exit code 1\n"],
        ),
        (
            "postgres",
            "FSYNC=off skein-lab run --faults power --for 20s --seed 1..4".to_owned(),
            ["failed: ", "exit code 1\n"],
        ),
        ("postgres", format!("skein-lab run --faults power {seeds}"), ["seeds passed.", "exit code 0\n"]),
        ("etcd", format!("skein-lab run {all_faults} {seeds}"), ["seeds passed.", "exit code 0\n"]),
    ] {
        let output = as_user(node, example, &command)?;
        skein_tests::steps::print_line(&output);
        ensure(expected.iter().all(|part| output.contains(part)), || format!("{example}: {command}: no {expected:?}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "packs the programs and needs etcd; tests/long runs it"]
fn the_example_passes_for_three_members_of_etcd_and_fails_for_the_lossy_one() -> LabResult<()> {
    let lab = Lab::with_engines(1)?;
    let node = lab.host(1);
    install(node)?;
    let as_user = |command: &str| as_user(node, "", command);
    let passed = as_user("skein-lab run -f etcd.yaml --timeline timeline.txt -- ./check.sh")?;
    let timeline = std::fs::read_to_string(node.directory.join("partition-test/timeline.txt"))?;
    let has_events =
        ["h3 cut off", " 0 of ", "etcd3 started on h3", "the check passed"].iter().all(|part| timeline.contains(part));
    ensure(passed.contains("exit code 0\n") && has_events, || passed.clone())?;
    skein_tests::steps::print_line(&passed);
    let failed = as_user("skein-lab run -f lossy.yaml -- ./check.sh")?;
    let has_lost_writes = failed.contains("acknowledged writes are lost") && !failed.contains(" 0 of ");
    ensure(failed.contains("exit code 1\n") && has_lost_writes, || failed.clone())?;
    skein_tests::steps::print_line(&failed);
    let not_run = as_user("skein-lab run -f missing.yaml -- ./check.sh")?;
    ensure(not_run.contains("exit code 125\n"), || not_run.clone())?;
    let simulated = as_user("skein-netsim run --seed 1 --set busy_ms=1000 --set nodes=3")?;
    ensure(simulated.contains("exit code 0\n"), || simulated.clone())
}
