//! The fault commands, as typed and as written in a schedule, and their meaning. Nothing here acts.

use std::fmt;
use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use serde::{Deserialize, Serialize};

use crate::failure::{LabError, LabResult, ensure};

/// The longest delay. TCP gives up on a path that is much slower.
const MAX_DELAY: Duration = Duration::from_secs(60);

/// A command that begins or ends a fault.
#[derive(Debug, Clone, Subcommand)]
pub enum FaultCommand {
    /// Silently drop packets between services (db1,client1 or db1 from db2), or between hosts (3 or 1,2 from 3)
    Cut {
        /// Services or host numbers, and optionally `from` and others [default: from all others]
        #[arg(required = true, num_args = 1..=3, value_name = "TARGETS")]
        targets: Vec<String>,
        /// Drop only what arrives at the first group, or only what it sends
        #[arg(long, value_enum)]
        one_way: Option<Direction>,
        /// Drop this share of the packets instead of all
        #[arg(long, value_name = "PERCENT", value_parser = parse_loss)]
        loss: Option<u8>,
        /// Let skein relay the traffic between two groups of hosts through a third host
        #[arg(long)]
        relay: bool,
    },
    /// Delay packets between services, in each direction (db1 100ms or db1 from db2 100ms)
    Delay {
        /// Services, optionally `from` and others, and the delay
        #[arg(required = true, num_args = 2..=4, value_name = "SERVICES TIME")]
        words: Vec<String>,
        /// Vary the delay by up to this much in either direction
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        jitter: Option<Duration>,
    },
    /// Freeze the processes of services
    Pause {
        /// Which services, as in db1,db2
        services: String,
    },
    /// Kill services until they are healed; or kill a host's daemon, its engine or the whole host
    Kill {
        /// Services, as in db1,db2, or a host's number
        targets: String,
        /// Also lose the writes that were not flushed to their volumes, as in a power cut
        #[arg(long, conflicts_with_all = ["daemon", "engine"])]
        power: bool,
        /// Of a host: the daemon alone, which is the default; its containers keep running
        #[arg(long, conflicts_with = "host")]
        daemon: bool,
        /// Of a host: the engine alone, with its containers
        #[arg(long, conflicts_with_all = ["daemon", "host"])]
        engine: bool,
        /// Of a host: all of it, as in a power cut
        #[arg(long)]
        host: bool,
    },
    /// Take all free space on the volumes of services
    Fill {
        /// Which services, as in db1,db2
        services: String,
    },
    /// End the faults of services and the cuts of hosts
    Heal {
        /// Services or host numbers, as in db1,db2 or 3 [default: all]
        targets: Vec<String>,
    },
    /// Start killed services again, with their other faults; or a host's daemon or engine, or the whole host
    Start {
        /// A host's number, or services
        targets: String,
    },
}

/// One direction of the traffic of a cut's first group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub enum Direction {
    In,
    Out,
}

/// Which packets a cut drops.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PacketLoss {
    /// Both directions if `None`.
    pub direction: Option<Direction>,
    /// All packets if `None`.
    pub percent: Option<u8>,
}

/// What a [`FaultCommand`] means. It prints as that command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultAction {
    Inject(ServiceFault),
    HealServices(Vec<String>),
    /// Ends only their kills.
    StartServices(Vec<String>),
    HealAll,
    /// Each of these hosts from all others.
    IsolateHosts {
        hosts: Vec<usize>,
        loss: PacketLoss,
    },
    PartitionHosts {
        hosts: Vec<usize>,
        from: Vec<usize>,
        is_relayed: bool,
    },
    KillHost(usize, HostPart),
    HealHosts(Vec<usize>),
    StartHost(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostPart {
    Daemon,
    Engine,
    All,
}

/// A fault of all containers that some services have or will have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceFault {
    pub services: Vec<String>,
    /// The other side of a cut or a delay. If it is empty, that is all other services.
    pub from: Vec<String>,
    pub kind: FaultKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultKind {
    Cut(PacketLoss),
    Delay { delay: Duration, jitter: Duration },
    Pause,
    Kill,
    PowerCut,
    FullDisk,
}

enum Targets {
    Services(Vec<String>),
    Hosts(Vec<usize>),
}

impl FaultCommand {
    /// # Errors
    /// When the arguments do not fit together. The message says what to write instead.
    pub fn action(&self) -> LabResult<FaultAction> {
        match self {
            Self::Cut { targets, one_way, loss, relay } => {
                cut(targets, PacketLoss { direction: *one_way, percent: *loss }, *relay)
            }
            Self::Delay { words, jitter } => delay(words, jitter.unwrap_or_default()),
            Self::Pause { services: names } => Ok(inject(services(names, "pause")?, FaultKind::Pause)),
            Self::Fill { services: names } => Ok(inject(services(names, "fill")?, FaultKind::FullDisk)),
            Self::Kill { targets: names, power, daemon, engine, host } => match targets(names)? {
                Targets::Hosts(hosts) if *power || *host => Ok(FaultAction::KillHost(single(&hosts)?, HostPart::All)),
                Targets::Hosts(hosts) if *engine => Ok(FaultAction::KillHost(single(&hosts)?, HostPart::Engine)),
                Targets::Hosts(hosts) => Ok(FaultAction::KillHost(single(&hosts)?, HostPart::Daemon)),
                Targets::Services(_) if *daemon || *engine || *host => {
                    Err(LabError::new("--daemon, --engine and --host need a host's number; a service takes --power"))
                }
                Targets::Services(names) => {
                    Ok(inject(names, if *power { FaultKind::PowerCut } else { FaultKind::Kill }))
                }
            },
            Self::Heal { targets: names } if names.is_empty() => Ok(FaultAction::HealAll),
            Self::Heal { targets: names } => Ok(match targets(&names.join(","))? {
                Targets::Hosts(hosts) => FaultAction::HealHosts(hosts),
                Targets::Services(names) => FaultAction::HealServices(names),
            }),
            Self::Start { targets: names } => Ok(match targets(names)? {
                Targets::Hosts(hosts) => FaultAction::StartHost(single(&hosts)?),
                Targets::Services(names) => FaultAction::StartServices(names),
            }),
        }
    }
}

fn inject(services: Vec<String>, kind: FaultKind) -> FaultAction {
    FaultAction::Inject(ServiceFault { services, from: Vec::new(), kind })
}

fn cut(words: &[String], loss: PacketLoss, is_relayed: bool) -> LabResult<FaultAction> {
    let (first, second) = sides(words, "cut db1,client1, cut db1 from db2, or cut 1,2 from 3")?;
    let is_between_hosts = matches!((&first, &second), (Targets::Hosts(_), Some(Targets::Hosts(_))));
    ensure(is_between_hosts || !is_relayed, || "--relay is for two groups of hosts, as in: cut 1 from 2".to_owned())?;
    match (first, second) {
        (Targets::Hosts(hosts), None) => Ok(FaultAction::IsolateHosts { hosts, loss }),
        (Targets::Hosts(hosts), Some(Targets::Hosts(from))) => {
            ensure(loss == PacketLoss::default(), || {
                "--one-way and --loss are for single hosts and for services; groups of hosts are cut altogether"
                    .to_owned()
            })?;
            match hosts.iter().find(|host| from.contains(host)) {
                Some(host) => Err(LabError::new(format!("host {host} cannot be on both sides"))),
                None => Ok(FaultAction::PartitionHosts { hosts, from, is_relayed }),
            }
        }
        (first, second) => between_services(first, second, FaultKind::Cut(loss)),
    }
}

fn delay(words: &[String], jitter: Duration) -> LabResult<FaultAction> {
    let (delay, words) = words.split_last().ok_or_else(|| LabError::new("name a service and a delay"))?;
    let (first, second) = sides(words, "delay db1 100ms, or delay db1 from db2 100ms")?;
    let delay = parse_duration(delay).map_err(LabError::new)?;
    ensure(!delay.is_zero() && delay <= MAX_DELAY, || format!("a delay is from 1ms to {}s", MAX_DELAY.as_secs()))?;
    ensure(jitter <= delay, || "the jitter cannot be greater than the delay".to_owned())?;
    between_services(first, second, FaultKind::Delay { delay, jitter })
}

fn between_services(first: Targets, second: Option<Targets>, kind: FaultKind) -> LabResult<FaultAction> {
    let (Targets::Services(services), Targets::Services(from)) =
        (first, second.unwrap_or(Targets::Services(Vec::new())))
    else {
        return Err(LabError::new("name services on both sides; hosts can only be cut, and only from hosts"));
    };
    match services.iter().find(|service| from.contains(service)) {
        Some(service) => Err(LabError::new(format!("{service} cannot be on both sides"))),
        None => Ok(FaultAction::Inject(ServiceFault { services, from, kind })),
    }
}

fn sides(words: &[String], examples: &str) -> LabResult<(Targets, Option<Targets>)> {
    match words {
        [first] => Ok((targets(first)?, None)),
        [first, from, second] if from == "from" => Ok((targets(first)?, Some(targets(second)?))),
        _ => Err(LabError::new(format!("\"{}\" names no sides; write: {examples}", words.join(" ")))),
    }
}

/// Reads `db1,db2`, `1,2` or `h1,h2`.
fn targets(word: &str) -> LabResult<Targets> {
    let names = Vec::from_iter(word.split(',').map(str::to_owned));
    ensure(names.iter().all(|name| !name.is_empty()), || format!("\"{word}\" has an empty name; write: db1,db2"))?;
    let hosts = Vec::from_iter(names.iter().filter_map(|name| host_number(name)));
    match hosts.len() {
        0 => Ok(Targets::Services(names)),
        count if count == names.len() => Ok(Targets::Hosts(hosts)),
        _ => Err(LabError::new(format!("\"{word}\" mixes services and hosts; name only one kind"))),
    }
}

/// The host that a name such as `3` or `h3` means. A service of that name cannot be named.
pub(crate) fn host_number(name: &str) -> Option<usize> {
    name.strip_prefix('h').unwrap_or(name).parse().ok()
}

fn services(word: &str, verb: &str) -> LabResult<Vec<String>> {
    match targets(word)? {
        Targets::Services(names) => Ok(names),
        Targets::Hosts(_) => Err(LabError::new(format!("{verb} takes services, not hosts, as in: {verb} db1"))),
    }
}

fn single(hosts: &[usize]) -> LabResult<usize> {
    let [host] = hosts else { return Err(LabError::new("name one host at a time")) };
    Ok(*host)
}

/// # Errors
/// When the text is no duration.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    skein_values::duration::parse_flag(text).ok_or_else(|| format!("\"{text}\" is no time; write 100ms, 5s or 2m"))
}

fn parse_loss(text: &str) -> Result<u8, &'static str> {
    let percent = text.trim_end_matches('%').parse().ok();
    percent.filter(|percent| (1..=99).contains(percent)).ok_or("write a whole percentage from 1 to 99")
}

impl FaultAction {
    /// Whether it ends faults, rather than begins one.
    pub fn is_heal(&self) -> bool {
        matches!(
            self,
            Self::HealServices(_) | Self::StartServices(_) | Self::HealAll | Self::HealHosts(_) | Self::StartHost(_)
        )
    }

    /// The services that it names.
    pub fn services(&self) -> Vec<&String> {
        match self {
            Self::Inject(fault) => fault.services.iter().chain(&fault.from).collect(),
            Self::HealServices(services) | Self::StartServices(services) => services.iter().collect(),
            _ => Vec::new(),
        }
    }

    /// The hosts that it names.
    pub fn hosts(&self) -> Vec<usize> {
        match self {
            Self::IsolateHosts { hosts, .. } | Self::HealHosts(hosts) => hosts.clone(),
            Self::PartitionHosts { hosts, from, .. } => [hosts.as_slice(), from].concat(),
            Self::KillHost(host, _) | Self::StartHost(host) => vec![*host],
            _ => Vec::new(),
        }
    }
}

fn joined(hosts: &[usize]) -> String {
    Vec::from_iter(hosts.iter().map(usize::to_string)).join(",")
}

impl fmt::Display for FaultAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Inject(fault) => fault.fmt(f),
            Self::HealServices(services) => write!(f, "heal {}", services.join(",")),
            Self::StartServices(services) => write!(f, "start {}", services.join(",")),
            Self::HealAll => f.write_str("heal"),
            Self::IsolateHosts { hosts, loss } => write!(f, "cut {}{loss}", joined(hosts)),
            Self::PartitionHosts { hosts, from, is_relayed } => {
                write!(f, "cut {} from {}{}", joined(hosts), joined(from), if *is_relayed { " --relay" } else { "" })
            }
            Self::KillHost(host, HostPart::Daemon) => write!(f, "kill {host}"),
            Self::KillHost(host, HostPart::Engine) => write!(f, "kill {host} --engine"),
            Self::KillHost(host, HostPart::All) => write!(f, "kill {host} --host"),
            Self::HealHosts(hosts) => write!(f, "heal {}", joined(hosts)),
            Self::StartHost(host) => write!(f, "start {host}"),
        }
    }
}

impl fmt::Display for ServiceFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let services = self.services.join(",");
        let from = if self.from.is_empty() { String::new() } else { format!(" from {}", self.from.join(",")) };
        match self.kind {
            FaultKind::Cut(loss) => write!(f, "cut {services}{from}{loss}"),
            FaultKind::Delay { delay, jitter } if jitter.is_zero() => {
                write!(f, "delay {services}{from} {}ms", delay.as_millis())
            }
            FaultKind::Delay { delay, jitter } => {
                write!(f, "delay {services}{from} {}ms --jitter {}ms", delay.as_millis(), jitter.as_millis())
            }
            FaultKind::Pause => write!(f, "pause {services}"),
            FaultKind::Kill => write!(f, "kill {services}"),
            FaultKind::PowerCut => write!(f, "kill {services} --power"),
            FaultKind::FullDisk => write!(f, "fill {services}"),
        }
    }
}

/// Prints as flags, each with a space before it.
impl fmt::Display for PacketLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.direction {
            Some(Direction::In) => f.write_str(" --one-way in")?,
            Some(Direction::Out) => f.write_str(" --one-way out")?,
            None => {}
        }
        self.percent.map_or(Ok(()), |percent| write!(f, " --loss {percent}"))
    }
}
