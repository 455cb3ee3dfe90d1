//! Evaluates pod outcomes and decides when a Job has finished.

use skein_crdt_state::store::MAX_CLOCK_AHEAD_MS;
use skein_model::objects::job::{FailureAction, FailureMatch, FailureRule, JobEnd, JobSpec, JobStart};
use skein_model::release::Feature;
use skein_model::slot::past::{Ended, Meaning};
use skein_model::slot::pod_name;
use skein_model::status::{ContainerPhase, ContainerStatus, Phase, PodStatus};

use super::{Job, Tally};
use crate::controllers::Step;
use crate::controllers::builder::PlanBuilder;
use crate::view::{SlotView, View};

/// The outcome of a slot's pod, if it has terminated and is not recorded yet.
pub(super) fn news(view: &View, spec: &JobSpec, slot: &SlotView) -> Option<Ended> {
    let pod = slot.pod.as_ref().filter(|pod| pod.has_ended())?;
    let status = pod.status.as_deref()?;
    let before = slot.past.as_ref().map(|past| &past.ended);
    if before.is_some_and(|before| before.uid == pod.uid || before.means == Meaning::Done) {
        return None;
    }
    let failed = before.map_or(0, |before| before.failed);
    let (uid, at_ms) = (pod.uid.clone(), ended_ms(status));
    if status.phase == Phase::Succeeded {
        return Some(Ended { uid, failed, means: Meaning::Done, at_ms });
    }
    let name =
        || format!("{}/{}", slot.key.namespace().unwrap_or_default(), pod_name(&view.cluster, &slot.key, &pod.write));
    let (action, why) = action(&spec.failure_rules, status, name);
    let failed = failed.saturating_add(u32::from(action != FailureAction::Ignore));
    let is_too_much = spec.backoff_limit_per_index.is_some_and(|limit| failed > limit);
    let means = match action {
        FailureAction::FailJob => Meaning::Fatal(why.into()),
        FailureAction::FailIndex => Meaning::GivenUp,
        FailureAction::Count | FailureAction::Ignore if is_too_much => Meaning::GivenUp,
        FailureAction::Count | FailureAction::Ignore => Meaning::Again,
    };
    Some(Ended { uid, failed, means, at_ms })
}

/// When a pod ended, in milliseconds since the Unix epoch.
fn ended_ms(status: &PodStatus) -> u64 {
    let ends = status.containers.iter().filter_map(|container| match &container.state {
        ContainerPhase::Terminated(end) => Some(end.finished_at_ms),
        _ => None,
    });
    ends.max().unwrap_or(0).max(status.started_at_ms).max(status.ready_changed_ms)
}

/// The action of the first failure rule that matches, with Kubernetes' message.
fn action(rules: &[FailureRule], status: &PodStatus, name: impl Fn() -> String) -> (FailureAction, String) {
    // A pod that its node never started has not failed; it is retried elsewhere.
    let disrupted = is_disrupted(status);
    for (n, rule) in rules.iter().enumerate() {
        let matching = match &rule.on {
            FailureMatch::ExitCodes { container, codes, is_in } => {
                let fits = |ended: &&ContainerStatus| {
                    let named = container.is_empty() || **container == *ended.name;
                    named && exit_code(ended).is_some_and(|code| code != 0 && codes.contains(&code) == *is_in)
                };
                status.containers.iter().find(fits).map(|ended| {
                    let code = exit_code(ended).unwrap_or_default();
                    format!("Container {} for pod {} failed with exit code {code}", ended.name, name())
                })
            }
            FailureMatch::Disrupted => disrupted.then(|| format!("Pod {} has condition DisruptionTarget", name())),
            FailureMatch::Nothing => None,
        };
        if let Some(what) = matching {
            return (rule.action, format!("{what} matching {:?} rule at index {n}", rule.action));
        }
    }
    (if disrupted { FailureAction::Ignore } else { FailureAction::Count }, String::new())
}

fn exit_code(container: &ContainerStatus) -> Option<i64> {
    match &container.state {
        ContainerPhase::Terminated(end) => Some(end.exit_code.into()),
        _ => None,
    }
}

/// Whether a node refused a pod, so that nothing of it has run.
fn is_disrupted(status: &PodStatus) -> bool {
    !status.reason.is_empty() && status.containers.iter().all(|container| exit_code(container).is_none())
}

/// The Job's result if it finishes now. Otherwise requeues for its deadline.
pub(super) fn end(builder: &mut PlanBuilder<'_>, job: Job<'_>, tally: &Tally) -> Option<JobEnd> {
    let (spec, now_ms) = (job.spec, builder.view.reference_ms);
    let failed = |reason: &str, message: &str| {
        Some(JobEnd { is_complete: false, reason: reason.to_owned(), message: message.to_owned(), at_ms: now_ms })
    };
    if let Some(why) = &tally.fatal {
        return failed("PodFailurePolicy", why);
    }
    let limit = u64::from(spec.backoff_limit);
    let restarts = if spec.restarts_in_place { tally.restarts } else { 0 };
    if tally.failures > limit || restarts > 0 && restarts >= limit {
        return failed("BackoffLimitExceeded", "Job has reached the specified backoff limit");
    }
    let due_ms = spec.deadline_ms.filter(|_| !spec.is_suspended).map(|ms| start_ms(builder, job).saturating_add(ms));
    if due_ms.is_some_and(|due_ms| due_ms <= now_ms) {
        return failed("DeadlineExceeded", "Job was active longer than specified deadline");
    }
    due_ms.iter().for_each(|due_ms| builder.requeue_at_reference_time(*due_ms));
    let completions = spec.completions.unwrap_or(0);
    if spec.max_failed_indexes.is_some_and(|most| tally.given_up.len() > most as usize) {
        return failed("MaxFailedIndexesExceeded", "Job has exceeded the specified maximal number of failed indexes");
    }
    let done = |reason: &str, message: String| {
        Some(JobEnd { is_complete: true, reason: reason.to_owned(), message, at_ms: now_ms })
    };
    if let Some(n) = spec.success_rules.iter().position(|rule| rule.is_met(&tally.done, completions)) {
        return done("SuccessPolicy", format!("Matched rules at index {n}"));
    }
    if spec.completions.is_some() && !tally.given_up.is_empty() {
        let over = tally.done.len() + tally.given_up.len();
        return if over >= completions as usize { failed("FailedIndexes", "Job has failed indexes") } else { None };
    }
    let is_complete = match spec.completions {
        Some(completions) => tally.done.len() >= completions as usize,
        None => !tally.done.is_empty() && !job.set.slots.iter().any(is_active),
    };
    if is_complete { done("CompletionsReached", "Reached expected number of succeeded pods".to_owned()) } else { None }
}

/// When a Job's deadline began to count, which is noted on it. Its own stamp may be from a clock that is days off, so that counts only
/// if a leader sees it while it is fresh. A leader without a majority may be that very node, so one with a majority looks again.
fn start_ms(builder: &mut PlanBuilder<'_>, job: Job<'_>) -> u64 {
    let view = builder.view;
    let spec = job.spec;
    if !view.release.has(Feature::ConfirmedJobStart)
        || spec.start.is_some_and(|start| start.is_confirmed || !view.quorate)
    {
        return spec.since_ms;
    }
    let is_fresh = spec.since_ms.abs_diff(view.reference_ms) <= MAX_CLOCK_AHEAD_MS;
    let at_ms = if is_fresh { spec.since_ms } else { view.reference_ms };
    let start = JobStart { stamp_ms: spec.stamp_ms, at_ms, is_confirmed: view.quorate };
    builder.objects.push(Step::Edit { key: job.key.clone(), edits: vec![start.edit()] });
    at_ms
}

/// Whether a pod of a slot runs, or is about to.
fn is_active(slot: &SlotView) -> bool {
    if slot.pod.is_some() { !slot.has_ended() } else { !slot.rests }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skein_model::status::Terminated;

    use super::*;

    fn ended(code: i32) -> PodStatus {
        let state = ContainerPhase::Terminated(Terminated { exit_code: code, ..Terminated::default() });
        let container = ContainerStatus { name: "main".into(), state, ..ContainerStatus::default() };
        PodStatus { phase: Phase::Failed, containers: vec![container], ..PodStatus::default() }
    }

    #[test]
    fn the_first_matching_failure_rule_applies() {
        let rules = [
            json!({"action": "Ignore", "onExitCodes": {"operator": "In", "values": [3]}}),
            json!({"action": "FailJob", "onExitCodes": {"containerName": "main", "operator": "NotIn", "values": [4]}}),
        ];
        let rules = rules.each_ref().map(FailureRule::of);
        let action_for = |code| action(&rules, &ended(code), || "shop/j-0".to_owned());
        assert_eq!(action_for(3).0, FailureAction::Ignore);
        assert_eq!(action_for(4), (FailureAction::Count, String::new()));
        let why = "Container main for pod shop/j-0 failed with exit code 5 matching FailJob rule at index 1";
        assert_eq!(action_for(5), (FailureAction::FailJob, why.to_owned()));
    }

    #[test]
    fn a_pod_that_its_node_refused_has_not_failed() {
        let refused = PodStatus { phase: Phase::Failed, reason: "OutOfcpu".into(), ..PodStatus::default() };
        assert_eq!(action(&[], &refused, String::new).0, FailureAction::Ignore);
        assert_eq!(action(&[], &ended(1), String::new).0, FailureAction::Count);
    }
}
