//! `skein-lab run`: each fault of a service is judged from inside the containers, and a run leaves its results however it ends.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skein_tests::daemon::binary;
use skein_tests::failure::{LabError, LabResult, ensure};
use skein_tests::lab::Lab;
use skein_tests::steps::Steps;
use skein_tests::wait::eventually;
use skein_tests::{built, leftovers, process};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/lab");
const PATIENCE: Duration = Duration::from_secs(90);
/// A check that waits while the test causes the faults. Its `sleep` has lost its parent.
const WAITING_CHECK: &str = "(sleep 900 & echo $! >pid.new); mv pid.new check.pid; exec sleep 900";

/// A user's machine: a working directory, and a Docker that has the image.
struct Workstation {
    docker: Lab,
    directory: PathBuf,
    lab_directory: PathBuf,
    program: PathBuf,
}

impl Workstation {
    fn new(name: &str) -> LabResult<Self> {
        let (docker, program) = (Lab::with_engines(1)?, built::program("LAB_BIN", "lab")?);
        let directory = docker.directory().join("project");
        std::fs::create_dir(&directory)?;
        let lab_directory = std::env::temp_dir().join(format!("skein-run-{name}-{}", std::process::id()));
        Ok(Self { docker, directory, lab_directory, program })
    }

    fn use_fixture(&self, name: &str) -> LabResult<()> {
        Ok(std::fs::copy(format!("{FIXTURES}/{name}"), self.directory.join("compose.yaml")).map(drop)?)
    }

    fn command(&self, arguments: &[&str]) -> LabResult<Command> {
        let mut command = Command::new(&self.program);
        command.args(arguments).current_dir(&self.directory).stdin(Stdio::null());
        command.env("DOCKER_HOST", self.docker.host(1).engine()?.url()).env("SKEIN_BIN", binary()?);
        command.env("SKEIN_LAB_DIR", &self.lab_directory);
        Ok(command)
    }

    fn lab(&self, line: &str) -> LabResult<String> {
        let (code, output) = attempt(&mut self.command(&Vec::from_iter(line.split(' ')))?)?;
        ensure(code == 0, || format!("lab {line}: exit {code}: {output}"))?;
        Ok(output)
    }

    fn compose(&self, line: &str) -> LabResult<String> {
        self.lab(&format!("exec 1 -- skein compose {line}"))
    }

    /// Runs a script in a service's container.
    fn inside(&self, service: &str, script: &str) -> LabResult<(i32, String)> {
        attempt(&mut self.command(&["exec", "1", "--", "skein", "compose", "exec", "-T", service, "sh", "-c", script])?)
    }

    /// A connection that should work gets more time than one that should not.
    fn expect_reach(&self, from: &str, to: &str, is_expected: bool) -> LabResult<()> {
        let seconds = if is_expected { 20 } else { 1 };
        let (_, output) = self.inside(from, &format!("timeout {seconds} wget -q -O - http://{to}:8080/; echo done"))?;
        ensure(output.contains("done") && output.contains("ok\n") == is_expected, || {
            format!("from {from} to {to}: {output}")
        })
    }

    /// The round trips of pings between two pods, in ms.
    fn pings(&self, from: &str, to: &str, count: usize) -> LabResult<Vec<f64>> {
        let address = self.inside(to, "hostname -i")?.1;
        let output = self.inside(from, &format!("ping -c {count} -i 0.02 -W 2 {}", address.trim()))?.1;
        ensure(output.contains("packets transmitted"), || output.clone())?;
        Ok(output.lines().filter_map(|line| line.split_once("time=")?.1.split(' ').next()?.parse().ok()).collect())
    }

    fn result(&self, path: &str) -> LabResult<String> {
        let file = self.directory.join("lab-results").join(path);
        std::fs::read_to_string(&file).map_err(|error| LabError::new(format!("{}: {error}", file.display())))
    }

    fn wait_for_result(&self, path: &str, text: &str, count: usize) -> LabResult<()> {
        let check = || {
            let content = self.result(path)?;
            ensure(content.matches(text).count() >= count, || content)
        };
        eventually(&format!("{text:?} in {path}"), PATIENCE, check).map(drop)
    }

    fn nothing_left(&self) -> LabResult<()> {
        let left = leftovers::left_of(&self.lab_directory);
        ensure(left.is_empty(), || format!("left behind: {}", left.join("; ")))
    }
}

impl Drop for Workstation {
    fn drop(&mut self) {
        let _ = self.lab("down");
    }
}

/// The exit code and all output.
fn attempt(command: &mut Command) -> LabResult<(i32, String)> {
    let output = command.output()?;
    Ok((
        output.status.code().unwrap_or(-1),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    ))
}

fn contains_all(text: &str, parts: &[&str]) -> LabResult<()> {
    let missing = Vec::from_iter(parts.iter().filter(|part| !text.contains(**part)));
    ensure(missing.is_empty(), || format!("{missing:?} is not in:\n{text}"))
}

#[test]
fn faults_by_service_take_effect_and_a_signal_leaves_the_results() -> LabResult<()> {
    let user = Workstation::new("faults")?;
    user.use_fixture("faults.yaml")?;
    let output = user.directory.join("output.txt");
    let mut run = user.command(&["run", "--", "sh", "-c", WAITING_CHECK])?;
    let mut run = run.stdout(File::create(&output)?).spawn()?;
    let evidence = || {
        std::fs::read_to_string(&output).unwrap_or_default() + &user.result("run/skein/compose.log").unwrap_or_default()
    };
    let has_begun = || ensure(user.directory.join("check.pid").exists(), evidence);
    let mut steps = Steps::from_theme("faults by service");
    steps.run(
        "the check begins",
        || eventually("the check", 2 * PATIENCE, has_begun).map(|_| String::new()),
        String::new,
    );
    steps.run("a cut holds on one host and across hosts", || cuts(&user), evidence);
    steps.run("a new container does not escape a cut", || replacement(&user), evidence);
    steps.run("loss and delay", || loss_and_delay(&user), evidence);
    steps.run("a pause outlasts its container", || pause(&user), evidence);
    steps.run("a killed service stays down, and loses only what it has not flushed", || kills(&user), evidence);
    steps.run("a full disk", || full_disk(&user), evidence);
    steps.run("a fault without an effect is reported", || no_effect(&user), evidence);
    steps.run("a cut of two hosts is relayed only on request", || host_cut(&user), evidence);
    steps.run("[long] the timeline shows a second container", || second_container(&user), evidence);
    steps.run("SIGTERM", || terminates(&user, &mut run), evidence);
    steps.end()
}

fn cuts(user: &Workstation) -> LabResult<String> {
    user.lab("cut near from far,my_db")?;
    contains_all(&user.lab("status")?, &["In effect: cut near from far,my_db"])?;
    for (from, to, is_expected) in
        [("near", "far", false), ("my_db", "near", false), ("near", "third", true), ("third", "far", true)]
    {
        user.expect_reach(from, to, is_expected)?;
    }
    let healed = user.lab("heal near")?;
    ensure(!healed.contains("warning"), || healed)?;
    user.expect_reach("near", "far", true)?;
    // What `third` sends arrives, and what it should receive does not.
    user.lab("cut third --one-way in")?;
    let received = || user.inside("near", "awk '/^Icmp: [0-9]/ { print $2 }' /proc/net/snmp");
    let before = received()?;
    ensure(user.pings("third", "near", 1)?.is_empty() && received()? != before, || {
        "the cut is not one-way".to_owned()
    })?;
    user.lab("heal")
}

fn watcher_of(user: &Workstation) -> LabResult<Pid> {
    let arguments = format!("__watch\0{}/", user.lab_directory.display());
    let is_watcher =
        |pid: &Pid| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(&arguments));
    process::parents().into_keys().find(is_watcher).ok_or_else(|| LabError::new("the lab has no watcher"))
}

fn replacement(user: &Workstation) -> LabResult<String> {
    user.lab("cut near")?;
    // While the watcher is stopped, the lab cannot have learned of the new container.
    let watcher = watcher_of(user)?;
    kill(watcher, Signal::SIGSTOP)?;
    let is_held = user.compose("up -d --force-recreate near").and_then(|_| user.expect_reach("near", "third", false));
    kill(watcher, Signal::SIGCONT)?;
    is_held?;
    user.compose("restart near")?;
    user.expect_reach("near", "third", false)?;
    user.lab("kill near")?;
    user.lab("start near")?;
    user.expect_reach("third", "near", false)?;
    user.lab("heal")?;
    user.expect_reach("third", "near", true).map(|()| String::new())
}

fn loss_and_delay(user: &Workstation) -> LabResult<String> {
    user.lab("cut near from far --one-way out --loss 50")?;
    let responses = user.pings("near", "far", 100)?.len();
    // Five standard deviations.
    ensure((25..=75).contains(&responses), || format!("{responses} of 100 pings returned"))?;
    user.lab("heal")?;
    user.lab("delay near from far,my_db 200ms --jitter 50ms")?;
    let shortest = |to| LabResult::Ok(user.pings("near", to, 20)?.into_iter().reduce(f64::min));
    let times = [shortest("far")?, shortest("my_db")?, shortest("third")?];
    ensure(times.map(|time| time.map(|ms| ms >= 300.0)) == [Some(true), Some(true), Some(false)], || {
        format!("{times:?}")
    })?;
    // Large segments, and a Service's address.
    user.inside("far", "head -c 300000 /dev/urandom >/www/large")?;
    contains_all(&user.inside("near", "wget -q -O - http://far:8080/large | wc -c")?.1, &["300000"])?;
    user.lab("heal")?;
    ensure(shortest("far")?.is_some_and(|ms| ms < 300.0), || "the delay has not ended".to_owned())?;
    Ok(format!("{responses} of 100 pings; round trips of {times:?} ms"))
}

fn pause(user: &Workstation) -> LabResult<String> {
    let paused = || LabResult::Ok(user.lab("exec 1 -- docker ps --quiet --filter status=paused")?.trim().to_owned());
    user.lab("pause third")?;
    user.expect_reach("near", "third", false)?;
    let first = paused()?;
    user.compose("up -d --force-recreate third")?;
    let check = || paused().and_then(|now| ensure(!now.is_empty() && now != first, || format!("paused: {now:?}")));
    eventually("the pause of the new container", PATIENCE, check)?;
    user.lab("heal")?;
    user.expect_reach("near", "third", true).map(|()| String::new())
}

/// A `sync` of any program on this machine flushes the write, so it has several attempts.
fn loses_a_write(user: &Workstation) -> LabResult<()> {
    for attempt in 0..4 {
        user.inside("my_db", &format!("echo unflushed >/data/{attempt}"))?;
        user.lab("kill my_db --power")?;
        user.lab("start my_db")?;
        if user.inside("my_db", &format!("cat /data/{attempt} 2>/dev/null; echo end"))?.1 == "end\n" {
            return Ok(());
        }
    }
    Err(LabError::new("each write has survived its power cut"))
}

fn kills(user: &Workstation) -> LabResult<String> {
    // The volume has nothing else, so it is empty afterwards.
    loses_a_write(user)?;
    user.inside("my_db", "echo flushed >/data/a && sync /data/a /data && echo cached >/data/b")?;
    user.lab("kill my_db,third")?;
    let is_down = || ensure(!user.compose("ps --services")?.contains("third"), || "third runs".to_owned());
    is_down()?;
    // Its exit code says whether the container was seen before it was killed again.
    let _ = user.compose("start third");
    eventually("the second kill", PATIENCE, is_down)?;
    user.lab("heal")?;
    contains_all(&user.inside("my_db", "cat /data/a /data/b")?.1, &["flushed\ncached\n"])?;
    loses_a_write(user)?;
    contains_all(&user.inside("my_db", "cat /data/a")?.1, &["flushed"])?;
    ensure(!user.result("run/logs/my_db.log")?.contains("stopping"), || "it has seen a stop signal".to_owned())?;
    ensure(user.result("run/logs/seed.log")?.lines().count() == 1, || "its dependency has run again".to_owned())?;
    Ok(String::new())
}

fn full_disk(user: &Workstation) -> LabResult<String> {
    let write = || user.inside("my_db", "head -c 100000 /dev/zero | dd of=/data/more conv=fsync");
    user.lab("fill my_db")?;
    contains_all(&write()?.1, &["No space left"])?;
    user.lab("heal")?;
    let (code, output) = write()?;
    ensure(code == 0, || output).map(|()| String::new())
}

fn no_effect(user: &Workstation) -> LabResult<String> {
    user.lab("cut roaming from my_db")?;
    contains_all(&user.lab("heal")?, &["warning: cut roaming from my_db affected no packet"])?;
    contains_all(&user.lab("fill near")?, &["warning: near has no local volume"])?;
    contains_all(&user.lab("pause seed")?, &["warning: pause seed found no running container"])?;
    contains_all(
        &user.lab("cut nobody").err().map(|error| error.to_string()).unwrap_or_default(),
        &["the lab has far, my_db"],
    )?;
    user.lab("heal")
}

fn host_cut(user: &Workstation) -> LabResult<String> {
    user.lab("cut 1 from 2 --relay")?;
    eventually("the relay", PATIENCE, || user.expect_reach("near", "far", true))?;
    user.lab("cut 1 from 2")?;
    user.expect_reach("near", "far", false)?;
    user.lab("heal")?;
    eventually("the heal", PATIENCE, || user.expect_reach("near", "far", true)).map(|_| String::new())
}

fn second_container(user: &Workstation) -> LabResult<String> {
    let timeline = user.result("run/timeline.txt")?;
    let host = timeline.rsplit_once("roaming started on h").and_then(|(_, rest)| rest.get(..1)).unwrap_or("?");
    user.lab(&format!("cut {host}"))?;
    user.wait_for_result(
        "run/timeline.txt",
        "and now has 2 containers",
        timeline.matches("and now has 2").count() + 1,
    )?;
    user.lab("heal")
}

fn terminates(user: &Workstation, run: &mut Child) -> LabResult<String> {
    // A frozen container must not keep the lab from going.
    let paused = user.lab("pause third").and_then(|_| user.lab("note <b>half-way</b>"));
    kill(Pid::from_raw(i32::try_from(run.id())?), Signal::SIGTERM)?;
    let status = run.wait()?;
    paused?;
    ensure(status.code() == Some(143), || format!("the run ended with {status}"))?;
    let orphan = Pid::from_raw(std::fs::read_to_string(user.directory.join("check.pid"))?.trim().parse()?);
    ensure(process::is_zombie(orphan), || "a process of the check still runs".to_owned())?;
    user.nothing_left()?;
    let timeline = user.result("run/timeline.txt")?;
    contains_all(
        &timeline,
        &["far started on h2", "my_db exited on h1 with code 137", "half-way", "a signal has ended the run"],
    )?;
    ensure(!timeline.contains("leads in term"), || timeline)?;
    contains_all(&user.result("run/faults.txt")?, &["s cut near from far,my_db\n", "s kill my_db --power\n"])?;
    contains_all(&user.result("run/junit.xml")?, &["errors=\"1\"", "&lt;b&gt;half-way"])?;
    contains_all(
        &user.result("run/report.html")?,
        &["data-service=\"my_db\"", "band power", "&lt;b&gt;half-way", "out seeded"],
    )?;
    Ok(String::new())
}

#[test]
fn a_power_cut_fails_a_store_that_does_not_flush_and_passes_one_that_does() -> LabResult<()> {
    let user = Workstation::new("verdicts")?;
    user.use_fixture("store.yaml")?;
    std::fs::create_dir(user.directory.join("data"))?;
    std::fs::write(user.directory.join("data/values"), "")?;
    let replay = |schedule: &str, flush: &str| {
        std::fs::write(user.directory.join("faults.txt"), schedule)?;
        attempt(user.command(&["run", "--replay", "faults.txt", "--settle", "0s"])?.env("FLUSH", flush))
    };
    let (code, output) = replay("1s kill shop\n", "true")?;
    ensure(code == 125 && output.contains("faults.txt: \"1s kill shop\": there is no service shop"), || output)?;
    let (code, output) = replay("1s kill store --power\n", "true")?;
    ensure(code == 1 && output.contains("acknowledged writes are lost") && !output.contains(" 0 of "), || output)?;
    contains_all(&user.result("replay/report.html")?, &["acknowledged and lost", "verdict failed"])?;
    contains_all(&user.result("replay/junit.xml")?, &["<failure message=\"failed: "])?;
    contains_all(&user.result("replay/history.jsonl")?, &["\"service\":\"client\"", "\"service\":\"final\""])?;
    let (code, output) = replay("1s kill store --power\n", "sync /data/values /data")?;
    ensure(code == 0 && output.contains("passed: 0 of ") && output.contains("replay.2/report.html"), || output)?;
    ensure(std::fs::read(user.directory.join("data/values"))?.is_empty(), || {
        "a run has changed the project's file".to_owned()
    })?;
    user.nothing_left()
}
