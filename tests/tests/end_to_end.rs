//! End-to-end tests of real daemons, one file for each theme. They are one program, since each program would link the
//! whole daemon again: `tests/run access` runs the tests of `access.rs`.

mod access;
mod ad_hoc;
mod addresses_apart;
mod advice;
mod all_at_once;
mod attacker;
mod backup;
mod bad_input;
mod cable;
mod canaries;
mod caught;
mod claims;
mod clients;
mod cloned_disk;
mod compose;
mod copies;
mod cuts;
mod demo;
mod devices;
mod disk_full;
mod drill;
mod durability;
mod engine_down;
mod first_hour;
mod five_hosts;
mod hybrid;
mod idle_disk;
mod images;
mod in_use;
mod ingress;
mod install;
mod introduction;
mod invite;
mod judged;
mod kube_rs;
mod kubectl;
mod kubectl_verbs;
mod lab_itself;
mod lab_run;
mod lab_tool;
mod laptop;
mod large_state;
mod leases;
mod login;
mod long_away;
mod lost_disk;
mod machines;
mod manifests;
mod merge_conflict;
mod merges;
mod names;
mod namespaces;
mod network;
mod notify;
mod observed;
mod operators;
mod page;
mod partition_test;
mod platforms;
mod pod_accounts;
mod pod_security;
mod programs;
mod quorum;
mod rejoin;
mod released;
mod removal;
mod removal_apart;
mod rotation;
mod routes;
mod shares;
mod storage;
mod story_page;
mod stranger;
mod suites;
mod tutorial;
mod two_versions;
mod undo;
mod upgrade;
mod users;
mod visitor;
mod workloads;

/// A file that nobody names here would not run.
#[test]
fn each_file_is_named_here() -> std::io::Result<()> {
    let own = include_str!("end_to_end.rs");
    let mut wrong = Vec::new();
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests"))? {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() || name == "end_to_end" {
            continue;
        }
        if !own.contains(&format!("\nmod {name};\n")) {
            wrong.push(format!("{name}.rs is no module of end_to_end.rs"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    Ok(())
}
