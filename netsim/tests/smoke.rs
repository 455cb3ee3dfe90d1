//! A short simulation for `cargo test`. The full suite is in `simulated/`.

use skein_netsim::{Knobs, run};

#[test]
fn cluster_converges_after_partitions_and_crashes() {
    let knobs = Knobs { busy_ms: 10_000, partition_every_ms: 3_000, crash_every_ms: 4_000, ..Knobs::calm(1, 3) };
    assert_eq!(run(&knobs).end.violation(), None);
}
