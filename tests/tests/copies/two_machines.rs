//! The pod of `clients` on two hosts, with the tiebreaker and with a witness on a third (docs/operate/two-machines.md).

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use skein_tests::cluster::Cluster;
use skein_tests::failure::{LabError, LabResult, ensure};
use skein_tests::registry::shell;
use skein_tests::replicas::PATIENCE;
use skein_tests::services;
use skein_tests::steps::{print_line, rounds};
use skein_tests::wait::{eventually, median_and_worst};
use skein_tests::witness::{CARELESS, SLEEPY, SOUND, WitnessServer, await_pair, deciding, variables};

use super::clients::{self, flowing, verify};
use super::databases::with_one_writer;
use super::reboots::{BOTH, OUTLASTS_LEASES, steady};
use super::status;

/// The host of the witness.
pub(super) const THIRD: usize = 3;
/// The promised time without a commit.
const RESUMES_WITHIN: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) type Step = fn(&mut Cluster, &WitnessServer) -> LabResult<String>;

pub(super) const STEPS: [(&str, Step); 10] = [
    ("PostgreSQL and SQLite commit on two copies", deploy),
    ("the deciding vote is given, its machine is lost, and declared to be off", offline),
    ("a witness that cannot decide is refused", rejections),
    ("a witness is set, and status and drill say what it gives", set),
    ("either machine is powered off", either),
    ("[long] a drill cuts the holder off, and it does not claim", drill),
    ("[long] a slow witness replaces it, with a warning, and is in no backup", replace),
    ("[long] a silent witness leaves it to the deciding vote", silent),
    ("[long] the peer and the witness are lost at once", both_lost),
    ("[long] the witness is unset, and the vote follows a drain", unset),
];

pub(super) const SERIES: [(&str, Step); 5] = [
    ("PostgreSQL and SQLite commit on two copies", deploy),
    ("a witness is set", set),
    ("a reboot of the switch only freezes them", |cluster, _| super::freezing::switch_reboot(cluster)),
    ("commits resume after each power cut and each cut of one or two links", series),
    ("all power is cut, and only one machine starts", only_one_starts),
];

pub(super) const READ_ONLY: [(&str, Step); 3] = [
    ("PostgreSQL and SQLite commit on two copies", deploy),
    ("a witness is set", set),
    ("it becomes read-only, and the status no longer counts on it", read_only),
];

/// Runs a command, which may begin with `sudo` as advice does.
fn types(cluster: &Cluster, at: usize, line: &str) -> LabResult<String> {
    shell(cluster.lab().host(at), line.trim_start_matches("sudo "))
}

fn has(text: &str, phrases: &[&str]) -> LabResult<()> {
    ensure(phrases.iter().all(|phrase| text.contains(phrase)), || format!("not all of {phrases:?} in: {text}"))
}

/// Waits until a command prints these phrases, whatever its exit code.
fn reports(cluster: &Cluster, at: usize, line: &str, phrases: &[&str]) -> LabResult<String> {
    let check = || {
        sleep(POLL_INTERVAL);
        let text = types(cluster, at, &format!("{line} || true"))?;
        has(&text, phrases).map(|()| text)
    };
    let (text, _) = eventually(&format!("the words of {line}"), 2 * PATIENCE, check)?;
    print_line(&format!("h{at}$ {line}\n{text}"));
    Ok(text)
}

fn is_rejected(outcome: LabResult<String>, words: &str) -> LabResult<()> {
    match outcome {
        Ok(printed) => Err(LabError::new(format!("it was accepted: {printed}"))),
        Err(failure) => has(&failure.to_string(), &[words]).map(|()| print_line(&failure.to_string())),
    }
}

fn deploy(cluster: &mut Cluster, _: &WitnessServer) -> LabResult<String> {
    BOTH.into_iter().try_for_each(|number| cluster.lab().host(number).give_disk(1 << 30))?;
    services::give(cluster.lab(), &BOTH)?;
    clients::deploy(cluster)?;
    Ok(format!("on h{}", steady(cluster)?))
}

/// Follows the status's advice to go on without the other machine.
fn declare_off(cluster: &Cluster, at: usize) -> LabResult<()> {
    let command = format!("sudo skein offline h{}", 3 - at);
    let output = reports(cluster, at, "skein status", &["reaches no majority", &command, "skein remove"])?;
    ensure(output.find("skein offline") < output.find("skein remove"), || {
        format!("removal is advised first: {output}")
    })?;
    is_rejected(types(cluster, at, &command), "add --yes")?;
    let printed = types(cluster, at, &format!("{command} --yes"))?;
    print_line(&printed);
    has(&printed, &["a member again when it returns", "both may write", "This machine continues without"])
}

fn offline(cluster: &mut Cluster, _: &WitnessServer) -> LabResult<String> {
    let holder = steady(cluster)?;
    let other = 3 - holder;
    for line in ["skein status", "skein drill"] {
        reports(cluster, 1, line, &["is the tiebreaker", "With a witness", "sudo skein witness set"])?;
    }
    for chosen in [other, holder] {
        has(&types(cluster, 1, &format!("skein vote give h{chosen}"))?, &[&format!("h{chosen} is the tiebreaker")])?;
    }
    reports(cluster, other, "skein vote", &[&format!("h{holder} is the tiebreaker, as you chose")])?;
    is_rejected(types(cluster, other, &format!("skein offline h{holder} --yes")), "so it is not off")?;
    cluster.power_off_together(&[holder])?;
    declare_off(cluster, other)?;
    let commits = verify(cluster, flowing(cluster)?)?;
    cluster.power_on(holder)?;
    verify(cluster, steady(cluster)?)?;
    // The kubeconfigs are still those from before.
    reports(cluster, holder, "skein vote", &[&format!("h{holder} is the tiebreaker, as you chose")])?;
    has(&types(cluster, 1, "skein vote auto")?, &["until it is drained or stopped"])?;
    Ok(format!("{commits} commits"))
}

fn rejections(cluster: &mut Cluster, witness: &WitnessServer) -> LabResult<String> {
    is_rejected(witness.set(cluster, CARELESS), "lets both machines create the same file")?;
    is_rejected(witness.set(cluster, "s3://missing"), "that witness: The specified bucket does not exist")?;
    let closed = variables(&format!("http://{}:1", cluster.lab().host(THIRD).address()));
    is_rejected(types(cluster, 1, &format!("{closed}; skein witness set {SOUND}")), "its server cannot be reached")?;
    is_rejected(witness.set(cluster, "/srv/witness"), "cannot be a local folder")?;
    for number in BOTH {
        let place = format!("nfs://{}/witness", cluster.lab().host(number).address());
        is_rejected(witness.set(cluster, &place), &format!("h{number} cannot use that witness: 10.99.0.{number} is"))?;
    }
    has(&types(cluster, 2, "skein witness")?, &["The cluster has no witness."]).map(|()| String::new())
}

fn set(cluster: &mut Cluster, witness: &WitnessServer) -> LabResult<String> {
    let printed = witness.set(cluster, SOUND)?;
    has(&printed, &["Either machine may be lost"])?;
    // Success means that it is in force.
    has(&status(cluster, 2)?, &["Either machine may be lost"])?;
    reports(cluster, 2, "skein witness", &[SOUND, "answers"])?;
    reports(cluster, 1, "skein why statefulset/db", &["either machine is lost"])?;
    let forecast = reports(cluster, 1, "skein drill", &["Without h1 and the witness:", "Without h2 and the witness:"])?;
    ensure(!forecast.contains("Without h1:") && !forecast.contains("Without h2:"), || forecast)?;
    Ok(printed.trim().replace('\n', " "))
}

/// The longest time without a commit of PostgreSQL from `since` on. It watches for at least `watched`, and until a commit comes.
fn longest_pause(cluster: &Cluster, since: Instant, watched: Duration) -> LabResult<Duration> {
    let mut count = clients::acknowledged(cluster, "postgres")?.len();
    let mut last = since;
    let mut longest = Duration::ZERO;
    loop {
        sleep(POLL_INTERVAL);
        ensure(last.elapsed() < PATIENCE, || format!("no commit for {PATIENCE:?}"))?;
        let now = clients::acknowledged(cluster, "postgres")?.len();
        if now > count {
            longest = longest.max(last.elapsed());
            (count, last) = (now, Instant::now());
            if since.elapsed() >= watched {
                return Ok(longest);
            }
        }
    }
}

/// A fault, by the roles that the hosts have when it strikes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    HolderOff,
    OtherOff,
    Partition(&'static [Link]),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    Peers,
    HolderToWitness,
    OtherToWitness,
}

/// After each, a host with an in-sync replica reaches its peer or the witness.
const FAULTS: [Fault; 10] = [
    Fault::HolderOff,
    Fault::Partition(&[Link::Peers]),
    Fault::OtherOff,
    Fault::Partition(&[Link::Peers, Link::HolderToWitness]),
    Fault::Partition(&[Link::HolderToWitness]),
    Fault::Partition(&[Link::Peers, Link::OtherToWitness]),
    Fault::HolderOff,
    Fault::Partition(&[Link::OtherToWitness]),
    Fault::Partition(&[Link::Peers, Link::HolderToWitness]),
    Fault::Partition(&[Link::HolderToWitness, Link::OtherToWitness]),
];

/// Returns the longest pause of commits while the fault lasts.
fn suffer(cluster: &mut Cluster, fault: Fault) -> LabResult<Duration> {
    await_pair(cluster)?;
    let holder = steady(cluster)?;
    let other = 3 - holder;
    await_pair(cluster)?;
    let begun = Instant::now();
    match fault {
        Fault::HolderOff => cluster.power_off_together(&[holder])?,
        Fault::OtherOff => cluster.power_off_together(&[other])?,
        Fault::Partition(links) => links.iter().try_for_each(|link| match link {
            Link::Peers => cluster.lab().partition(&[holder], &[other]),
            Link::HolderToWitness => cluster.lab().partition(&[holder], &[THIRD]),
            Link::OtherToWitness => cluster.lab().partition(&[other], &[THIRD]),
        })?,
    }
    let pause = longest_pause(cluster, begun, OUTLASTS_LEASES)?;
    verify(cluster, flowing(cluster)?)?;
    match fault {
        Fault::HolderOff => cluster.power_on(holder).map(drop)?,
        Fault::OtherOff => cluster.power_on(other).map(drop)?,
        Fault::Partition(_) => cluster.lab().heal_all()?,
    }
    Ok(pause)
}

fn is_prompt(pause: Duration) -> LabResult<()> {
    ensure(pause <= RESUMES_WITHIN, || format!("PostgreSQL made no commit for {pause:.1?}"))
}

/// The database moves with the first power cut, so the second strikes the other machine.
fn either(cluster: &mut Cluster, _: &WitnessServer) -> LabResult<String> {
    let pauses = [suffer(cluster, Fault::HolderOff)?, suffer(cluster, Fault::HolderOff)?];
    pauses.into_iter().try_for_each(is_prompt)?;
    Ok(format!("pauses of {pauses:.1?}; {} commits", verify(cluster, steady(cluster)?)?))
}

fn drill(cluster: &mut Cluster, _: &WitnessServer) -> LabResult<String> {
    await_pair(cluster)?;
    let holder = steady(cluster)?;
    types(cluster, 3 - holder, &format!("skein drill h{holder} --for 25s"))?;
    let writer = steady(cluster)?;
    ensure(writer != holder, || format!("the database has stayed on h{holder}"))?;
    Ok(format!("{} commits", verify(cluster, writer)?))
}

fn replace(cluster: &mut Cluster, witness: &WitnessServer) -> LabResult<String> {
    await_pair(cluster)?;
    has(&witness.set(cluster, SLEEPY)?, &["Either machine may be lost", "warning: that is slow"])?;
    let pause = suffer(cluster, Fault::HolderOff)?;
    is_prompt(pause)?;
    steady(cluster)?;
    let script = format!(
        "{}; export SKEIN_BACKUP_PASSPHRASE=sesame; mkdir backups; skein backup --to backups --exclude $(dirname $PWD)/acks
         skein witness unset; skein restore --from backups --namespace kube-system --yes; skein witness",
        variables(witness.endpoint())
    );
    let printed = types(cluster, 1, &script)?;
    ensure(!printed.contains("The witness is"), || format!("the restore has brought it back: {printed}"))?;
    witness.set(cluster, SOUND).map(|_| format!("a pause of {pause:.1?}"))
}

fn read_only(cluster: &mut Cluster, witness: &WitnessServer) -> LabResult<String> {
    /// A write is tried every five minutes, and three checks must fail.
    const NOTICED_WITHIN: Duration = Duration::from_secs(420);
    witness.set_read_only(true)?;
    let check = || {
        sleep(RESUMES_WITHIN / 4);
        has(&types(cluster, 1, "skein witness || true")?, &["can be read, but not written", "is not in force"])
    };
    let ((), took) = eventually("the witness to be given up", NOTICED_WITHIN, check)?;
    let output = types(cluster, 1, "skein status || true")?;
    ensure(!output.contains("Either machine may be lost") && !output.contains("All is well"), || output.clone())?;
    witness.set_read_only(false)?;
    await_pair(cluster).map(|()| format!("after {took:.0?}: {output}"))
}

fn silent(cluster: &mut Cluster, _: &WitnessServer) -> LabResult<String> {
    await_pair(cluster)?;
    steady(cluster)?;
    cluster.lab().cut(THIRD)?;
    reports(
        cluster,
        1,
        "skein status",
        &["The witness does not answer h1 and h2.", "Until it does", "$ sudo skein witness"],
    )?;
    reports(cluster, 1, "sudo skein witness", &["silent: ", "The witness is not in force."])?;
    let light = 3 - deciding(cluster, 1)?;
    let begun = Instant::now();
    cluster.power_off_together(&[light])?;
    let pause = longest_pause(cluster, begun, OUTLASTS_LEASES)?;
    cluster.power_on(light)?;
    cluster.lab().heal(THIRD)?;
    await_pair(cluster)?;
    Ok(format!("a pause of {pause:.1?}; {} commits", verify(cluster, steady(cluster)?)?))
}

fn both_lost(cluster: &mut Cluster, _: &WitnessServer) -> LabResult<String> {
    await_pair(cluster)?;
    let holder = steady(cluster)?;
    cluster.lab().cut(THIRD)?;
    cluster.power_off_together(&[3 - holder])?;
    sleep(OUTLASTS_LEASES);
    let before = clients::acknowledged(cluster, "postgres")?.len();
    reports(cluster, holder, "skein status", &["The witness has not let this machine take over"])?;
    is_rejected(types(cluster, holder, "skein witness unset"), "is unreachable, so nothing was changed")?;
    sleep(Duration::from_secs(3));
    ensure(before == clients::acknowledged(cluster, "postgres")?.len(), || "it commits without a majority".to_owned())?;
    declare_off(cluster, holder)?;
    verify(cluster, flowing(cluster)?)?;
    cluster.lab().heal(THIRD)?;
    cluster.power_on(3 - holder)?;
    await_pair(cluster)?;
    Ok(format!("{} commits", verify(cluster, steady(cluster)?)?))
}

fn unset(cluster: &mut Cluster, _: &WitnessServer) -> LabResult<String> {
    has(&types(cluster, 2, "skein witness unset")?, &["The cluster has no witness.", "is the tiebreaker"])?;
    let (heavy, _) = eventually("the deciding vote", PATIENCE, || deciding(cluster, 1))?;
    let name = format!("h{heavy}");
    cluster.kubectl_output(1, &["drain", &name, "--timeout=90s"], "")?;
    reports(cluster, 1, "skein vote", &[&format!("h{} is the tiebreaker, since {name} is drained", 3 - heavy)])?;
    is_rejected(types(cluster, 1, &format!("skein vote give {name}")), &format!("kubectl uncordon {name}"))?;
    cluster.kubectl_output(1, &["uncordon", &name], "")?;
    eventually("the vote's return", PATIENCE, || types(cluster, 1, &format!("skein vote give {name}")))?;
    Ok(format!("{} commits", verify(cluster, steady(cluster)?)?))
}

fn series(cluster: &mut Cluster, _: &WitnessServer) -> LabResult<String> {
    let (pauses, looks) = with_one_writer(cluster, all_faults)?;
    for (fault, all) in &pauses {
        let (median, worst) = median_and_worst(all.clone());
        print_line(&format!("   {fault:?}, {} times: no commit for {median:.1} s, at worst {worst:.1} s", all.len()));
    }
    let commits = verify(cluster, steady(cluster)?)?;
    pauses.into_values().flatten().try_for_each(is_prompt)?;
    Ok(format!("{} faults, {commits} commits, {looks} looks at the engines", 3 * rounds()))
}

fn all_faults(cluster: &mut Cluster) -> LabResult<BTreeMap<Fault, Vec<Duration>>> {
    let mut pauses: BTreeMap<Fault, Vec<Duration>> = BTreeMap::new();
    for (number, fault) in (1..=3 * rounds()).zip(FAULTS.into_iter().cycle()) {
        let description = format!("fault {number}, {fault:?}");
        let pause = suffer(cluster, fault).map_err(|failure| failure.while_doing(&description))?;
        print_line(&format!("   {description}: no commit for {pause:.1?}"));
        pauses.entry(fault).or_default().push(pause);
    }
    Ok(pauses)
}

fn only_one_starts(cluster: &mut Cluster, _: &WitnessServer) -> LabResult<String> {
    let mut notes = Vec::new();
    for starts_holder in [false, true] {
        await_pair(cluster)?;
        let holder = steady(cluster)?;
        let first = if starts_holder { holder } else { 3 - holder };
        await_pair(cluster)?;
        cluster.power_off_together(&BOTH)?;
        cluster.power_on(first)?;
        let took = longest_pause(cluster, Instant::now(), Duration::ZERO)?;
        verify(cluster, flowing(cluster)?)?;
        cluster.power_on(3 - first)?;
        notes.push(format!("h{first} committed {took:.1?} after its start"));
    }
    Ok(format!("{}; {} commits", notes.join(", "), verify(cluster, steady(cluster)?)?))
}
