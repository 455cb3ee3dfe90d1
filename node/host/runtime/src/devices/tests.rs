//! Machines laid out as the kernel lays out sysfs. Links to `/dev/null` stand in for device files.

#![allow(clippy::unwrap_used)]

use std::fs;
use std::os::unix::fs::symlink;

use skein_values::devices::{by_id, short_hash};

use super::*;
use crate::devices::read::{DeviceInventory, File};

struct Machine {
    root: tempfile::TempDir,
    settings: Settings,
}

impl Machine {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let settings = Settings { sysfs: root.path().join("sys"), dev: root.path().join("dev"), ..Settings::default() };
        Machine { root, settings }
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.settings.sysfs.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{text}\n")).unwrap();
    }

    fn link(&self, name: &str, target: &str) {
        let path = self.settings.dev.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        symlink(target, path).unwrap();
    }

    /// Plugs in a device with one interface, and returns that interface's folder.
    fn usb(&self, port: u8, interface: [&str; 3], serial: &str) -> String {
        let (device, file) = (format!("bus/usb/devices/1-{port}"), format!("bus/usb/001/00{port}"));
        let uevent = format!("MAJOR=189\nDEVNAME={file}");
        let attributes = [("idVendor", "10c4"), ("idProduct", "ea60"), ("product", "Zigbee\x1b stick")];
        for (name, text) in attributes.into_iter().chain([("serial", serial), ("uevent", uevent.as_str())]) {
            self.write(&format!("{device}/{name}"), text);
        }
        self.link(&file, "/dev/null");
        for (name, text) in ["Class", "SubClass", "Protocol"].into_iter().zip(interface) {
            self.write(&format!("{device}/1-{port}:1.0/bInterface{name}"), text);
        }
        format!("{device}/1-{port}:1.0")
    }

    fn paths(device: &Device) -> Vec<&str> {
        device.nodes.iter().map(|node| node.path.as_str()).collect()
    }
}

const OF_VENDOR: [&str; 3] = ["ff", "00", "00"];

#[test]
fn a_stick_is_offered_by_its_model_its_serial_number_and_its_link() {
    let machine = Machine::new();
    let interface = machine.usb(2, OF_VENDOR, "A1b2");
    machine.write(&format!("{interface}/ttyUSB3/tty/ttyUSB3/uevent"), "DEVNAME=ttyUSB3");
    machine.link("ttyUSB3", "/dev/null");
    machine.link("serial/by-id/usb-Zigbee-if00", "../../ttyUSB3");
    machine.usb(3, OF_VENDOR, "no name/for it");
    let found = find(&machine.settings);
    let any = "skein.dev/usb-10c4-ea60";
    assert_eq!(found[0].resources, [any.to_owned(), format!("{any}-A1b2"), by_id("usb-Zigbee-if00")]);
    assert_eq!(found[1].resources[1], format!("{any}-{}", short_hash("no name/for it")));
    assert_eq!((found[0].name.as_str(), found[0].shares), ("Zigbee stick", 1));
    assert_eq!(Machine::paths(&found[0]), ["/dev/bus/usb/001/002", "/dev/ttyUSB"]);
    assert_eq!(found[0].nodes[1].links, ["/dev/serial/by-id/usb-Zigbee-if00"]);
    assert_eq!(Path::new(&found[0].nodes[1].host), machine.root.path().join("dev/ttyUSB3"));
}

#[test]
fn a_sound_card_comes_with_the_timer_and_nothing_else_does() {
    let machine = Machine::new();
    let interface = machine.usb(2, ["01", "01", "00"], "");
    machine.write(&format!("{interface}/sound/card1/pcmC1D0p/uevent"), "DEVNAME=snd/pcmC1D0p");
    ["snd/pcmC1D0p", "snd/timer"].into_iter().for_each(|name| machine.link(name, "/dev/null"));
    machine.usb(3, OF_VENDOR, "");
    let found = find(&machine.settings);
    assert_eq!(Machine::paths(&found[0]), ["/dev/bus/usb/001/002", "/dev/snd/pcmC1D0p", "/dev/snd/timer"]);
    assert_eq!(Machine::paths(&found[1]), ["/dev/bus/usb/001/003"]);
}

#[test]
fn hubs_disks_keyboards_and_network_adapters_are_offered_only_by_name() {
    let mut machine = Machine::new();
    for (port, interface) in (1..).zip([["09", "00", "00"], ["08", "06", "50"], ["03", "01", "01"], ["02", "06", "00"]])
    {
        machine.usb(port, interface, "");
    }
    machine.write(&format!("{}/net/eth1/uevent", machine.usb(5, OF_VENDOR, "")), "");
    machine.write(&format!("{}/host0/target/0:0/block/sda/uevent", machine.usb(6, OF_VENDOR, "")), "DEVNAME=sda");
    machine.write(&format!("{}/hid/input/input4/capabilities/ev", machine.usb(7, ["03", "00", "00"], "")), "120013");
    ["sda", "sda1", "sdb"].into_iter().for_each(|name| machine.link(name, "/dev/null"));
    assert_eq!(find(&machine.settings), []);
    machine.settings.named.insert("disk".into(), Named { paths: vec!["/dev/sda*".into()], shares: Some(2) });
    let found = find(&machine.settings);
    assert_eq!((found.len(), found[0].resources[0].as_str(), found[0].shares), (1, "skein.dev/disk", 2));
    assert_eq!(Machine::paths(&found[0]), ["/dev/sda", "/dev/sda1"]);
}

#[test]
fn a_card_is_shared_and_has_the_name_that_charts_write() {
    let machine = Machine::new();
    machine.write("class/drm/renderD128/device/uevent", "DRIVER=amdgpu");
    for name in ["card0", "renderD128"] {
        machine.write(&format!("class/drm/renderD128/device/drm/{name}/dev"), "");
        machine.link(&format!("dri/{name}"), "/dev/null");
    }
    ["kfd", "net/tun"].into_iter().for_each(|name| machine.link(name, "/dev/null"));
    let found = find(&machine.settings);
    assert_eq!((found.len(), found[0].resources[0].as_str(), found[1].shares), (2, "skein.dev/tun", 16));
    assert_eq!(found[1].resources, ["skein.dev/gpu", "amd.com/gpu"]);
    assert_eq!(Machine::paths(&found[1]), ["/dev/dri/card0", "/dev/dri/renderD128", "/dev/kfd"]);
}

#[test]
fn an_nvidia_card_needs_the_toolkit_and_a_file_its_group() {
    let with = |toolkit| {
        let inventory = DeviceInventory { nvidia: vec!["0000:01:00.0".into()], toolkit, ..DeviceInventory::default() };
        let card = classify::devices(&inventory, &Settings::default()).remove(0);
        (card.shares, card.request.map(|(_, name)| name))
    };
    assert_eq!([with(None), with(Some("cdi"))], [(0, None), (1, Some("nvidia.com/gpu=0".to_owned()))]);
    let group = |mode| {
        let single = vec![File { name: "kvm".into(), mode, gid: 36, ..File::default() }];
        classify::devices(&DeviceInventory { single, ..DeviceInventory::default() }, &Settings::default())[0].nodes[0]
            .group
    };
    assert_eq!([0o660, 0o666, 0o600].map(group), [Some(36), None, None]);
}

#[test]
fn a_setting_that_makes_no_sense_is_named() {
    let check = |name: &str, path: &str| {
        let named = [(name.to_owned(), Named { paths: vec![path.to_owned()], shares: None })].into();
        Settings { named, ..Settings::default() }.check().map_err(|error| error.to_string())
    };
    assert_eq!(check("coral", "/dev/apex_*"), Ok(()));
    assert!(check("Coral", "/dev/apex_0").unwrap_err().starts_with("named.Coral: "));
    for path in ["/etc/shadow", "/dev/../etc", "/dev/*/a", "/dev/"] {
        assert!(check("coral", path).unwrap_err().starts_with("named.coral.paths: "), "{path}");
    }
}

#[tokio::test]
async fn a_change_is_noticed() {
    let machine = Machine::new();
    let mut finder = Finder::new(machine.settings.clone());
    assert_eq!(finder.changed().await.unwrap(), []);
    machine.usb(1, OF_VENDOR, "");
    assert_eq!(finder.changed().await.unwrap().len(), 1);
}
