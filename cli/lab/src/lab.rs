//! Creates, reopens and power-cycles hosts on one bridge, from 10.99.0.1 up, each with an optional Docker engine.
//! `links` partitions and heals their network; `internet` turns it into sites behind routers. Daemons are managed in `daemon` and `cluster`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use self::links::port;
use crate::engine::{self, Engine};
use crate::failure::{LabError, LabResult, ensure};
use crate::image;
use crate::leftovers;
use crate::line::Line;
use crate::netns::{self, Netns};
use crate::progress::{print_detail, print_line};
use crate::requirements;

mod cable;
mod disks;
mod internet;
mod links;

pub use self::cable::SelfGiven;
pub use self::internet::Router;

/// The first three octets of every address; the fourth is the host's number.
const NETWORK: [u8; 3] = [10, 99, 0];
/// The port for peer traffic.
pub const PEER_PORT: u16 = 7311;
pub const API_PORT: u16 = 7443;
/// The maximum number of hosts, limited by machine resources and the length of interface names.
pub const MAX_HOSTS: usize = 40;

/// A set of hosts. Dropping it destroys them, unless [`Lab::detach`] was called.
pub struct Lab {
    directory: PathBuf,
    lan: Netns,
    hosts: Vec<Host>,
    /// The lines with a delay.
    lines: Vec<Line>,
    detached: bool,
}

/// One machine.
pub struct Host {
    /// `h1`, `h2` and so on.
    pub name: String,
    /// Its number, from 1, which is also the last octet of its address.
    pub number: usize,
    /// Its network.
    pub netns: Netns,
    /// Where its files are.
    pub directory: PathBuf,
    engine: Option<Engine>,
    /// Its IPv4 address, which changes when it is plugged into another network.
    address: AtomicU32,
}

impl Host {
    pub fn address(&self) -> IpAddr {
        Ipv4Addr::from(self.address.load(Ordering::Relaxed)).into()
    }

    /// Where its daemon listens for peers.
    pub fn peer_socket(&self) -> SocketAddr {
        SocketAddr::new(self.address(), PEER_PORT)
    }

    /// Where its daemon serves the API.
    pub fn api_socket(&self) -> SocketAddr {
        SocketAddr::new(self.address(), API_PORT)
    }

    /// Its engine.
    ///
    /// # Errors
    /// When the lab was built without engines, or this one runs no more.
    pub fn engine(&self) -> LabResult<&Engine> {
        self.engine.as_ref().ok_or_else(|| LabError::new(format!("{} has no engine", self.name)))
    }

    /// Starts its engine, if it ever had one and it does not run. Does not wait for it.
    fn spawn_engine(&mut self, detached: bool) -> LabResult<()> {
        if self.engine.is_some() || !Engine::was_started(&self.directory) {
            return Ok(());
        }
        let engine = self.engine.insert(Engine::start(&self.netns, &self.directory)?);
        if detached {
            engine.detach();
        }
        Ok(())
    }

    /// Simulates a power cut after the engine and its containers were killed: only the disk survives.
    fn clear_volatile_state(&mut self) -> LabResult<()> {
        // First, since unmounting would flush what is to be lost.
        let outcome = self.drop_unflushed_writes();
        if let Some(mut engine) = self.engine.take() {
            engine.kill9();
        }
        leftovers::unmount_below(&self.directory);
        engine::empty_runtime_directory(&self.directory);
        self.keep_volume_logs();
        leftovers::remove_volume_dirs(&self.directory);
        leftovers::network::take_away(&self.netns);
        outcome
    }
}

impl Lab {
    /// Builds `count` hosts with an engine each, all of which answer and hold the image when it returns.
    ///
    /// # Errors
    /// When something is missing on the machine, or an engine does not start.
    pub fn with_engines(count: usize) -> LabResult<Self> {
        Self::build(count, 0)
    }

    /// As [`Lab::build`], with Podman on the first host.
    ///
    /// # Errors
    /// As [`Lab::with_engines`].
    pub fn with_podman(count: usize, bare: usize) -> LabResult<Self> {
        check(count, bare)?;
        Self::provision(leftovers::make_directory()?, count, bare, Some(1))
    }

    /// Builds `count` hosts with an engine each, followed by `bare` hosts without one.
    ///
    /// # Errors
    /// As [`Lab::with_engines`].
    pub fn build(count: usize, bare: usize) -> LabResult<Self> {
        check(count, bare)?;
        Self::provision(leftovers::make_directory()?, count, bare, podman_host()?)
    }

    /// As [`Lab::build`], in a directory that was chosen for it. [`Lab::detach`] makes it outlive this process.
    ///
    /// # Errors
    /// As [`Lab::build`], or when there is something in the directory.
    pub fn build_in(directory: &Path, count: usize, bare: usize) -> LabResult<Self> {
        check(count, bare)?;
        leftovers::claim(directory)?;
        Self::provision(directory.to_owned(), count, bare, podman_host()?)
    }

    /// As [`Lab::with_engines`], on a [scratch](crate::scratch) file system, in a directory that was chosen for it or else a new one.
    pub(crate) fn on_scratch(directory: Option<&Path>, count: usize) -> LabResult<Self> {
        check(count, 0)?;
        let directory = match directory {
            Some(directory) => leftovers::claim(directory).map(|()| directory.to_owned())?,
            None => leftovers::make_directory()?,
        };
        crate::scratch::mount(&directory).inspect_err(|_| leftovers::remove(&directory))?;
        Self::provision(directory, count, 0, None)
    }

    /// Opens the lab that another process built in `directory` and detached. Dropping it leaves the lab running.
    ///
    /// # Errors
    /// When none of its namespaces is there.
    pub fn find(directory: &Path) -> LabResult<Self> {
        let count = leftovers::namespaces_of(directory).len().saturating_sub(1);
        ensure(count > 0, || format!("no host of a lab in {} is there", directory.display()))?;
        let lan = Netns::existing(leftovers::namespace_name(directory, "lan"));
        let hosts = (1..=count).map(|number| {
            let name = format!("h{number}");
            let netns = Netns::existing(leftovers::namespace_name(directory, &name));
            let directory = directory.join(&name);
            Host {
                engine: Engine::find(&directory),
                name,
                number,
                netns,
                directory,
                address: address(number).to_bits().into(),
            }
        });
        Ok(Self { directory: directory.to_owned(), lan, hosts: hosts.collect(), lines: Vec::new(), detached: true })
    }

    /// Detaches the lab, so that it outlives this value and this process.
    pub fn detach(&mut self) {
        self.hosts.iter_mut().filter_map(|host| host.engine.as_mut()).for_each(Engine::detach);
        leftovers::release(&self.directory);
        self.detached = true;
    }

    fn provision(directory: PathBuf, count: usize, bare: usize, podman: Option<usize>) -> LabResult<Self> {
        let begun = Instant::now();
        let lan = Netns::create(leftovers::namespace_name(&directory, "lan"));
        let lan = lan.inspect_err(|_| leftovers::remove(&directory))?;
        // From here on, dropping the lab cleans up a partial build.
        let mut lab = Self { directory, lan, hosts: Vec::new(), lines: Vec::new(), detached: false };
        netns::ip(&format!("-n {} link add br0 type bridge", lab.lan.name()))?;
        netns::ip(&format!("-n {} link set br0 up", lab.lan.name()))?;
        for number in 1..=count + bare {
            lab.add_host(number)?;
        }
        for host in lab.hosts.iter().filter(|host| Some(host.number) == podman) {
            Engine::choose_podman(&host.directory)?;
        }
        lab.start_engines(count)?;
        print_detail(&format!(
            "   {} hosts, {count} engines after {:.1} s",
            count + bare,
            begun.elapsed().as_secs_f64()
        ));
        Ok(lab)
    }

    fn start_engines(&mut self, count: usize) -> LabResult<()> {
        if count == 0 {
            return Ok(());
        }
        let tar = self.directory.join("image.tar");
        image::write_tar(&tar)?;
        let tar = std::fs::read(tar)?;
        for host in self.hosts.iter_mut().take(count) {
            host.engine = Some(Engine::start(&host.netns, &host.directory)?);
        }
        std::thread::scope(|scope| {
            let engines = self.hosts.iter_mut().filter_map(|host| host.engine.as_mut());
            let threads: Vec<_> = engines.map(|engine| scope.spawn(|| engine.prepare(&tar))).collect();
            threads.into_iter().try_for_each(|thread| match thread.join() {
                Ok(outcome) => outcome,
                Err(_) => Err(LabError::new("the thread that waited for an engine panicked")),
            })
        })
    }

    /// All hosts, in the order of their numbers.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// The host with that number, counted from 1.
    ///
    /// # Panics
    /// When there is none: the test is wrong.
    pub fn host(&self, number: usize) -> &Host {
        &self.hosts[number - 1]
    }

    /// Where the lab's files are.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The network between the hosts.
    pub fn lan(&self) -> &Netns {
        &self.lan
    }

    /// Simulates a power cut: disconnects the host and kills its processes. Its disk survives.
    ///
    /// # Errors
    /// When iproute2 fails, or a process survives.
    pub fn power_off(&mut self, number: usize) -> LabResult<()> {
        self.cut(number)?;
        self.kill(&[number])
    }

    /// Cuts the power of some hosts in the same instant.
    ///
    /// # Errors
    /// As [`Lab::power_off`].
    pub fn power_off_together(&mut self, numbers: &[usize]) -> LabResult<()> {
        // Pulling the cables first would let each host notice the loss of the other.
        self.kill(numbers)?;
        numbers.iter().try_for_each(|number| self.cut(*number))
    }

    fn kill(&mut self, numbers: &[usize]) -> LabResult<()> {
        let left = leftovers::kill_all(numbers.iter().map(|number| &self.host(*number).netns));
        let left: Vec<String> = left.into_iter().map(leftovers::describe).collect();
        let mut outcome =
            ensure(left.is_empty(), || format!("hosts {numbers:?} were killed, and these still run: {left:?}"));
        for number in numbers {
            outcome = outcome.and(self.hosts[number - 1].clear_volatile_state());
        }
        outcome
    }

    /// Cuts the power of all hosts at once. Their links stay up.
    ///
    /// # Errors
    /// When a process survives.
    pub fn power_off_all(&mut self) -> LabResult<()> {
        let all: Vec<usize> = (1..=self.hosts.len()).collect();
        self.kill(&all)
    }

    /// Switches a host on: its disk, its cable, and its engine if it ever had one. The caller starts its daemon.
    ///
    /// # Errors
    /// When iproute2 fails, or when the engine does not start.
    pub fn power_on(&mut self, number: usize) -> LabResult<()> {
        self.host(number).mount_disks()?;
        self.heal(number)?;
        self.start_engine(number)
    }

    /// Switches all hosts on that [`Lab::power_off_all`] switched off.
    ///
    /// # Errors
    /// When an engine does not start.
    pub fn power_on_all(&mut self) -> LabResult<()> {
        let detached = self.detached;
        self.hosts.iter().try_for_each(Host::mount_disks)?;
        self.hosts.iter_mut().try_for_each(|host| host.spawn_engine(detached))?;
        self.hosts.iter_mut().filter_map(|host| host.engine.as_mut()).try_for_each(Engine::wait_ready)
    }

    /// Stops a host's engine and nothing else, as its service manager would.
    ///
    /// # Errors
    /// When the host has none, or it does not end.
    pub fn stop_engine(&mut self, number: usize) -> LabResult<()> {
        let host = &mut self.hosts[number - 1];
        let Some(mut engine) = host.engine.take() else {
            return Err(LabError::new(format!("{} has no engine", host.name)));
        };
        engine.stop()
    }

    /// Starts a host's engine, if it ever had one and it does not run, and waits until it answers.
    ///
    /// # Errors
    /// When it does not start.
    pub fn start_engine(&mut self, number: usize) -> LabResult<()> {
        let detached = self.detached;
        let host = &mut self.hosts[number - 1];
        host.spawn_engine(detached)?;
        host.engine.as_mut().map_or(Ok(()), Engine::wait_ready)
    }

    fn add_host(&mut self, number: usize) -> LabResult<()> {
        let name = format!("h{number}");
        let netns = Netns::create(leftovers::namespace_name(&self.directory, &name))?;
        let (lan, own, port, address) = (self.lan.name(), netns.name(), port(number), address(number));
        // Create each end of the veth pair in its own namespace, to avoid name collisions.
        netns::ip(&format!("link add {port} netns {lan} type veth peer name eth0 netns {own}"))?;
        netns::ip(&format!("-n {lan} link set {port} master br0 up"))?;
        netns::ip(&format!("-n {own} link set eth0 address {}", mac_address(number)))?;
        netns::ip(&format!("-n {own} address add {address}/24 dev eth0"))?;
        netns::ip(&format!("-n {own} link set eth0 up"))?;
        let directory = self.directory.join(&name);
        std::fs::create_dir_all(&directory)?;
        self.hosts.push(Host { name, number, netns, directory, engine: None, address: address.to_bits().into() });
        Ok(())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if self.detached {
            return;
        }
        if std::env::var_os("SKEIN_LAB_KEEP").is_some() && std::thread::panicking() {
            print_line(&format!("lab: kept in {}; press Ctrl-C to take it away", self.directory.display()));
            loop {
                std::thread::park();
            }
        }
        leftovers::remove(&self.directory);
    }
}

/// Runs a command and returns its output, whatever its exit code.
///
/// # Errors
/// When it cannot be started.
pub fn output(command: &mut Command) -> LabResult<std::process::Output> {
    command.output().map_err(|e| LabError::new(format!("{command:?}: {e}")))
}

/// The host that `SKEIN_PODMAN_HOST` gives Podman in place of Docker.
fn podman_host() -> LabResult<Option<usize>> {
    let Ok(number) = std::env::var("SKEIN_PODMAN_HOST") else { return Ok(None) };
    number
        .parse()
        .map(Some)
        .map_err(|_| LabError::new(format!("SKEIN_PODMAN_HOST is {number:?}; give a host's number")))
}

/// Checks the prerequisites and the size of a lab.
fn check(count: usize, bare: usize) -> LabResult<()> {
    requirements::check(count > 0)?;
    ensure(count + bare <= MAX_HOSTS, || format!("{} hosts are too many; {MAX_HOSTS} fit", count + bare))
}

/// The hardware address of a host's network card.
fn mac_address(number: usize) -> String {
    format!("02:00:00:00:00:{number:02x}")
}

fn address(number: usize) -> Ipv4Addr {
    let [a, b, c] = NETWORK;
    // MAX_HOSTS is far below 255.
    Ipv4Addr::new(a, b, c, u8::try_from(number).unwrap_or(u8::MAX))
}
