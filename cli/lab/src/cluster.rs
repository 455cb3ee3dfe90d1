//! A cluster on a lab: a daemon on each of its first hosts, all members of one cluster, and clients for them.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::api::{Api, Credentials};
use crate::daemon::{self, Daemon, StartOptions};
use crate::engine::Container;
use crate::failure::{LabError, LabResult, ensure};
use crate::lab::{Host, Lab};
use crate::leftovers;
use crate::progress::print_detail;
use crate::wait::eventually;

/// How long all members may take to show up as ready at all peers.
const FORM_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a member may take to become a voter.
const VOTE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long new keys may take to reach a connected member.
const KEY_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The members' daemons and the lab below them; all gone when dropped.
pub struct Cluster {
    // Dropped before the lab, so that no daemon sees its engine die.
    daemons: BTreeMap<usize, Daemon>,
    lab: Lab,
    credentials: Credentials,
}

impl Cluster {
    /// Creates a cluster on the first host of `lab`, lets the next ones join up to `members`, and waits until all peers
    /// show all members as ready.
    ///
    /// # Errors
    /// When a daemon does not start or the members do not find each other. The latter error includes their log tails.
    pub fn form(lab: Lab, members: usize) -> LabResult<Self> {
        Self::form_with(lab, members, StartOptions::on)
    }

    /// As [`Cluster::form`], with daemons configured by `start`.
    ///
    /// # Errors
    /// As [`Cluster::form`].
    pub fn form_with(lab: Lab, members: usize, start: impl Fn(&Host) -> StartOptions) -> LabResult<Self> {
        // Build the binary first, so that the build is not timed.
        daemon::binary()?;
        let begun = Instant::now();
        let founder = start(lab.host(1));
        let mut daemons = BTreeMap::from([(1, founder.up()?)]);
        daemons.values_mut().try_for_each(|daemon| daemon.wait_ready().map(|_| ()))?;
        let kubeconfig = serde_yaml_ng::from_str(&founder.skein_output(&["kubeconfig"])?)?;
        let credentials = Credentials::from_kubeconfig(&kubeconfig)?;
        if members > 1 {
            let uses = (members - 1).to_string();
            let token = founder.skein_output(&["token", "create", "--uses", &uses, "--ttl", "1h"])?;
            for number in 2..=members {
                daemons.insert(number, start(lab.host(number)).join(&token)?);
            }
        }
        for number in 1..=members {
            write_kubeconfig(&lab, number, &kubeconfig)?;
        }
        let mut cluster = Self { daemons, lab, credentials };
        cluster.wait_formed().map_err(|failure| LabError::new(format!("{failure}\n{}", cluster.evidence())))?;
        print_detail(&format!("   {members} hosts formed a cluster in {:.1} s", begun.elapsed().as_secs_f64()));
        Ok(cluster)
    }

    /// Lets a further host join, and waits until all peers show all members as ready.
    ///
    /// # Errors
    /// As [`Cluster::form`].
    pub fn join(&mut self, number: usize, start: &StartOptions, token: &str) -> LabResult<()> {
        let kubeconfig = serde_json::from_slice(&std::fs::read(kubeconfig_path(&self.lab, 1))?)?;
        write_kubeconfig(&self.lab, number, &kubeconfig)?;
        let mut daemon = start.join(token)?;
        let ready = daemon.wait_ready();
        self.daemons.insert(number, daemon);
        ready.and_then(|_| self.wait_formed())
    }

    /// Opens the cluster that another process formed on `lab` and detached. Dropping it leaves the daemons running.
    ///
    /// # Errors
    /// When the lab holds no daemon, or no kubeconfig.
    pub fn find(lab: Lab) -> LabResult<Self> {
        let find = lab.hosts().iter().filter_map(|host| Some((host.number, StartOptions::on(host).find()?)));
        let daemons: BTreeMap<usize, Daemon> = find.collect();
        ensure(!daemons.is_empty(), || "no daemon was ever started on it".to_owned())?;
        let path = kubeconfig_path(&lab, 1);
        let kubeconfig = std::fs::read(&path).map_err(|e| LabError::new(format!("{}: {e}", path.display())))?;
        let credentials = Credentials::from_kubeconfig(&serde_json::from_slice(&kubeconfig)?)?;
        Ok(Self { daemons, lab, credentials })
    }

    /// Ends the daemons and takes their containers and files away, so that the hosts are as before they formed a cluster.
    ///
    /// # Errors
    /// When an engine does not answer, or a directory cannot be removed.
    pub fn dissolve(self) -> LabResult<Lab> {
        let Self { daemons, lab, .. } = self;
        let members: Vec<usize> = daemons.keys().copied().collect();
        drop(daemons);
        for number in members {
            let host = lab.host(number);
            if let Ok(engine) = host.engine() {
                engine.remove_containers("io.kubernetes.pod.name")?;
            }
            leftovers::network::take_away(&host.netns);
            leftovers::remove_files(&host.directory.join("skein"))?;
        }
        Ok(lab)
    }

    /// Detaches daemons, engines and hosts, so that they outlive this value and this process.
    pub fn detach(&mut self) {
        self.daemons.values_mut().for_each(Daemon::detach);
        self.lab.detach();
    }

    /// The lab that it runs on.
    pub fn lab(&self) -> &Lab {
        &self.lab
    }

    /// The numbers of all members.
    pub fn members(&self) -> Vec<usize> {
        self.daemons.keys().copied().collect()
    }

    /// A member's daemon.
    ///
    /// # Panics
    /// When that host is not a member, which is a bug in the test.
    pub fn daemon(&mut self, number: usize) -> &mut Daemon {
        self.daemons.get_mut(&number).unwrap_or_else(|| panic!("host {number} is no member"))
    }

    /// Starts a member's daemon again, which was killed or stopped, and waits for it.
    ///
    /// # Errors
    /// When it does not get ready.
    pub fn start_again(&mut self, number: usize) -> LabResult<Duration> {
        let daemon = self.daemon(number);
        let start = daemon.start().clone();
        daemon.start_again(&start)?;
        daemon.wait_ready()
    }

    /// Switches a member's host off as a power cut would.
    ///
    /// # Errors
    /// As [`Lab::power_off`].
    pub fn power_off(&mut self, number: usize) -> LabResult<()> {
        self.lab.cut(number)?;
        self.daemon(number).kill9();
        self.lab.power_off(number)
    }

    /// Switches the hosts of some members off in the same instant.
    ///
    /// # Errors
    /// As [`Lab::power_off_together`].
    pub fn power_off_together(&mut self, numbers: &[usize]) -> LabResult<()> {
        let outcome = self.lab.power_off_together(numbers);
        for number in numbers {
            // It is already dead; this reaps it.
            self.daemon(*number).kill9();
        }
        outcome
    }

    /// Wipes a host that is switched off, switches it on, and lets it join as the new node `name`. Does not wait.
    ///
    /// # Errors
    /// When its files cannot be removed, or as [`Lab::power_on`].
    pub fn replace(&mut self, number: usize, name: &str, token: &str) -> LabResult<()> {
        self.lab.host(number).wipe()?;
        self.lab.power_on(number)?;
        let host = self.lab.host(number);
        if let Ok(engine) = host.engine() {
            engine.remove_containers("io.kubernetes.pod.name")?;
        }
        self.daemons.insert(number, StartOptions::on(host).with("name", name).join(token)?);
        Ok(())
    }

    /// Switches a member's host on again and waits for its daemon.
    ///
    /// # Errors
    /// As [`Lab::power_on`], or when the daemon does not get ready.
    pub fn power_on(&mut self, number: usize) -> LabResult<Duration> {
        self.power_on_with(number, StartOptions::on)
    }

    /// As [`Cluster::power_on`], with a daemon configured by `start`.
    ///
    /// # Errors
    /// As [`Cluster::power_on`].
    pub fn power_on_with(&mut self, number: usize, start: impl Fn(&Host) -> StartOptions) -> LabResult<Duration> {
        self.lab.power_on(number)?;
        // The engine may have restarted, so rebuild the daemon's start options.
        let start = start(self.lab.host(number));
        let daemon = self.daemon(number);
        let start = start.named_as(daemon.start());
        daemon.start_again(&start)?;
        daemon.wait_ready()
    }

    /// Switches all hosts off in the same instant: daemons, engines, and all that they run.
    ///
    /// # Errors
    /// As [`Lab::power_off_all`].
    pub fn power_off_all(&mut self) -> LabResult<()> {
        let outcome = self.lab.power_off_all();
        // They are already dead; this reaps them.
        self.daemons.values_mut().for_each(Daemon::kill9);
        outcome
    }

    /// Switches all hosts on again and waits for all daemons, which start together.
    ///
    /// # Errors
    /// As [`Lab::power_on_all`], or when a daemon does not get ready.
    pub fn power_on_all(&mut self) -> LabResult<Duration> {
        let begun = Instant::now();
        self.lab.power_on_all()?;
        for daemon in self.daemons.values_mut() {
            let start = daemon.start().clone();
            daemon.start_again(&start)?;
        }
        self.daemons.values_mut().try_for_each(|daemon| daemon.wait_ready().map(|_| ()))?;
        Ok(begun.elapsed())
    }

    /// Stops the engine of a host; its daemon runs on.
    ///
    /// # Errors
    /// As [`Lab::stop_engine`].
    pub fn stop_engine(&mut self, number: usize) -> LabResult<()> {
        self.lab.stop_engine(number)
    }

    /// Starts the engine of a host again.
    ///
    /// # Errors
    /// As [`Lab::start_engine`].
    pub fn start_engine(&mut self, number: usize) -> LabResult<()> {
        self.lab.start_engine(number)
    }

    /// The credentials of the founder's user.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Fetches new administrator credentials from a member, since removing a node revokes the old ones, and waits until `hosts`
    /// accept them.
    ///
    /// # Errors
    /// When the member gives none, or a host does not know them in time.
    pub fn refresh_credentials(&mut self, from: usize, hosts: &[usize]) -> LabResult<()> {
        let kubeconfig = serde_yaml_ng::from_str(&self.daemon(from).start().skein_output(&["kubeconfig"])?)?;
        self.credentials = Credentials::from_kubeconfig(&kubeconfig)?;
        for number in hosts {
            write_kubeconfig(&self.lab, *number, &kubeconfig)?;
            let check = || self.api(*number).get("/api/v1/namespaces/default").map(|_| ());
            eventually(&format!("h{number} to take the new keys over"), KEY_PROPAGATION_TIMEOUT, check)?;
        }
        Ok(())
    }

    /// A client for a member's API, connecting from that member's host.
    pub fn api(&self, number: usize) -> Api {
        let host = self.lab.host(number);
        Api::new(&host.netns, host.api_socket(), &self.credentials)
    }

    /// A kubectl on a member's host that speaks to that member: the one that `SKEIN_KUBECTL` names, or that of the PATH.
    ///
    /// # Errors
    /// When there is no kubectl on this machine.
    pub fn kubectl(&self, number: usize) -> LabResult<Command> {
        let named = std::env::var_os("SKEIN_KUBECTL").map(PathBuf::from);
        let kubectl = named.or_else(|| crate::built::find("kubectl"));
        let kubectl = kubectl.ok_or_else(|| LabError::new("the test needs kubectl; `tests/run` installs it"))?;
        let host = self.lab.host(number);
        let mut command = host.netns.command(kubectl);
        // Give each host its own discovery cache, and hide this machine's kubectl settings.
        command.env("HOME", &host.directory).env("KUBECONFIG", kubeconfig_path(&self.lab, number));
        Ok(command)
    }

    /// Runs kubectl on a member's host to its end, with `input` on its stdin. Returns its exit code, stdout and stderr.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn run_kubectl(&self, number: usize, arguments: &[&str], input: &str) -> LabResult<(i32, String, String)> {
        let mut command = self.kubectl(number)?;
        let command = command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn()?;
        let stdin = process.stdin.take();
        let output = std::thread::scope(|scope| {
            // Write concurrently, since input may be echoed. If kubectl fails before reading it all, its exit code
            // shows that.
            scope.spawn(move || stdin.map(|mut stdin| stdin.write_all(input.as_bytes())));
            process.wait_with_output()
        })?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok((output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr)))
    }

    /// As [`Cluster::run_kubectl`] for a command that must succeed; returns its stdout.
    ///
    /// # Errors
    /// On a non-zero exit, with its output.
    pub fn kubectl_output(&self, number: usize, arguments: &[&str], input: &str) -> LabResult<String> {
        let (code, printed, error) = self.run_kubectl(number, arguments, input)?;
        ensure(code == 0, || format!("h{number}: kubectl {}: exit {code}: {printed} {error}", arguments.join(" ")))?;
        Ok(printed)
    }

    /// The leader, as a member sees it.
    ///
    /// # Errors
    /// When it knows of no leader or does not answer.
    pub fn leader(&self, number: usize) -> LabResult<usize> {
        let daemon = self.daemons.get(&number).ok_or_else(|| LabError::new(format!("h{number} is no member")))?;
        let printed = daemon.start().skein_output(&["leader"])?;
        let name = printed.split_whitespace().next().unwrap_or_default();
        let host = self.lab.hosts().iter().find(|host| host.name == name);
        host.map(|host| host.number)
            .ok_or_else(|| LabError::new(format!("`skein leader` on h{number} says {printed:?}")))
    }

    /// Waits until all of `among` name the same leader, one of themselves. Returns who, and how long that took.
    ///
    /// # Errors
    /// When they do not agree in time.
    pub fn agreed_leader(&self, among: &[usize], within: Duration) -> LabResult<(usize, Duration)> {
        eventually("an agreed leader", within, || {
            let mut leader = None;
            for number in among {
                let named = self.leader(*number)?;
                ensure(among.contains(&named), || format!("h{number} still names h{named}"))?;
                let agreed = *leader.get_or_insert(named);
                ensure(agreed == named, || format!("h{number} names h{named}, another one h{agreed}"))?;
            }
            leader.ok_or_else(|| LabError::new("nobody was asked"))
        })
    }

    /// The containers of a workload's pods that run on `hosts`, as their engines say, with the host of each.
    ///
    /// # Errors
    /// When an engine does not answer.
    pub fn running(&self, hosts: &[usize], namespace: &str, workload: &str) -> LabResult<Vec<(usize, Container)>> {
        let mut running = Vec::new();
        for number in hosts {
            let engine = self.lab.host(*number).engine()?;
            let listed = engine.containers(&format!("io.kubernetes.pod.namespace={namespace}"))?;
            let of_workload = |container: &Container| {
                let pod = container.label("io.kubernetes.pod.name");
                pod.strip_prefix(workload).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
            };
            running.extend(listed.into_iter().filter(Container::is_running).filter(of_workload).map(|c| (*number, c)));
        }
        Ok(running)
    }

    /// The host, pid and start time of a workload's running containers, by id. Any restart changes the result.
    ///
    /// # Errors
    /// When an engine does not answer.
    pub fn identities(&self, hosts: &[usize], namespace: &str, workload: &str) -> LabResult<BTreeMap<String, String>> {
        let started = self.running(hosts, namespace, workload)?.into_iter().map(|(number, container)| {
            let inspected = self.lab.host(number).engine()?.inspect(&container.id)?;
            let state = &inspected["State"];
            Ok((container.id, format!("h{number}, pid {}, since {}", state["Pid"], state["StartedAt"])))
        });
        started.collect()
    }

    /// Fails unless exactly `count` containers of a workload run on `hosts`.
    ///
    /// # Errors
    /// When the count differs. The error lists the count per host.
    pub fn exactly(&self, count: usize, hosts: &[usize], namespace: &str, workload: &str) -> LabResult<()> {
        let running = self.running(hosts, namespace, workload)?;
        let on = |number: &usize| running.iter().filter(|(host, _)| host == number).count();
        let each: Vec<String> = hosts.iter().map(|number| format!("h{number}: {}", on(number))).collect();
        ensure(running.len() == count, || {
            format!("{} containers of {workload} run, not {count} ({})", running.len(), each.join(", "))
        })
    }

    /// The state hash that a member reports.
    ///
    /// # Errors
    /// When it does not answer or reports none.
    pub fn state_hash(&self, number: usize) -> LabResult<String> {
        let response = self.api(number).get("/skein/v1/state-hash")?;
        let hash = response["hash"].as_str().filter(|hash| !hash.is_empty());
        hash.map(str::to_owned).ok_or_else(|| LabError::new(format!("h{number} reports no state hash: {response}")))
    }

    /// One of a member's metrics.
    ///
    /// # Errors
    /// When it does not answer, or has no such metric.
    pub fn metric(&self, number: usize, name: &str) -> LabResult<f64> {
        let metrics = self.api(number).get_text("/metrics")?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.ok_or_else(|| LabError::new(format!("h{number} has no metric {name}")))
    }

    /// Diagnostics for a failed test: the tail of each log, and where the full logs were copied.
    pub fn evidence(&mut self) -> String {
        let kept = keep_logs(&self.lab);
        let mut text = String::new();
        for (number, daemon) in &mut self.daemons {
            let state = if daemon.is_running() { "runs" } else { "does not run" };
            text.push_str(&format!("   h{number} {state}; the end of its log:\n{}\n", daemon.log_end(12)));
        }
        text.push_str(&format!("   whole logs: {kept}"));
        text
    }

    fn wait_formed(&mut self) -> LabResult<()> {
        let members = self.members();
        let check =
            |daemon: &mut Daemon| ensure(daemon.is_running(), || format!("a daemon ended: {}", daemon.log_end(5)));
        for number in members.clone() {
            check(self.daemon(number))?;
            let api = self.api(number);
            eventually(&format!("h{number} shows {} nodes as ready", members.len()), FORM_TIMEOUT, || {
                let nodes = api.get("/api/v1/nodes")?;
                let ready = ready_nodes(&nodes);
                ensure(ready.len() == members.len(), || format!("ready are {ready:?}"))
            })?;
        }
        Ok(())
    }

    /// Creates a namespace of the test's own at the first member, and waits until all members have it.
    ///
    /// # Errors
    /// When it is rejected, or does not spread.
    pub fn namespace(&self, name: &str) -> LabResult<()> {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
        self.api(1).create("/api/v1/namespaces", &namespace)?;
        for number in self.members() {
            let path = format!("/api/v1/namespaces/{name}");
            let check = || ensure(self.api(number).exists(&path)?, || "it is not there".to_owned());
            eventually(&format!("namespace {name} at h{number}"), Duration::from_secs(10), check)?;
        }
        Ok(())
    }
}

/// Waits until all members vote, so that the loss of one leaves a majority.
///
/// # Errors
/// When they do not in time.
pub fn all_vote(cluster: &Cluster) -> LabResult<()> {
    for at in cluster.members() {
        let check = || ensure(cluster.metric(at, "skein_votes")? > 0.5, || "it does not count".to_owned());
        eventually(&format!("the vote of h{at}"), VOTE_TIMEOUT, check)?;
    }
    cluster.agreed_leader(&cluster.members(), VOTE_TIMEOUT).map(drop)
}

/// The names of the nodes in a list that are ready.
pub fn ready_nodes(nodes: &Value) -> Vec<&str> {
    let is_ready = |node: &&Value| {
        let conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        conditions.into_iter().any(|c| c["type"] == "Ready" && c["status"] == "True")
    };
    let items = nodes["items"].as_array().into_iter().flatten();
    items.filter(is_ready).filter_map(|node| node["metadata"]["name"].as_str()).collect()
}

/// Where a member's kubeconfig is.
pub fn kubeconfig_path(lab: &Lab, number: usize) -> PathBuf {
    lab.host(number).directory.join("kubeconfig")
}

/// The founder's kubeconfig, with the address of another peer.
fn write_kubeconfig(lab: &Lab, number: usize, kubeconfig: &Value) -> LabResult<()> {
    let mut kubeconfig = kubeconfig.clone();
    kubeconfig["clusters"][0]["cluster"]["server"] = json!(format!("https://{}", lab.host(number).api_socket()));
    std::fs::write(kubeconfig_path(lab, number), kubeconfig.to_string())?;
    Ok(())
}

/// Copies the logs to where they outlive the lab. Returns the directory, or why there is none.
fn keep_logs(lab: &Lab) -> String {
    let name = lab.directory().file_name().unwrap_or_default();
    let target = crate::built::profile_directory().map(|profile| profile.with_file_name("lab-logs").join(name));
    let Some(target) = target else { return "nowhere: this test is in no target directory".to_owned() };
    if let Err(error) = std::fs::create_dir_all(&target) {
        return format!("nowhere: {}: {error}", target.display());
    }
    for host in lab.hosts() {
        for log in ["skein.log", "engine.log"] {
            // A log that is not there was never written.
            let _ = std::fs::copy(host.directory.join(log), target.join(format!("{}-{log}", host.name)));
        }
    }
    target.display().to_string()
}

/// The last lines of a daemon's log, by host, for messages of tests that hold daemons without a cluster.
pub fn log_of(lab: &Lab, number: usize) -> String {
    crate::process::log_end(&lab.host(number).directory.join("skein.log"), 15)
}
