//! Collects facts from sysfs and `/dev`. Devices come and go meanwhile, so whatever cannot be read counts as absent.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use crate::devices::Settings;

/// The most entries that are read of one folder.
const MAX_ENTRIES: usize = 1024;
/// How far below a USB interface its files are looked for. A disk's are four folders down.
const MAX_DEPTH: usize = 6;
/// The folders of `/dev` in which udev names devices by what they are.
const BY_ID: [&str; 3] = ["serial/by-id", "v4l/by-id", "snd/by-id"];
/// The files that are offered wherever they exist, or with a card.
const SINGLE: [&str; 4] = ["kvm", "fuse", "net/tun", "kfd"];
/// The bit among an input device's capabilities for keys that repeat.
const REPEATS: u64 = 1 << 0x14;
/// By what NVIDIA's Container Toolkit is known, with the engine's driver for it.
const TOOLKIT: [(&str, &str); 4] = [
    ("/usr/bin/nvidia-container-runtime-hook", "nvidia"),
    ("/usr/local/bin/nvidia-container-runtime-hook", "nvidia"),
    ("/etc/cdi/nvidia.yaml", "cdi"),
    ("/var/run/cdi/nvidia.yaml", "cdi"),
];

/// The devices of a machine.
#[derive(Debug, Default)]
pub(crate) struct DeviceInventory {
    pub(crate) usb: Vec<Usb>,
    pub(crate) cards: Vec<Card>,
    /// The PCI addresses of the cards that NVIDIA's driver has, in the order in which it numbers them.
    pub(crate) nvidia: Vec<String>,
    /// The engine's driver for those.
    pub(crate) toolkit: Option<&'static str>,
    pub(crate) single: Vec<File>,
    /// ALSA's timer, which belongs to no card.
    pub(crate) sound_timer: Option<File>,
    /// The files of each named device.
    pub(crate) named: BTreeMap<String, Vec<File>>,
    /// The links in the `by-id` folders, each with the file name that it leads to.
    pub(crate) links: Vec<(String, String)>,
}

/// A device file.
#[derive(Debug, Clone, Default)]
pub(crate) struct File {
    /// Its path below `/dev`.
    pub(crate) name: String,
    /// Where it is on the host.
    pub(crate) host: String,
    pub(crate) mode: u32,
    pub(crate) gid: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Usb {
    /// Its bus and port, such as `1-1.2`.
    pub(crate) port: String,
    pub(crate) vendor: String,
    pub(crate) product: String,
    pub(crate) serial: String,
    /// What it calls its maker and itself.
    pub(crate) names: [String; 2],
    /// The class, subclass and protocol of each interface, such as `08/06/50`.
    pub(crate) interfaces: Vec<String>,
    /// Whether a driver has made a disk, a keyboard or a network interface of it.
    pub(crate) serves_host: bool,
    /// Its own file first, then those of its drivers.
    pub(crate) files: Vec<File>,
}

/// A card with a render node.
#[derive(Debug, Default)]
pub(crate) struct Card {
    pub(crate) render_node: String,
    pub(crate) driver: String,
    pub(crate) files: Vec<File>,
}

pub(crate) fn facts(settings: &Settings) -> DeviceInventory {
    let (sysfs, dev) = (settings.sysfs.as_path(), settings.dev.as_path());
    let (usb_devices, drm) = (sysfs.join("bus/usb/devices"), sysfs.join("class/drm"));
    let render_nodes = names(&drm).into_iter().filter(|name| name.starts_with("renderD"));
    let named = |paths: &[String]| -> Vec<File> { paths.iter().flat_map(|path| matching(dev, path)).collect() };
    DeviceInventory {
        usb: names(&usb_devices).into_iter().filter_map(|port| usb(&usb_devices.join(&port), port, dev)).collect(),
        cards: render_nodes.map(|node| card(&drm.join(&node).join("device"), node, dev)).collect(),
        nvidia: names(&sysfs.join("bus/pci/drivers/nvidia")).into_iter().filter(|name| name.contains(':')).collect(),
        toolkit: TOOLKIT.iter().find(|(path, _)| Path::new(path).exists()).map(|(_, driver)| *driver),
        single: SINGLE.iter().filter_map(|name| file(dev, name)).collect(),
        sound_timer: file(dev, "snd/timer"),
        named: settings.named.iter().map(|(name, one)| (name.clone(), named(&one.paths))).collect(),
        links: BY_ID.iter().flat_map(|folder| links(dev, folder)).collect(),
    }
}

/// `None` for an interface, which is listed beside the devices, and for a device whose file is not there yet.
fn usb(folder: &Path, port: String, dev: &Path) -> Option<Usb> {
    let own = file(dev, &variable(folder, "DEVNAME")?)?;
    let mut usb = Usb {
        vendor: text(folder, "idVendor"),
        product: text(folder, "idProduct"),
        serial: text(folder, "serial"),
        names: ["manufacturer", "product"].map(|name| text(folder, name)),
        files: vec![own],
        port,
        ..Usb::default()
    };
    // The other folders are the devices behind a hub.
    for interface in names(folder).iter().filter(|name| name.contains(':')).map(|name| folder.join(name)) {
        let kind = ["bInterfaceClass", "bInterfaceSubClass", "bInterfaceProtocol"].map(|name| text(&interface, name));
        usb.interfaces.push(kind.join("/"));
        below_interface(&interface, MAX_DEPTH, dev, &mut usb);
    }
    Some(usb)
}

fn below_interface(folder: &Path, depth: usize, dev: &Path, usb: &mut Usb) {
    usb.files.extend(variable(folder, "DEVNAME").and_then(|name| file(dev, &name)));
    usb.serves_host |= u64::from_str_radix(&text(folder, "capabilities/ev"), 16).is_ok_and(|all| all & REPEATS != 0);
    for name in names(folder) {
        // Links lead out of the device.
        let inner = folder.join(&name);
        if depth > 0 && inner.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            usb.serves_host |= name == "net" || name == "block";
            below_interface(&inner, depth - 1, dev, usb);
        }
    }
}

fn card(device: &Path, render_node: String, dev: &Path) -> Card {
    let files = names(&device.join("drm")).into_iter().filter_map(|name| file(dev, &format!("dri/{name}")));
    Card { render_node, driver: variable(device, "DRIVER").unwrap_or_else(|| "unknown".into()), files: files.collect() }
}

fn links(dev: &Path, folder: &str) -> Vec<(String, String)> {
    let link = |name: String| {
        let target = fs::read_link(dev.join(folder).join(&name)).ok()?;
        Some((format!("{folder}/{name}"), target.file_name()?.to_str()?.to_owned()))
    };
    names(&dev.join(folder)).into_iter().filter_map(link).collect()
}

/// The files that a pattern of the settings names. A link stands for the file that it leads to now.
fn matching(dev: &Path, pattern: &str) -> Vec<File> {
    let below = pattern.strip_prefix("/dev/").unwrap_or(pattern);
    let (folder, last) = below.split_at(below.rfind('/').map_or(0, |slash| slash + 1));
    let fits = |name: &String| match last.split_once('*') {
        Some((start, end)) => name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => name == last,
    };
    let resolved = |found: File| Some(File { host: fs::canonicalize(&found.host).ok()?.to_str()?.to_owned(), ..found });
    let found = names(&dev.join(folder)).into_iter().filter(fits);
    found.filter_map(|name| file(dev, &format!("{folder}{name}"))).filter_map(resolved).collect()
}

fn file(dev: &Path, name: &str) -> Option<File> {
    let host = dev.join(name);
    let found = host.metadata().ok()?;
    let is_device = found.file_type().is_char_device() || found.file_type().is_block_device();
    let file = File { name: name.to_owned(), host: host.to_str()?.to_owned(), mode: found.mode(), gid: found.gid() };
    is_device.then_some(file)
}

/// The names in a folder, in order.
fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten().take(MAX_ENTRIES);
    let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// An attribute; empty if the device lacks it.
fn text(folder: &Path, name: &str) -> String {
    fs::read(folder.join(name))
        .map_or_else(|_| String::new(), |bytes| String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// A variable of the file `uevent`.
fn variable(folder: &Path, name: &str) -> Option<String> {
    text(folder, "uevent").lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
}
