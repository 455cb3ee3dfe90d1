//! Delays packets without netem, which some kernels lack: threads read them from a TUN or TAP device, and write them late. Packets
//! keep their order.

use std::os::fd::AsFd as _;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, poll};
use tun_rs::{DeviceBuilder, Layer, SyncDevice};

use crate::failure::LabResult;
use crate::netns::Netns;
use crate::random::SplitMix;

/// The packets that are under way in one direction. More are dropped, as by a router.
const MAX_UNDER_WAY: usize = 4096;
/// How often an idle thread looks whether its line is gone, in milliseconds.
const IDLE_MS: u16 = 200;

/// It carries packets until it is dropped.
pub(crate) struct Line {
    _ends: Vec<Arc<SyncDevice>>,
}

impl Line {
    /// Makes a device of the given name in each namespace. `delay` holds for each direction.
    pub(crate) fn between(ends: [(&Netns, &str); 2], delay: Duration) -> LabResult<Self> {
        let [one, other] =
            ends.map(|(netns, name)| netns.inside(|| DeviceBuilder::new().name(name).mtu(1500).build_sync()));
        let (one, other) = (Arc::new(one??), Arc::new(other??));
        carry(Arc::downgrade(&one), Arc::downgrade(&other), delay, Duration::ZERO);
        carry(Arc::downgrade(&other), Arc::downgrade(&one), delay, Duration::ZERO);
        Ok(Line { _ends: vec![one, other] })
    }

    /// Makes an Ethernet device on which each frame that was sent arrives again, after `delay` plus or minus up to `jitter`.
    pub(crate) fn looped(netns: &Netns, name: &str, delay: Duration, jitter: Duration) -> LabResult<Self> {
        let device =
            Arc::new(netns.inside(|| DeviceBuilder::new().name(name).layer(Layer::L2).mtu(1500).build_sync())??);
        carry(Arc::downgrade(&device), Arc::downgrade(&device), delay, jitter);
        Ok(Line { _ends: vec![device] })
    }
}

fn carry(from: Weak<SyncDevice>, to: Weak<SyncDevice>, delay: Duration, jitter: Duration) {
    let (sender, under_way) = sync_channel::<(Instant, Vec<u8>)>(MAX_UNDER_WAY);
    std::thread::spawn(move || {
        let mut packet = [0; 2048];
        let mut random = SplitMix::new(0, "jitter");
        while let Some(from) = from.upgrade() {
            if poll(&mut [PollFd::new(from.as_fd(), PollFlags::POLLIN)], IDLE_MS) == Ok(1) {
                let Ok(length) = from.recv(&mut packet) else { return };
                let late = delay.saturating_sub(jitter) + jitter.mul_f64(random.between(0, 2000) as f64 / 1000.0);
                let _ = sender.try_send((Instant::now() + late, packet[..length].to_vec()));
            }
        }
    });
    std::thread::spawn(move || {
        for (due, packet) in under_way {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            // A device that is down loses it.
            let _ = to.upgrade().map(|to| to.send(&packet));
        }
    });
}
