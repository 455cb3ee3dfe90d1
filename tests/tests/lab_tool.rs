//! The lab as a person uses it: the real tool brings hosts up, cuts, heals, kills and starts them, reports their
//! status, and leaves nothing behind, also when it is killed half-way.

#![allow(clippy::unwrap_used)]

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skein_tests::daemon::binary;
use skein_tests::failure::{LabError, LabResult, ensure};
use skein_tests::leftovers;
use skein_tests::manifests::sleeper;
use skein_tests::steps::Steps;
use skein_tests::wait::eventually;

/// How long what a lab does may take to show.
const PATIENCE: Duration = Duration::from_secs(20);

static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| skein_tests::built::program("LAB_BIN", "lab").unwrap());

/// The tool on a directory of this test's own; what is left of its lab is taken away when this is dropped.
struct Tool {
    directory: PathBuf,
}

#[test]
fn a_lab_is_used_from_up_to_down() -> LabResult<()> {
    let mut steps = Steps::from_theme("the lab as a tool");
    let tool = Tool::on("used");
    let none = String::new;
    steps.run("up", || comes_up(&tool), none);
    steps.run("a program on a host reaches the cluster", || runs_pods(&tool), none);
    steps.run("a cut, one way, a loss, a partition, a heal", || partitions_and_heals(&tool), none);
    steps.run("a daemon that is killed leaves its pods", || kills_a_daemon(&tool), none);
    steps.run("a host that is switched off and on", || switches_a_host(&tool), none);
    steps.run("what cannot be done is refused with what to do", || rejects(&tool), none);
    steps.run("the timeline tells all of it", || tells_the_timeline(&tool), none);
    steps.run("down leaves nothing", || goes_down(&tool), none);
    steps.end()
}

#[test]
fn an_engine_is_stopped_and_started_alone() -> LabResult<()> {
    let tool = Tool::on("engine");
    tool.output_of(&["up", "1", "--skein", &binary()?.to_string_lossy()])?;
    tool.output_of(&["kill", "1", "--engine"])?;
    tool.rejects(&["kill", "1", "--engine"], "has no engine")?;
    tool.output_of(&["exec", "1", "--", "kubectl", "get", "nodes"])?;
    tool.output_of(&["start", "1"])?;
    tool.output_of(&["exec", "1", "--", "docker", "ps"]).map(drop)
}

#[test]
fn a_lab_that_is_interrupted_or_killed_on_its_way_up_leaves_nothing() -> LabResult<()> {
    let tool = Tool::on("interrupted");
    tool.up_and_send(Signal::SIGINT)?;
    tool.nothing_left()?;
    tool.up_and_send(Signal::SIGKILL)?;
    ensure(!leftovers::left_of(&tool.directory).is_empty(), || "the killed tool left nothing".to_owned())?;
    tool.output_of(&["down"])?;
    tool.nothing_left()
}

#[test]
fn a_directory_that_is_no_labs_is_left_alone() -> LabResult<()> {
    let tool = Tool::on("not-a-lab");
    std::fs::create_dir_all(&tool.directory)?;
    std::fs::write(tool.directory.join("precious"), "")?;
    for verb in [&["down"][..], &["up", "1", "--runtime=process"]] {
        tool.rejects(verb, "")?;
        ensure(tool.directory.join("precious").exists(), || format!("{verb:?} removed what is not a lab's"))?;
    }
    std::fs::remove_dir_all(&tool.directory)?;
    Ok(())
}

fn comes_up(tool: &Tool) -> LabResult<String> {
    let printed = tool.output_of(&["up", "3", "--runtime=process", "--skein", &binary()?.to_string_lossy()])?;
    for words in ["KUBECONFIG=", "status", "shell 2", "down"] {
        ensure(printed.contains(words), || format!("it does not say {words}: {printed}"))?;
    }
    let status = tool.output_of(&["status"])?;
    ensure(status.matches("3 alive").count() == 3, || status.clone())?;
    Ok(String::new())
}

fn runs_pods(tool: &Tool) -> LabResult<String> {
    let manifest = tool.directory.join("sleeper.json");
    std::fs::write(&manifest, sleeper("sleeper", 3).to_string())?;
    tool.output_of(&["exec", "2", "--", "kubectl", "apply", "-f", &manifest.to_string_lossy()])?;
    tool.status_shows("three pods", |status| pods(status).iter().sum::<usize>() == 3)?;
    let code = tool.run(&["exec", "1", "--", "sh", "-c", "exit 7"])?.0;
    ensure(code == 7, || format!("the exit code of a program on a host was {code}, not 7"))?;
    let log = tool.output_of(&["logs", "3", "-n", "5"])?;
    ensure(log.lines().count() == 5, || format!("the log's last five lines are {log:?}"))?;
    Ok(String::new())
}

fn partitions_and_heals(tool: &Tool) -> LabResult<String> {
    tool.output_of(&["cut", "3"])?;
    let seen = |status: &str| {
        status.contains("cable is pulled") && status.matches("2 alive").count() == 2 && status.contains("1 alive")
    };
    tool.status_shows("the cut in the peers' eyes", seen)?;
    tool.output_of(&["heal", "3"])?;
    tool.status_shows("three alive again", |status| status.matches("3 alive").count() == 3)?;
    for (partition, displayed) in [
        (&["cut", "2", "--one-way", "in"][..], "nothing arrives"),
        (&["cut", "2", "--one-way=out"], "nothing from h2 arrives"),
        (&["cut", "2", "--loss", "20"], "20 % of what arrives from h2 is lost"),
        (&["cut", "1,2", "from", "3"], "nothing from h3 arrives"),
    ] {
        tool.output_of(partition)?;
        let status = tool.output_of(&["status"])?;
        ensure(status.contains(displayed), || format!("after {partition:?}: {status}"))?;
        tool.output_of(&["heal"])?;
        let status = tool.output_of(&["status"])?;
        ensure(!status.contains("arrives"), || format!("after {partition:?} and a heal: {status}"))?;
    }
    tool.status_shows("three alive again", |status| status.matches("3 alive").count() == 3)?;
    Ok(String::new())
}

fn kills_a_daemon(tool: &Tool) -> LabResult<String> {
    let before = pods(&tool.output_of(&["status"])?);
    tool.output_of(&["kill", "3"])?;
    let status = tool.output_of(&["status"])?;
    ensure(status.contains("not running") && status.contains("no answer"), || status.clone())?;
    ensure(pods(&status)[2] == before[2], || format!("its pods ended with it: {status}"))?;
    tool.output_of(&["start", "3"])?;
    tool.status_shows("three alive again", |status| status.matches("3 alive").count() == 3)?;
    Ok(String::new())
}

fn switches_a_host(tool: &Tool) -> LabResult<String> {
    tool.output_of(&["kill", "2", "--host"])?;
    let status = tool.output_of(&["status"])?;
    ensure(pods(&status)[1] == 0 && status.contains("switched off"), || status.clone())?;
    tool.rejects(&["cut", "2"], "start 2")?;
    tool.status_shows("its pods elsewhere", |status| pods(status).iter().sum::<usize>() == 3)?;
    tool.output_of(&["start", "2"])?;
    tool.status_shows("three alive again", |status| status.matches("3 alive").count() == 3)?;
    Ok(String::new())
}

fn rejects(tool: &Tool) -> LabResult<String> {
    tool.rejects(&["up", "2", "--runtime=process"], "down")?;
    tool.rejects(&["kill", "4"], "the lab has 1 to 3")?;
    tool.rejects(&["cut", "1,2", "from", "2"], "both sides")?;
    tool.rejects(&["logs", "1", "--engine"], "plain processes")?;
    let elsewhere = Tool::on("elsewhere");
    elsewhere.rejects(&["status"], "up 3")?;
    Ok(String::new())
}

fn tells_the_timeline(tool: &Tool) -> LabResult<String> {
    let reported = tool.output_of(&["timeline"])?;
    let mut rest = reported.as_str();
    for words in ["up: 3 hosts", "h3 cut off", "2 alive", "h3 healed", "daemon of h3 killed", "h2 switched off"] {
        let found =
            rest.find(words).ok_or_else(|| LabError::new(format!("no {words:?}, or not in order: {reported}")))?;
        rest = &rest[found..];
    }
    Ok(String::new())
}

fn goes_down(tool: &Tool) -> LabResult<String> {
    tool.output_of(&["down"])?;
    tool.nothing_left()?;
    tool.output_of(&["down"])?;
    Ok(String::new())
}

impl Tool {
    fn on(name: &str) -> Self {
        Self { directory: std::env::temp_dir().join(format!("skein-tool-{name}-{}", std::process::id())) }
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&*PROGRAM);
        command.arg("--dir").arg(&self.directory).args(words).stdin(Stdio::null());
        command
    }

    fn run(&self, words: &[&str]) -> LabResult<(i32, String, String)> {
        let output = self.command(words).output()?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok((output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr)))
    }

    fn output_of(&self, words: &[&str]) -> LabResult<String> {
        let (code, printed, error) = self.run(words)?;
        ensure(code == 0, || format!("lab {}: exit {code}: {printed}{error}", words.join(" ")))?;
        Ok(printed)
    }

    fn rejects(&self, words: &[&str], because: &str) -> LabResult<()> {
        let (code, printed, error) = self.run(words)?;
        let rejected = code == 1 && error.lines().any(|line| line.starts_with("lab: ")) && error.contains(because);
        ensure(rejected, || format!("lab {}: exit {code}: {printed}{error}", words.join(" ")))
    }

    fn status_shows(&self, description: &str, is_so: impl Fn(&str) -> bool) -> LabResult<()> {
        let check = || {
            let status = self.output_of(&["status"])?;
            ensure(is_so(&status), || status.clone())
        };
        eventually(description, PATIENCE, check).map(|_| ())
    }

    /// Begins to bring a lab up and signals the tool once there is a daemon.
    fn up_and_send(&self, signal: Signal) -> LabResult<()> {
        let mut up = self.command(&["up", "2", "--runtime=process", "--skein", &binary()?.to_string_lossy()]);
        let mut up = up.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let first = self.directory.join("h1/skein.process");
        let begun = || ensure(first.exists(), || "no daemon yet".to_owned());
        eventually("the first daemon", PATIENCE, begun)?;
        kill(Pid::from_raw(i32::try_from(up.id())?), signal)?;
        let status = up.wait()?;
        ensure(!status.success(), || "it was up before it was signalled".to_owned())
    }

    fn nothing_left(&self) -> LabResult<()> {
        let left = leftovers::left_of(&self.directory);
        ensure(left.is_empty(), || format!("left behind: {}", left.join("; ")))
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        let _ = self.run(&["down"]);
    }
}

/// How many pods run on each host, as the status reports.
fn pods(status: &str) -> Vec<usize> {
    let column = status.lines().next().and_then(|titles| titles.find("PODS")).unwrap_or(0);
    let cells = status.lines().skip(1).map(|line| line[column..].split_whitespace().next().unwrap());
    cells.map(|cell| cell.parse().unwrap()).collect()
}
