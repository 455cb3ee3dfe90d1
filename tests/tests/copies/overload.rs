//! The pod of `clients` beside pods that keep all processors and the disk of the daemons busy.

use std::time::Duration;

use serde_json::json;
use skein_tests::cluster::Cluster;
use skein_tests::copies::{PATIENCE, all_vote, apply, container, stateful_set};
use skein_tests::failure::{Failure, Outcome, ensure};
use skein_tests::image::services;
use skein_tests::steps::rounds;
use skein_tests::wait::eventually;

use super::clients::{self, flowing, verify};
use super::{Step, log_of};

const ALL: [usize; 3] = [1, 2, 3];
const BUSY_PER_CORE: usize = 40;
/// Twice as long as a lease; with several rounds three minutes.
const SHORT: Duration = Duration::from_secs(20);
const LONG: Duration = Duration::from_secs(180);

/// Spins in `$COUNT` processes and rewrites a file, while the file `busy` exists.
const LOAD: &str = r#"
trap 'exit 0' TERM
until [ -e /data/busy ]; do sleep 0.2; done
for n in $(seq "$COUNT"); do (while :; do :; done) & pids="$pids $!"; done
touch "/data/began-$HOSTNAME"
while [ -e /data/busy ]; do dd if=/dev/zero of="/data/$HOSTNAME" bs=1M count=256 conv=fsync 2>/dev/null; done
kill $pids
while :; do sleep 1 & wait $!; done
"#;

pub(super) const STEPS: [(&str, Step); 2] =
    [("databases and idle pods run", deploy), ("under load no leader, lease or pod is lost", load)];

fn deploy(cluster: &mut Cluster) -> Outcome<String> {
    services::give(cluster.lab(), &ALL)?;
    clients::deploy(cluster)?;
    let folder = cluster.lab().directory().join("load");
    std::fs::create_dir_all(&folder)?;
    let count = (BUSY_PER_CORE * std::thread::available_parallelism()?.get()).div_ceil(ALL.len());
    let mut busy = container("busy", services::NAME, LOAD, "load");
    busy["env"] = json!([{"name": "COUNT", "value": count.to_string()}]);
    let mut set =
        stateful_set("busy", &[busy], &[json!({"name": "load", "hostPath": {"path": folder}})], &["h1", "h2", "h3"]);
    set["spec"]["replicas"] = ALL.len().into();
    apply(cluster, 1, &set)?;
    eventually("the idle pods", PATIENCE, || cluster.exactly(ALL.len(), &ALL, "default", "busy"))?;
    all_vote(cluster)?;
    Ok(format!("the databases are on h{}", flowing(cluster)?))
}

fn load(cluster: &mut Cluster) -> Outcome<String> {
    let containers =
        || Ok::<_, Failure>([cluster.identities(&ALL, "default", "db")?, cluster.identities(&ALL, "default", "busy")?]);
    let (before, logged) = (containers()?, ALL.map(|number| log_of(cluster, number).len()));
    let folder = cluster.lab().directory().join("load");
    std::fs::write(folder.join("busy"), "")?;
    let has_begun = |n: usize| folder.join(format!("began-busy-{n}")).exists();
    eventually("the load", PATIENCE, || ensure((0..ALL.len()).all(has_begun), || "not all pods spin".to_owned()))?;
    std::thread::sleep(if rounds() > 1 { LONG } else { SHORT });
    let load = std::fs::read_to_string("/proc/loadavg")?;
    std::fs::remove_file(folder.join("busy"))?;
    let commits = verify(cluster, flowing(cluster)?)?;
    // The test is over before the first regular rotation.
    for (number, from) in ALL.into_iter().zip(logged) {
        let log = log_of(cluster, number);
        let changes: Vec<&str> = log[from..].lines().filter(|line| line.contains("leadership")).collect();
        ensure(changes.is_empty(), || format!("h{number} saw the leadership change: {changes:#?}"))?;
    }
    let after = containers()?;
    ensure(before == after, || format!("containers were replaced: {before:?}, then {after:?}"))?;
    Ok(format!("a load of {}; {commits} commits", load.split(' ').next().unwrap_or("?")))
}
