//! Undos among partitions and crashes.

use skein_netsim::run::End;
use skein_netsim::workload::kinds::Kinds;
use skein_netsim::{Knobs, run};

#[test]
fn the_invariants_hold_while_users_undo_each_others_operations_across_cuts() {
    let mut knobs =
        Knobs { undo_permille: 400, busy_ms: 20_000, kinds: Kinds::Nothing, volumes: false, ..Knobs::calm(1, 4) };
    (knobs.faults.partition_every_ms, knobs.faults.crash_every_ms) = (4_000, 6_000);
    let outcome = run(&knobs);
    assert_eq!(outcome.end, End::Clean);
    assert!(outcome.counts.contains_key("undo"), "nothing was undone: {:?}", outcome.counts);
}
