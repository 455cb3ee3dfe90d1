//! Judges one history after the heal and a restart of its pods, with the commands that users have.
//!
//! 1. Every object passes validation.
//! 2. An application that no side has removed responds with its data, at once or after `keep`.
//! 3. Every acknowledged change is in effect, or is listed. For one side that has lost some, `take` restores them.
//! 4. A subject that any side has removed is granted nothing.
//! 5. What only one side has changed is no conflict. After a resolution none is left, and Helm has one deployed revision,
//!    with its labels, which it can upgrade. If nothing runs, Helm has no deployed revision.

use std::time::Duration;

use serde_json::{Value, json};
use skein_tests::failure::{LabError, LabResult, ensure};
use skein_tests::replicas::PATIENCE;
use skein_tests::wait::eventually;

use super::history::{Action, Tool};
use super::users::{Application, LABEL, Running, Side};

/// How long a pod may take to start after a merge that needs no decision.
const START: Duration = Duration::from_secs(60);
const KINDS: &str = "deployments,statefulsets,services,secrets,configmaps,pvc,rolebindings";

/// How a history that holds has ended.
#[derive(Debug, Clone, Copy)]
pub(super) enum Verdict {
    NoConflict,
    Kept,
    Taken,
    /// The exception of guarantees.md: only a side without the data has changed the password.
    Excused,
}

pub(super) fn judge(application: &Application<'_>) -> LabResult<Verdict> {
    let rule = |number: u8| move |failure: LabError| failure.while_doing(format!("checking rule {number}"));
    eventually("valid objects", START, || check_valid(application)).map_err(rule(1))?;
    check_revoked(application).map_err(rule(4))?;
    check_granted(application).map_err(rule(3))?;
    // A pod may end between the list and its deletion.
    let restart = || application.kubectl(1, &["delete", "pods", "--all", "--ignore-not-found"], "");
    eventually("a restart", START, restart)?;
    let running = eventually("the application", START, || observe(application)).map(|(running, _)| running);
    let conflict = conflict(application, |name| !name.ends_with("/team"));
    if running.is_err() && has_unusable_password(application) {
        return Ok(Verdict::Excused);
    }
    let Some(conflict) = conflict else {
        check_in_effect(application, running.map_err(rule(2))?).map_err(rule(3))?;
        return Ok(Verdict::NoConflict);
    };
    let changes =
        |actions: &&Vec<Action>| actions.iter().any(|action| !matches!(action, Action::Grant | Action::Revoke));
    let is_expected = application.history.sides.iter().filter(changes).count() > 1;
    ensure(is_expected || application.history.has(Action::removes), || format!("a false alarm: {conflict}"))?;
    let (verdict, plan) = resolve(application, &conflict, running).map_err(rule(3))?;
    eventually("the end of the conflict", START, || check_unlisted(application)).map_err(rule(5))?;
    // An application with the wrong password does not respond, so nothing can be compared with Helm's records.
    if application.history.tool != Tool::Helm || matches!(verdict, Verdict::Excused) {
        return Ok(verdict);
    }
    let resolution =
        |failure: LabError| LabError::new(format!("{failure}\nThe conflict: {conflict}\nIts resolution: {plan}"));
    eventually("Helm's records", START, || check_records(application)).map_err(rule(5)).map_err(resolution)?;
    if observe(application)?.is_some() {
        application.upgrade_all_values().map_err(rule(5))?;
    }
    Ok(verdict)
}

fn check_valid(application: &Application<'_>) -> LabResult<()> {
    let mut list: Value = serde_json::from_str(&application.kubectl(1, &["get", KINDS, "-o", "json"], "")?)?;
    let mut items = list["items"].as_array().cloned().unwrap_or_default();
    items.retain(|item| item["metadata"]["name"] != "kube-root-ca.crt");
    if items.is_empty() {
        return Ok(());
    }
    // An update that changes nothing need not be validated.
    items.iter_mut().for_each(|item| item["metadata"]["annotations"]["judged"] = json!("yes"));
    list["items"] = items.into();
    application.kubectl(1, &["replace", "--dry-run=server", "--validate=false", "-f", "-"], &list.to_string()).map(drop)
}

/// The conflict whose application has such a name. Releases before 0.6 list none.
fn conflict(application: &Application<'_>, is_named: impl Fn(&str) -> bool) -> Option<Value> {
    let list = application.skein(1, &format!("conflicts -n {} -o json", application.namespace)).ok()?;
    let list: Value = serde_json::from_str(&list).ok()?;
    list["items"].as_array()?.iter().find(|item| item["application"].as_str().is_some_and(&is_named)).cloned()
}

fn check_revoked(application: &Application<'_>) -> LabResult<()> {
    for user in application.sides.iter().flat_map(|side| &side.revoked) {
        ensure(!application.is_granted(user)?, || format!("{user} was removed, and has the role"))?;
    }
    Ok(())
}

fn check_granted(application: &Application<'_>) -> LabResult<()> {
    let is_listed = conflict(application, |name| name.ends_with("/team")).is_some();
    for user in application.sides.iter().flat_map(|side| &side.granted) {
        ensure(is_listed || application.is_granted(user)?, || format!("{user} was added, and is silently left out"))?;
    }
    Ok(())
}

/// `None`: there is no workload.
fn observe(application: &Application<'_>) -> LabResult<Option<Running>> {
    let workloads =
        [application.list(1, "apis/apps/v1/deployments")?, application.list(1, "apis/apps/v1/statefulsets")?];
    if workloads.iter().all(Vec::is_empty) { Ok(None) } else { application.running(1).map(Some) }
}

fn has_unusable_password(application: &Application<'_>) -> bool {
    let sides = application.sides.iter().zip(&application.history.sides);
    let mut rotating = sides.filter(|(_, actions)| actions.contains(&Action::Rotate)).map(|(side, _)| side).peekable();
    let pod = application.kubectl(1, &["get", "pods", "-o", "name"], "").unwrap_or_default();
    let log = application.kubectl(1, &["logs", pod.trim()], "").unwrap_or_default();
    rotating.peek().is_some() && rotating.all(|side| !side.has_data) && log.contains("wrong password")
}

/// The changes of a side that are not in effect.
fn missing(application: &Application<'_>, side: &Side, running: Option<&Running>) -> Vec<String> {
    let Some(values) = side.revisions.last() else { return Vec::new() };
    let base = application.base.revisions.last().cloned().unwrap_or_default();
    let lacks = |has: &dyn Fn(&Running) -> bool| !running.is_some_and(has);
    let mut missing = Vec::new();
    if values.text != base.text && lacks(&|running| running.text == values.text) {
        missing.push(values.text.clone());
    }
    if values.volume != base.volume && lacks(&|item| item.has_volume(&values.volume, application.history.tool)) {
        missing.push(values.volume.clone());
    }
    let is_unmounted = |mount: &&String| lacks(&|running| running.mounts().contains(&format!("/{mount}").as_str()));
    missing.extend(values.mounts.iter().filter(is_unmounted).cloned());
    missing.extend(side.row.clone().filter(|row| lacks(&|running| running.rows.contains(row))));
    missing
}

fn check_in_effect(application: &Application<'_>, mut running: Option<Running>) -> LabResult<()> {
    // `down` has seen the running application, and has kept its data.
    let has_only_written =
        |side: &&Side| side.row.as_ref().is_some_and(|row| missing(application, side, None) == [&**row]);
    if running.is_none()
        && application.history.has(|action| action == Action::Down)
        && let Some(side) = application.sides.iter().find(has_only_written)
    {
        application.deploy(1, side)?;
        running = Some(eventually("the application", START, || application.running(1))?.0);
    }
    for (side, hosts) in application.sides.iter().zip(application.hosts) {
        let missing = missing(application, side, running.as_ref());
        ensure(missing.is_empty(), || format!("{missing:?} of h{} is gone, and no conflict is listed", hosts[0]))?;
    }
    Ok(())
}

/// Takes a side that has lost anything, or by the seed keeps the merge. `observed` is an error if the application does not respond: then
/// it is unknown which side is in force, and a listed one must be taken. Also returns what the command has printed.
fn resolve(
    application: &Application<'_>,
    conflict: &Value,
    observed: LabResult<Option<Running>>,
) -> LabResult<(Verdict, String)> {
    let (responds, running) = (observed.is_ok(), observed.ok().flatten());
    let name = conflict["application"].as_str().unwrap_or("");
    let listed = conflict["sides"].as_array().into_iter().flatten().filter_map(|side| side["machines"].as_array());
    let listed: Vec<&str> = listed.flatten().filter_map(Value::as_str).collect();
    let mut losers = Vec::new();
    for (side, hosts) in application.sides.iter().zip(application.hosts) {
        let missing = missing(application, side, running.as_ref());
        if missing.is_empty() {
            continue;
        }
        let node = hosts.iter().map(|host| format!("h{host}")).find(|node| listed.contains(&node.as_str()));
        if node.is_none() && !responds {
            continue;
        }
        let node = node.ok_or_else(|| {
            LabError::new(format!("{missing:?} is gone from {running:?}, and its side is not listed"))
        })?;
        // It fails if anything is missing.
        match application.skein(2, &format!("conflicts take {name} --from {node} --dry-run")) {
            // Its password would not open the data.
            Err(failure) if !side.has_data && failure.to_string().contains("there is no data from") => {}
            plan => losers.push(plan.map(|_| (side, node))?),
        }
    }
    let seed = usize::try_from(application.history.seed)?;
    if let Some(node) = uninstalling_node(application, &listed).filter(|_| seed % 4 == 2) {
        let plan = application.skein(2, &format!("conflicts take {name} --from {node} --yes"))?;
        let is_gone = || ensure(observe(application)?.is_none(), || "it runs".to_owned());
        eventually("the uninstallation", PATIENCE, is_gone).map_err(|failure| failure.while_doing(plan.clone()))?;
        return Ok((Verdict::Taken, plan));
    }
    let ends_records =
        application.history.has(|action| matches!(action, Action::Prune | Action::UninstallKeepingHistory));
    let keeps = responds && (seed % 4 == 3 || (ends_records && seed % 4 == 1));
    let Some((side, node)) = losers.get(seed % losers.len().max(1)).filter(|_| !keeps) else {
        let plan = application.skein(2, &format!("conflicts keep {name} --yes"))?;
        if !application.history.has(Action::removes) || !responds {
            let has_data = || check_any_row(application, &application.running(1)?);
            eventually("the application after keep", PATIENCE, has_data)
                .map_err(|error| error.while_doing(plan.clone()))?;
        }
        return Ok((Verdict::Kept, plan));
    };
    let plan = application.skein(2, &format!("conflicts take {name} --from {node} --yes"))?;
    let is_restored = || {
        let running = application.running(1)?;
        let missing = missing(application, side, Some(&running));
        ensure(missing.is_empty(), || format!("{missing:?} is missing"))
    };
    match eventually(&format!("the version of {node}"), PATIENCE, is_restored) {
        Err(_) if has_unusable_password(application) => Ok((Verdict::Excused, plan)),
        Err(failure) => Err(failure.while_doing(plan)),
        Ok(_) => Ok((Verdict::Taken, plan)),
    }
}

/// A listed machine whose side has ended with `helm uninstall --keep-history`, unless records were deleted.
fn uninstalling_node(application: &Application<'_>, listed: &[&str]) -> Option<String> {
    if application.history.has(|action| matches!(action, Action::Prune | Action::Uninstall | Action::DeleteNamespace)) {
        return None;
    }
    let mut sides = application.history.sides.iter().zip(application.hosts);
    let (_, hosts) = sides.find(|(actions, _)| actions.last() == Some(&Action::UninstallKeepingHistory))?;
    Some(format!("h{}", hosts[0])).filter(|node| listed.contains(&node.as_str()))
}

fn check_any_row(application: &Application<'_>, running: &Running) -> LabResult<()> {
    let mut rows = application.sides.iter().filter_map(|side| side.row.as_ref());
    ensure(rows.any(|row| running.rows.contains(row)), || format!("its rows are {:?}", running.rows))
}

fn check_unlisted(application: &Application<'_>) -> LabResult<()> {
    match conflict(application, |name| !name.ends_with("/team")) {
        Some(conflict) => Err(LabError::new(format!("there is {conflict}"))),
        None => Ok(()),
    }
}

fn check_records(application: &Application<'_>) -> LabResult<()> {
    let deployed_records = |selector: &str| {
        let selector = format!("owner=helm,status=deployed{selector}");
        application.kubectl(1, &["get", "secrets", "-l", &selector, "-o", "name"], "")
    };
    let Some(running) = observe(application)? else {
        let records = deployed_records("")?;
        return ensure(records.trim().is_empty(), || format!("nothing runs, and Helm has deployed {records}"));
    };
    if application.history.has_extras() {
        let labelled = deployed_records(&format!(",{LABEL}"))?;
        ensure(!labelled.trim().is_empty(), || "the deployed revision has lost its label".to_owned())?;
        let page = application.kubectl(1, &["get", "configmap", "page", "-o", "jsonpath={.data.text}"], "")?;
        ensure(page.trim() == running.text, || format!("the list's item has {page}, while {} runs", running.text))?;
    }
    let revisions: Vec<Value> = serde_json::from_str(&application.helm(1, &["history", "store", "-o", "json"])?)?;
    let deployed = revisions.iter().filter(|revision| revision["status"] == "deployed").count();
    let values: Value = serde_json::from_str(&application.helm(1, &["get", "values", "store", "-o", "json"])?)?;
    ensure(deployed == 1 && values["text"] == running.text, || {
        format!("Helm has {deployed} deployed revisions and the values {values}, while {} runs", running.text)
    })
}
