//! Jobs: a slot for each index, filled until one of its pods has succeeded. How a pod ended is written to its slot, and how the Job
//! ended to the Job, so that both outlive the nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use skein_crdt_state::ObjectKey;
use skein_model::objects::JOB_KIND;
use skein_model::objects::job::{JobEnd, JobSpec, write_indexes};
use skein_model::objects::spec::{Spec, WorkloadSpec};
use skein_model::release::Feature;
use skein_model::slot::past::{Ended, Meaning};

use super::Step;
use super::announced::ReportedConditions;
use super::builder::PlanBuilder;
use super::deployment::new_slots;
use super::kind::WorkloadKind;
use super::refill;
use crate::view::{PodSetView, SlotView, WorkloadView};

mod explain;
mod given;
mod outcome;
mod status;

const SOURCE: &str = "job-controller";

/// Jobs.
pub(super) static KIND: WorkloadKind = WorkloadKind {
    name: JOB_KIND,
    set_kind: None,
    feature: Feature::WorkloadKinds,
    controller: SOURCE,
    is_one_at_a_time: false,
    read: |object| Spec::new(JobSpec::of(object)),
    awaits_ends: |_| false,
    given: Some(given::give),
    reconcile,
    explain: explain::explain,
    status: status::status,
};

/// A Job being reconciled.
#[derive(Debug, Clone, Copy)]
struct Job<'v> {
    key: &'v ObjectKey,
    spec: &'v JobSpec,
    set: &'v PodSetView,
}

impl<'v> Job<'v> {
    /// `None` for other kinds.
    fn of(workload: &'v WorkloadView) -> Option<Self> {
        Some(Job { key: &workload.key, spec: workload.spec.of_kind::<JobSpec>()?, set: workload.sets.first()? })
    }
}

/// The results of a Job's indexes so far.
#[derive(Debug, Default)]
struct Tally {
    /// Those that have succeeded.
    done: BTreeSet<u32>,
    /// Indexes that are no longer retried.
    given_up: BTreeSet<u32>,
    /// How many pods have failed.
    failures: u64,
    /// Container restarts in existing pods.
    restarts: u64,
    /// The reason, if a pod failure fails the whole Job.
    fatal: Option<Arc<str>>,
}

impl Tally {
    fn add(&mut self, slot: &SlotView, ended: Option<&Ended>) {
        let pod = slot.pod.as_ref().filter(|_| !slot.has_ended()).and_then(|pod| pod.status.as_ref());
        let containers = pod.into_iter().flat_map(|status| &status.containers);
        self.restarts += containers.map(|container| u64::from(container.restart_count)).sum::<u64>();
        let Some(ended) = ended else { return };
        self.failures += u64::from(ended.failed);
        match &ended.means {
            Meaning::Done => drop(self.done.insert(slot.number)),
            Meaning::GivenUp => drop(self.given_up.insert(slot.number)),
            Meaning::Fatal(why) => self.fatal = Some(why.clone()),
            Meaning::Again => {}
        }
    }

    fn is_over(&self, slot: &SlotView) -> bool {
        self.done.contains(&slot.number) || self.given_up.contains(&slot.number)
    }
}

fn reconcile<'v>(builder: &mut PlanBuilder<'v>, announced: &mut ReportedConditions, workload: &'v WorkloadView) {
    let Some(job) = Job::of(workload) else { return };
    if job.spec.terminating {
        // `garbage` deletes it once its pods are gone.
        for slot in &job.set.slots {
            builder.end_slot(slot, job.set, job.key);
        }
        return;
    }
    if job.spec.is_foreign {
        return;
    }
    if let Some(end) = &job.spec.end {
        return clean_up_finished(builder, job, end);
    }
    let mut tally = Tally::default();
    for slot in &job.set.slots {
        let news = outcome::news(builder.view, job.spec, slot);
        if let Some(ended) = &news {
            builder.objects.push(Step::Edit { key: slot.key.clone(), edits: vec![ended.edit()] });
        }
        tally.add(slot, news.as_ref().or(slot.past.as_ref().map(|past| &past.ended)));
    }
    report_duplicate_runs(builder, announced, job);
    if let Some(end) = outcome::end(builder, job, &tally) {
        builder.objects.push(Step::Edit { key: job.key.clone(), edits: vec![end.edit()] });
        builder.event(job.key, !end.is_complete, event_reason(&end), end.message.clone(), SOURCE);
        return suspend_slots(builder, job, |slot| !tally.is_over(slot));
    }
    if job.spec.is_suspended {
        return suspend_slots(builder, job, |slot| !tally.is_over(slot));
    }
    // A pod of a node that was lost may have won its slot back after another has done its work.
    suspend_slots(builder, job, |slot| tally.is_over(slot));
    run(builder, job, &tally);
}

/// Kubernetes' event reason, which on success differs from the condition's.
fn event_reason(end: &JobEnd) -> &str {
    if end.is_complete { "Completed" } else { &end.reason }
}

/// Stops a finished Job's pods and deletes it after its TTL.
fn clean_up_finished(builder: &mut PlanBuilder<'_>, job: Job<'_>, end: &JobEnd) {
    suspend_slots(builder, job, |_| true);
    let Some(ttl_ms) = job.spec.ttl_ms else { return };
    let until_ms = end.at_ms.saturating_add(ttl_ms);
    if until_ms <= builder.view.reference_ms {
        builder.ending.insert(job.key.clone());
    } else {
        builder.requeue_at_reference_time(until_ms);
    }
}

/// Stops unfinished pods and suspends their slots. Finished pods are kept for their logs while their node is a member.
fn suspend_slots(builder: &mut PlanBuilder<'_>, job: Job<'_>, of: impl Fn(&SlotView) -> bool) {
    let left = &builder.view.left;
    let stays =
        |slot: &SlotView| slot.has_ended() && slot.pod.as_ref().is_some_and(|pod| !left.contains_key(&pod.node));
    let rested = job.set.slots.iter().filter(|slot| !slot.rests && !stays(slot) && of(slot));
    for slot in rested {
        builder.rest(slot);
    }
}

/// Fills as many slots as may run at a time, the lowest index first.
fn run<'v>(builder: &mut PlanBuilder<'v>, job: Job<'v>, tally: &Tally) {
    let (spec, set) = (job.spec, job.set);
    let open = set.slots.iter().filter(|slot| !tally.is_over(slot));
    let (spare, mut holding): (Vec<&SlotView>, Vec<&SlotView>) = open.partition(|slot| slot.rests);
    let over = tally.done.len() + tally.given_up.len();
    let mut seats = spec.parallelism as usize;
    if let Some(completions) = spec.completions {
        seats = seats.min((completions as usize).saturating_sub(over));
    } else if !tally.done.is_empty() {
        // After the first success, running pods continue but no new ones start.
        holding.iter().filter(|slot| slot.pod.is_none()).for_each(|slot| builder.rest(slot));
        holding.retain(|slot| slot.pod.is_some() && !slot.has_ended());
        seats = holding.len().min(seats);
    }
    for slot in holding.split_off(holding.len().min(seats)) {
        builder.rest(slot);
    }
    let data_nodes = spec.data_nodes.as_ref();
    refill::note_data(builder, job.key, data_nodes, &[set]);
    let slots = holding.iter().map(|slot| (set, *slot));
    refill::slots(builder, job.key, spec.refill_policy(), data_nodes, slots, false);
    let free = seats - holding.len();
    for slot in spare.iter().copied().take(free) {
        refill::fill(builder, job.key, set, slot, false, data_nodes);
    }
    let missing = free.saturating_sub(spare.len());
    if missing > 0 && set.slots.is_empty() {
        builder.begins(job.key, set.spec.born);
    }
    new_slots(builder, job.key, &set.key, Some(set), &set.spec.template.needs, data_nodes, missing);
}

/// Both sides of a partition may have run an index. One success counts; the other is reported in an event.
fn report_duplicate_runs(builder: &mut PlanBuilder<'_>, announced: &mut ReportedConditions, job: Job<'_>) {
    let twice = job.set.slots.iter().filter(|slot| slot.past.as_ref().is_some_and(|past| past.done_twice));
    let twice: BTreeSet<u32> = twice.map(|slot| slot.number).collect();
    let message = if twice.is_empty() {
        String::new()
    } else {
        format!("index {} succeeded on both sides of a partition; it counts once", write_indexes(&twice))
    };
    announced.warn_once(builder, job.key, "RanTwice", &message, SOURCE);
}
