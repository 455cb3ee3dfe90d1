//! After a partition heals, applications work and nothing is discarded silently. `history` draws what users do on each side, `users`
//! does that with real Helm and `skein compose`, and `judge` checks the outcome. `postgres` switches a real database between two sides, and
//! `cases` has what the histories do not draw.
//!
//! `SKEIN_SEED` is the first seed. Each of `SKEIN_ROUNDS` has a new cluster, and the next ten seeds in a namespace each.

use std::ops::Range;
use std::time::Duration;

use skein_tests::cluster::Cluster;
use skein_tests::failure::{LabError, LabResult, ensure};
use skein_tests::lab::Lab;
use skein_tests::registry::shell;
use skein_tests::replicas::{PATIENCE, all_vote};
use skein_tests::wait::eventually;

use self::history::History;
use self::users::Application;

mod cases;
mod history;
mod judge;
mod postgres;
mod users;

const HOSTS: [usize; 3] = [1, 2, 3];
const TWO_SIDES: &[&[usize]] = &[&[1, 2], &[3]];
const THREE_SIDES: &[&[usize]] = &[&[1], &[2], &[3]];
const HISTORIES_PER_ROUND: u64 = 10;
/// Longer than an ordinary race between two writes, and than the leader waits for marks and saved versions.
const MERGE_DELAY: Duration = Duration::from_secs(8);

fn partition(cluster: &Cluster, sides: &[&[usize]]) -> LabResult<()> {
    shell(cluster.lab().host(1), "skein sync")?;
    sides[1..].iter().try_for_each(|side| cluster.lab().cut(side[0]))?;
    sides.iter().try_for_each(|side| cluster.agreed_leader(side, PATIENCE).map(drop))
}

fn heal(cluster: &Cluster) -> LabResult<()> {
    cluster.lab().heal_all()?;
    cluster.agreed_leader(&HOSTS, PATIENCE)?;
    for host in HOSTS {
        eventually("the end of the merge", PATIENCE, || shell(cluster.lab().host(host), "skein sync"))?;
    }
    std::thread::sleep(MERGE_DELAY);
    Ok(())
}

/// Runs one phase of all histories at once.
fn for_each<'a, T: Send>(
    applications: &mut [Application<'a>],
    phase: impl Fn(&mut Application<'a>) -> T + Sync,
) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = applications.iter_mut().map(|application| scope.spawn(|| phase(application))).collect();
        let results = threads.into_iter().map(std::thread::ScopedJoinHandle::join);
        results.map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}

/// Lets h1 and h3 merge before h2 returns.
fn heal_in_two_steps(cluster: &Cluster) -> LabResult<()> {
    cluster.lab().heal(3)?;
    cluster.agreed_leader(&[1, 3], PATIENCE)?;
    std::thread::sleep(MERGE_DELAY);
    heal(cluster)
}

fn run_round(seeds: Range<u64>, sides: &'static [&'static [usize]]) -> LabResult<Vec<String>> {
    run_histories(seeds.map(|seed| History::draw(seed, sides.len())).collect(), sides, heal)
}

/// Returns what is wrong in each history that fails.
#[expect(clippy::print_stdout, reason = "whoever runs a series counts the excuses")]
fn run_histories(
    histories: Vec<History>,
    sides: &'static [&'static [usize]],
    heal: fn(&Cluster) -> LabResult<()>,
) -> LabResult<Vec<String>> {
    let cluster = Cluster::form(Lab::with_engines(HOSTS.len())?, HOSTS.len())?;
    all_vote(&cluster)?;
    let mut applications: Vec<Application<'_>> =
        histories.into_iter().map(|history| Application::new(&cluster, history, sides)).collect();
    for_each(&mut applications, Application::prepare).into_iter().collect::<LabResult<()>>()?;
    partition(&cluster, sides)?;
    for_each(&mut applications, Application::act).into_iter().collect::<LabResult<()>>()?;
    std::thread::sleep(MERGE_DELAY / 2);
    heal(&cluster)?;
    let verdicts = for_each(&mut applications, |application| judge::judge(application));
    let mut failures = Vec::new();
    for (application, verdict) in applications.iter().zip(verdicts) {
        match verdict {
            Ok(verdict) => println!("{}: {verdict:?}", application.history),
            Err(failure) => failures.push(format!("{}: {failure}\n{}", application.history, application.evidence())),
        }
    }
    Ok(failures)
}

fn ensure_none(failures: &[String]) -> LabResult<()> {
    ensure(failures.is_empty(), || format!("{} histories fail:\n\n{}", failures.len(), failures.join("\n\n")))
}

fn variable(name: &str, default: u64) -> LabResult<u64> {
    std::env::var(name).map_or(Ok(default), |text| text.parse().map_err(LabError::from))
}

/// Compose installs on both sides. Helm makes two edits that are invalid together, prunes, and keeps the history of an uninstallation.
#[test]
fn four_histories_hold() -> LabResult<()> {
    use history::Action::{Install, Mount, Prune, Rename, UninstallKeepingHistory, Upgrade};
    let helm = |seed, first, third| History {
        seed,
        tool: history::Tool::Helm,
        before: vec![Install],
        sides: vec![vec![first], vec![third]],
    };
    let compose = History { tool: history::Tool::Compose, before: Vec::new(), ..helm(34, Install, Install) };
    // The judge keeps these merges, and seed 15 has a list and labels.
    let histories =
        vec![compose, helm(35, Rename, Mount), helm(15, Prune, Upgrade), helm(3, UninstallKeepingHistory, Upgrade)];
    ensure_none(&run_histories(histories, TWO_SIDES, heal)?)
}

#[test]
#[ignore = "takes minutes; tests/long runs it"]
fn each_side_of_a_pruned_or_kept_history_can_be_chosen() -> LabResult<()> {
    use history::Action::{Install, Prune, Rotate, Uninstall, UninstallKeepingHistory, Upgrade};
    let pairs = [
        (vec![Prune], vec![Upgrade]),
        (vec![Prune, Prune], vec![Prune]),
        (vec![UninstallKeepingHistory], vec![Upgrade]),
        (vec![Upgrade, UninstallKeepingHistory], vec![Rotate]),
        (vec![UninstallKeepingHistory], vec![Prune]),
        (vec![Upgrade, UninstallKeepingHistory], vec![Prune]),
        (vec![Prune], vec![Uninstall]),
    ];
    // By the seed the judge takes a side that has lost anything, keeps the merge, or takes the side that has uninstalled.
    let histories = (0..).zip(pairs.iter().flat_map(|pair| [pair; 4])).filter(|(seed, _)| seed % 4 != 3);
    let history = |(seed, (first, third)): (u64, &(Vec<_>, Vec<_>))| History {
        seed,
        tool: history::Tool::Helm,
        before: vec![Install],
        sides: vec![first.clone(), third.clone()],
    };
    ensure_none(&run_histories(histories.map(history).collect(), TWO_SIDES, heal)?)
}

#[test]
#[ignore = "takes a minute; tests/long runs it"]
fn a_side_returns_although_it_merged_before_a_deletion_arrived() -> LabResult<()> {
    use history::Action::{DeleteNamespace, Install, Mount, Upgrade};
    let pairs = [(vec![Install], vec![Install, Mount]), (vec![Install, Mount], vec![Install])];
    let pairs = pairs.into_iter().chain([(vec![Install, Upgrade], vec![Install, Mount, Upgrade])]);
    let history = |(seed, (first, third))| History {
        seed,
        tool: history::Tool::Helm,
        before: Vec::new(),
        sides: vec![first, vec![DeleteNamespace], third],
    };
    ensure_none(&run_histories((0..).zip(pairs).map(history).collect(), THREE_SIDES, heal_in_two_steps)?)
}

#[test]
#[ignore = "takes a minute; tests/long runs it"]
fn upgrades_keep_their_sides_although_they_merged_before_an_uninstallation_arrived() -> LabResult<()> {
    use history::Action::{Install, Mount, RollBack, Uninstall, Upgrade};
    // The judge takes the first side that has lost anything for an even seed, and keeps the merge for 3.
    let history = |seed| History {
        seed,
        tool: history::Tool::Helm,
        before: vec![Install, Upgrade],
        sides: vec![vec![Upgrade], vec![Uninstall], vec![Mount, RollBack]],
    };
    ensure_none(&run_histories([0, 3].map(history).into(), THREE_SIDES, heal_in_two_steps)?)
}

#[test]
#[ignore = "takes minutes; tests/long runs it"]
fn helm_lists_what_runs_although_an_uninstallation_deleted_the_records_of_two_other_installations() -> LabResult<()> {
    use history::Action::{Install, Rename, Uninstall, UninstallKeepingHistory};
    // Only one side's record of the first revision is recreated. The order in which the sides meet decides which.
    let history = |seed| History {
        seed,
        tool: history::Tool::Helm,
        before: Vec::new(),
        sides: vec![vec![Install], vec![Install, Uninstall], vec![Install, Rename, UninstallKeepingHistory]],
    };
    ensure_none(&run_histories((0..4).map(history).collect(), THREE_SIDES, heal_in_two_steps)?)?;
    ensure_none(&run_histories((0..4).map(history).collect(), THREE_SIDES, heal)?)
}

#[test]
#[ignore = "takes minutes; tests/long runs it"]
fn drawn_histories_hold() -> LabResult<()> {
    let (first, mut failures) = (variable("SKEIN_SEED", 0)?, Vec::new());
    for round in 0..variable("SKEIN_ROUNDS", 1)? {
        let start = first + round * HISTORIES_PER_ROUND;
        let sides = if start / HISTORIES_PER_ROUND % 3 == 2 { THREE_SIDES } else { TWO_SIDES };
        failures.extend(run_round(start..start + HISTORIES_PER_ROUND, sides)?);
    }
    ensure_none(&failures)
}
