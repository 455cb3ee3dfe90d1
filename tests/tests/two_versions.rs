//! Two releases in one cluster: the released skein and the one under test work side by side while its hosts are upgraded one by one under
//! load, and one of them goes back before all are. No write fails, and no container is touched.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;
use skein_tests::built;
use skein_tests::cluster::Cluster;
use skein_tests::daemon::{Start, binary};
use skein_tests::failure::{Failure, Outcome, ensure};
use skein_tests::lab::Lab;
use skein_tests::load::{Account, patched_map, write_until};
use skein_tests::manifests::{apps, config_map, core, web};
use skein_tests::steps::Steps;
use skein_tests::wait::{eventually, settles};

/// The release that clusters are upgraded from, unless `SKEIN_RELEASED` names another.
const LAST_RELEASE: &str = "a47a9b75";
/// The release with store format 1, which cannot open what later ones write.
const FIRST_RELEASE: &str = "a88805d";
const ALL: [usize; 3] = [1, 2, 3];
const NAMESPACE: &str = "shop";
const REPLICAS: usize = 6;
/// Writes a second at every peer that is not restarted.
const RATE: u32 = 20;
/// How long clients write on after a daemon is ready again.
const AFTER: Duration = Duration::from_secs(3);
const PATIENCE: Duration = Duration::from_secs(60);
/// How long a number of containers must stay the same to be believed.
const STEADY: Duration = Duration::from_secs(3);

/// The cluster, both programs, and what must stay as it is.
struct Story {
    cluster: Cluster,
    released: PathBuf,
    written: Account,
    containers: BTreeMap<String, String>,
}

type Step = fn(&mut Story) -> Outcome<String>;

const STEPS: [(&str, Step); 7] = [
    ("six pods run on the released version", deployed),
    ("the first host is upgraded", |story| changes(story, 1, true)),
    ("the second host is upgraded", |story| changes(story, 2, true)),
    ("the second host goes back", |story| changes(story, 2, false)),
    ("it is upgraded again", |story| changes(story, 2, true)),
    ("the last host is upgraded", |story| changes(story, 3, true)),
    ("everything that was acknowledged is at every peer, and the cluster still scales", kept),
];

#[test]
#[ignore = "compiles a release; tests/long runs it"]
fn hosts_are_upgraded_one_by_one_and_one_goes_back() -> Outcome<()> {
    let release = std::env::var("SKEIN_RELEASED").unwrap_or_else(|_| LAST_RELEASE.to_owned());
    let last: (&str, Step) = match release.as_str() {
        FIRST_RELEASE => {
            ("the released version now refuses the disk of a killed host, and harms nothing", cannot_go_back)
        }
        _ => ("the released version opens the disk of a killed host", can_go_back),
    };
    let released = built::released(&release)?;
    let mut steps = Steps::of("two versions");
    let cluster = Cluster::form_with(Lab::with_engines(3)?, 3, |host| Start::on(host).of_program(&released))?;
    cluster.namespace(NAMESPACE)?;
    let story = Story { cluster, released, written: Account::default(), containers: BTreeMap::new() };
    let story = RefCell::new(story);
    for (name, step) in STEPS.into_iter().chain([last]) {
        steps.run(name, || step(&mut story.borrow_mut()), || story.borrow_mut().cluster.evidence());
    }
    steps.end()
}

fn deployed(story: &mut Story) -> Outcome<String> {
    let cluster = &story.cluster;
    cluster.api(1).create(&apps(NAMESPACE, "deployments"), &web("web", REPLICAS))?;
    for number in ALL {
        let map = config_map(&patched_map(number), "k", "v");
        cluster.api(number).create(&core(NAMESPACE, "configmaps"), &map)?;
    }
    settles("six containers", PATIENCE, STEADY, || cluster.exactly(REPLICAS, &ALL, NAMESPACE, "web"))?;
    story.containers = cluster.identities(&ALL, NAMESPACE, "web")?;
    Ok(String::new())
}

/// Starts a host's daemon in the other version, the new one or the released one, while clients write at the others.
fn changes(story: &mut Story, number: usize, to_new: bool) -> Outcome<String> {
    let program = if to_new { binary()? } else { story.released.as_path() };
    let start = Start::on(story.cluster.lab().host(number)).of_program(program);
    let others: Vec<_> = ALL.into_iter().filter(|other| *other != number).collect();
    let writers: Vec<_> = others.iter().map(|other| (*other, story.cluster.api(*other))).collect();
    let stop = AtomicBool::new(false);
    let daemon = story.cluster.daemon(number);
    let (account, restarted) = std::thread::scope(|scope| {
        let load = scope.spawn(|| write_until(&stop, &writers, RATE, NAMESPACE));
        let restarted = daemon.stop().and_then(|()| daemon.start_again(&start)).and_then(|()| daemon.wait_ready());
        std::thread::sleep(AFTER);
        stop.store(true, Ordering::Relaxed);
        (load.join(), restarted)
    });
    let took = restarted?;
    let account = account.map_err(|_| Failure::new("the load panicked"))?;
    let line = account.line();
    ensure(account.failed.is_empty(), || format!("{line}\n{}", account.failed.join("\n")))?;
    story.written.add(account);
    // It takes writes itself, and hears those of the others.
    let name = format!("at-{number}-{}", story.written.created.len());
    story.cluster.api(number).create(&core(NAMESPACE, "configmaps"), &config_map(&name, "k", "v"))?;
    story.written.created.push(name);
    let now = story.cluster.identities(&ALL, NAMESPACE, "web")?;
    ensure(now == story.containers, || format!("before: {:#?}\nnow: {now:#?}", story.containers))?;
    same_state(story)?;
    Ok(format!("ready after {:.1} s; {line}", took.as_secs_f64()))
}

/// All peers come to the same state, whichever version they are.
fn same_state(story: &Story) -> Outcome<()> {
    for number in ALL {
        let look = || story.written.is_kept_at((number, &story.cluster.api(number)), NAMESPACE);
        eventually(&format!("all writes at h{number}"), PATIENCE, look)?;
    }
    let one_hash = || {
        let hashes = ALL.iter().map(|number| story.cluster.state_hash(*number)).collect::<Outcome<Vec<_>>>()?;
        ensure(hashes.iter().all(|hash| *hash == hashes[0]), || format!("the hashes are {hashes:?}"))
    };
    eventually("one hash at all peers", PATIENCE, one_hash).map(|_| ())
}

fn kept(story: &mut Story) -> Outcome<String> {
    same_state(story)?;
    let cluster = &story.cluster;
    let more = REPLICAS + 2;
    cluster.api(2).patch(&apps(NAMESPACE, "deployments/web"), &json!({"spec": {"replicas": more}}))?;
    settles("eight containers", PATIENCE, STEADY, || cluster.exactly(more, &ALL, NAMESPACE, "web"))?;
    let now = cluster.identities(&ALL, NAMESPACE, "web")?;
    let gone: Vec<_> = story.containers.iter().filter(|(id, since)| now.get(*id) != Some(*since)).collect();
    ensure(gone.is_empty(), || format!("these were replaced: {gone:#?}"))?;
    Ok(format!("{} objects and {} fields", story.written.created.len(), story.written.patched.len()))
}

fn can_go_back(story: &mut Story) -> Outcome<String> {
    story.cluster.api(2).create(&core(NAMESPACE, "configmaps"), &config_map("last", "k", "v"))?;
    story.written.created.push("last".into());
    let daemon = story.cluster.daemon(2);
    let released = daemon.start().clone().of_program(&story.released);
    daemon.kill9();
    daemon.start_again(&released)?;
    daemon.wait_ready()?;
    same_state(story).map(|()| String::new())
}

fn cannot_go_back(story: &mut Story) -> Outcome<String> {
    let daemon = story.cluster.daemon(2);
    let new = daemon.start().clone();
    let has_log = || ensure(new.directory().join("state.wal").exists(), || "there is no state.wal".to_owned());
    eventually("the new store format", PATIENCE, has_log)?;
    // Once this write is acknowledged, so is the earlier commit that marks the format.
    story.cluster.api(2).create(&core(NAMESPACE, "configmaps"), &config_map("last", "k", "v"))?;
    story.written.created.push("last".into());
    let daemon = story.cluster.daemon(2);
    daemon.kill9();
    daemon.start_again(&new.clone().of_program(&story.released))?;
    eventually("its exit", PATIENCE, || ensure(!daemon.is_running(), || "it still runs".to_owned()))?;
    let refusal = daemon.log_end(1);
    ensure(refusal.contains("upgrade skein"), || format!("it ended for another reason: {refusal}"))?;
    daemon.start_again(&new)?;
    daemon.wait_ready()?;
    same_state(story).map(|()| refusal)
}
