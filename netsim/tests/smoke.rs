//! A short simulation for `cargo test`. The full suite is in `simulated/`.

use skein_netsim::{Knobs, run};

#[test]
fn cluster_converges_after_partitions_and_crashes() {
    let mut knobs = Knobs { busy_ms: 10_000, ..Knobs::calm(1, 3) };
    knobs.faults.partition_every_ms = 3_000;
    knobs.faults.crash_every_ms = 4_000;
    let outcome = run(&knobs);
    assert_eq!(outcome.end.violation(), None);
    assert!(outcome.acknowledged > 0, "no write was tested");
}
