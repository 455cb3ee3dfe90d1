//! What the dashboard shows of a Compose project: the answer of `/skein/v1/page/project`.
//!
//! How its services are and whether they would survive is decided by `skein_compose`, as for the command line.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skein_compose::progress::{self, ServiceSchedule, ServiceStage};
use skein_compose::verdict::{self, SurvivalVerdict, WorkloadVerdict};
use skein_compose::{ClusterState, Problem, ProjectRecord, address, container_name, kept, plan, survival};
use skein_status::HealthState;
use skein_status::releases::UpdateSchedule;
use skein_values::json::{elements, text};

use crate::compose::PLACE;

/// What is read beside the project's namespace.
const AROUND: [&str; 2] = ["Node", "StorageClass"];
/// What is not read of that.
const UNREAD: [&str; 2] = ["ConfigMap", "NetworkPolicy"];
/// How many lines of a stopped service are shown. The dashboard fetches them again every two seconds.
const MAX_KEPT_LINES: usize = 200;

/// Which project is meant. The status tells the page of the machines, also if its user may not list Nodes.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProjectRequest {
    pub namespace: String,
    /// The address to name where that of any machine would do.
    host: String,
    /// How many machines the cluster has.
    #[serde(rename = "machines")]
    nodes: usize,
}

/// The request names what cannot be a project's namespace.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} cannot be the namespace of a project")]
pub struct NoNamespace(String);

/// A cluster of which nothing is read yet.
///
/// # Errors
/// When the namespace would lead to other paths.
pub fn cluster_of(namespace: &str) -> Result<ClusterState, NoNamespace> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if namespace.is_empty() || !namespace.bytes().all(is_plain) {
        return Err(NoNamespace(namespace.to_owned()));
    }
    Ok(ClusterState::new(namespace))
}

impl ProjectRequest {
    /// The kinds and paths of the lists that [`ProjectView::from_cluster`] needs.
    ///
    /// # Errors
    /// When the namespace would lead to other paths.
    pub fn lists(&self) -> Result<Vec<(&'static str, String)>, NoNamespace> {
        let own = cluster_of(&self.namespace)?.lists().into_iter().filter(|(kind, _)| !UNREAD.contains(kind));
        let around = ClusterState::AROUND.into_iter().filter(|(kind, _)| AROUND.contains(kind));
        Ok(own.chain(around.map(|(kind, path)| (kind, path.to_owned()))).collect())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ProjectView {
    /// Changes with the services' definitions and the stored file.
    revision: String,
    services: Vec<ServiceView>,
    schedules: Vec<ServiceSchedule>,
    /// `x-skein.update`, if the user may read Secrets.
    update_schedule: Option<UpdateSchedule>,
    /// A sentence about the services that differ from the stored file, if that was requested and any do.
    #[serde(skip_serializing_if = "Option::is_none")]
    mismatch: Option<String>,
    /// The names of its claims.
    claims: Vec<String>,
    /// What would free the services that are tied.
    remedies: Vec<RemedyView>,
    /// `None`: it has no record, or the user may not read Secrets.
    origin: Option<ProjectOrigin>,
    /// Whether the services would survive the loss of a machine, if that was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    survival: Option<SurvivalView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct SurvivalView {
    /// The worst verdict, and the same in a few words.
    state: HealthState,
    word: String,
    verdicts: Vec<ServiceVerdict>,
}

/// The verdict for the services that share a pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct ServiceVerdict {
    services: Vec<String>,
    verdict: OutcomeView,
    /// The sentence that `up` prints, unless they would survive.
    reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum OutcomeView {
    Survives,
    Stops,
    Unknown,
}

impl ServiceVerdict {
    fn from_workload(workload: WorkloadVerdict) -> Self {
        let verdict = match workload.verdict {
            SurvivalVerdict::Survives => OutcomeView::Survives,
            SurvivalVerdict::Stops(_) => OutcomeView::Stops,
            SurvivalVerdict::Unknown(_) => OutcomeView::Unknown,
        };
        ServiceVerdict { reason: workload.objection(), services: workload.services, verdict }
    }
}

impl SurvivalView {
    fn from_cluster(cluster: &ClusterState) -> Self {
        let mut verdicts =
            Vec::from_iter(verdict::from_cluster(cluster).into_iter().map(ServiceVerdict::from_workload));
        verdicts.sort_by(|one, other| one.services.cmp(&other.services));
        let (state, word) =
            match (names_with(&verdicts, OutcomeView::Stops), names_with(&verdicts, OutcomeView::Unknown)) {
                (Some(stopping), _) => (HealthState::Busy, format!("{stopping} would stop")),
                (None, Some(unknown)) => (HealthState::Busy, format!("Not known for {unknown}")),
                (None, None) => (HealthState::Ok, "All services would keep running".to_owned()),
            };
        SurvivalView { state, word, verdicts }
    }
}

/// The services with this outcome, as `a, b and c`.
fn names_with(verdicts: &[ServiceVerdict], outcome: OutcomeView) -> Option<String> {
    let matching = verdicts.iter().filter(|verdict| verdict.verdict == outcome);
    let names = Vec::from_iter(matching.flat_map(|verdict| &verdict.services).map(String::as_str));
    let (last, others) = names.split_last()?;
    Some(if others.is_empty() { (*last).to_owned() } else { format!("{} and {last}", others.join(", ")) })
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct ServiceView {
    name: String,
    image: String,
    state: HealthState,
    word: String,
    stage: ServiceStage,
    /// The containers in which a command can run.
    running: Vec<ContainerView>,
    #[serde(rename = "machines")]
    nodes: BTreeSet<String>,
    /// The kind and the name of its workload.
    kind: String,
    workload: String,
    /// The name of its container in each pod.
    container: String,
    /// As `up` prints them.
    addresses: Vec<String>,
    /// What ties it to its machine, as far as the project's objects show.
    ties: Vec<String>,
    /// While it is stopped: the end of its log, if the user may read Secrets.
    last_lines: Vec<String>,
    /// The pods in which it runs without being healthy.
    #[serde(skip)]
    unhealthy_pods: Vec<String>,
    /// The last failure of its health check in one of those, with the check's output.
    health_check: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct ContainerView {
    pod: String,
    container: String,
}

impl ContainerView {
    pub(crate) fn from_service(service: &progress::ServiceProgress) -> Vec<Self> {
        let running = service.containers.iter().filter(|container| container.is_running());
        running.map(|item| ContainerView { pod: item.name.clone(), container: item.container.clone() }).collect()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct RemedyView {
    text: String,
    command: String,
    /// What does the same on the dashboard. `None`: it needs a shell.
    button: Option<ActionButton>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
enum ActionButton {
    Invite,
    Convert { claim: String },
}

/// Where a project comes from, and the flags that it remembers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct ProjectOrigin {
    name: String,
    home: Option<String>,
    ignore: BTreeSet<String>,
    /// Whether its record has a pasted file.
    is_pasted: bool,
    /// Whether the cluster stores all files that an edit needs.
    is_editable: bool,
    /// Where `up` was typed, as `MACHINE:FOLDER`.
    places: Vec<String>,
}

impl ProjectView {
    /// Describes what a cluster has of a project.
    ///
    /// # Errors
    /// As [`progress::services`].
    pub fn from_cluster(cluster: &ClusterState, request: &ProjectRequest) -> Result<Self, Problem> {
        let mut outlooks = survival::outlooks(cluster);
        let addresses = progress::addresses(cluster, &request.host);
        let mut services = Vec::new();
        for service in progress::services(cluster, &[])? {
            let Some(&workload) = cluster.named(std::slice::from_ref(&service.service))?.first() else { continue };
            // Services that share a pod share its addresses, which stand with the first.
            let own = addresses.iter().filter(|[names, _]| names.split(", ").next() == Some(&service.service));
            let nodes = service.containers.iter().map(|container| container.node.clone());
            // A service that was told to stop may still run on a machine that is away.
            let lost = service.containers.iter().find(|container| container.state == ServiceStage::Unknown);
            let lost =
                lost.filter(|_| service.state == ServiceStage::Stopped).map(|container| container.status.clone());
            services.push(ServiceView {
                state: if lost.is_some() { HealthState::Gone } else { service.health },
                stage: service.state,
                running: ContainerView::from_service(&service),
                nodes: nodes.filter(|node| !node.is_empty()).collect(),
                kind: text(&workload["kind"]).to_owned(),
                workload: text(&workload["metadata"]["name"]).to_owned(),
                container: container_name(&service.service),
                addresses: own.map(|[_, address]| address.clone()).collect(),
                ties: outlooks.remove(&service.service).map_or_else(Vec::new, |outlook| outlook.ties),
                last_lines: last_lines(cluster, &service),
                unhealthy_pods: unhealthy_pods(&service),
                health_check: None,
                name: service.service,
                image: service.image,
                word: lost.unwrap_or(service.status),
            });
        }
        let secret = cluster.record_secret();
        let record = secret.and_then(ProjectRecord::from_secret);
        let origin = record.as_ref().map(|record| ProjectOrigin {
            name: record.project.clone(),
            home: record.home.clone(),
            ignore: record.ignore.clone(),
            is_pasted: record.source.as_ref().is_some_and(skein_compose::ProjectSource::is_pasted),
            is_editable: record.source.as_ref().is_some_and(skein_compose::ProjectSource::is_complete),
            places: typed_places(record),
        });
        let remedies = remedies(cluster, &services, record.as_ref(), request.nodes);
        Ok(ProjectView {
            revision: cluster.revision(),
            services,
            schedules: progress::schedules(cluster),
            update_schedule: record.and_then(|record| record.update).filter(|_| !cluster.is_empty()),
            mismatch: None,
            claims: cluster.claim_names().into_iter().map(str::to_owned).collect(),
            remedies,
            origin,
            survival: None,
        })
    }

    /// Adds the verdict. It is unknown unless the cluster has the drill's forecasts.
    #[must_use]
    pub fn with_survival(self, cluster: &ClusterState) -> Self {
        ProjectView { survival: Some(SurvivalView::from_cluster(cluster)), ..self }
    }

    /// Adds how the services differ from the stored file.
    #[must_use]
    pub fn with_mismatch(self, cluster: &ClusterState) -> Self {
        let Some(record) = cluster.record_secret().and_then(ProjectRecord::from_secret) else { return self };
        let mismatch = match plan::mismatched_services(cluster, &record) {
            Ok(services) if services.is_empty() => None,
            Ok(services) => Some(format!(
                "The stored Compose file does not match what is deployed for {}. The next edit deploys the whole file.",
                Vec::from_iter(services).join(", ")
            )),
            Err(problems) => problems
                .first()
                .map(|problem| format!("The stored Compose file cannot be compared with the services: {problem}")),
        };
        ProjectView { mismatch, ..self }
    }

    /// Whether [`Self::add_health_checks`] could find anything.
    pub fn has_unhealthy_services(&self) -> bool {
        self.services.iter().any(|service| !service.unhealthy_pods.is_empty())
    }

    /// Takes the output of failing health checks from the namespace's list of Events.
    pub fn add_health_checks(&mut self, events: &Value) {
        for service in &mut self.services {
            let failures = elements(&events["items"]).filter(|event| {
                event["reason"] == "Unhealthy"
                    && service.unhealthy_pods.iter().any(|pod| event["involvedObject"]["name"] == **pod)
            });
            let last = failures.max_by_key(|event| text(&event["lastTimestamp"]));
            service.health_check = last.map(|event| text(&event["message"]).to_owned());
        }
    }
}

fn unhealthy_pods(service: &progress::ServiceProgress) -> Vec<String> {
    let unhealthy = service.containers.iter().filter(|container| container.state == ServiceStage::Started);
    unhealthy.map(|container| container.name.clone()).collect()
}

fn last_lines(cluster: &ClusterState, service: &progress::ServiceProgress) -> Vec<String> {
    if service.state != ServiceStage::Stopped {
        return Vec::new();
    }
    let mut lines = Vec::from_iter(kept::log(cluster, &service.service).lines().map(str::to_owned));
    lines.split_off(lines.len().saturating_sub(MAX_KEPT_LINES))
}

fn typed_places(record: &ProjectRecord) -> Vec<String> {
    let is_typed = |place: &&String| place.split_once(':').is_none_or(|(computer, _)| computer != PLACE);
    record.places.iter().filter(is_typed).cloned().collect()
}

fn remedies(
    cluster: &ClusterState,
    services: &[ServiceView],
    record: Option<&ProjectRecord>,
    nodes: usize,
) -> Vec<RemedyView> {
    let mut all = Vec::new();
    let has_path = services.iter().flat_map(|service| &service.ties).any(|tie| survival::is_movable_path(tie));
    if nodes == 1 {
        let text = "The cluster has one machine. To add one:";
        all.push(RemedyView {
            text: text.to_owned(),
            command: "sudo skein invite".to_owned(),
            button: Some(ActionButton::Invite),
        });
    }
    for claim in cluster.claims().filter(|claim| claim["spec"]["storageClassName"] == "local") {
        let (namespace, name) = (&cluster.namespace, text(&claim["metadata"]["name"]));
        all.push(RemedyView {
            text: format!("To replicate the volume {name} to other machines:"),
            command: format!("skein volume convert {namespace}/{name} --to copies"),
            button: Some(ActionButton::Convert { claim: name.to_owned() }),
        });
    }
    all.extend(has_path.then(|| migration(record)));
    if address::caveat(cluster).is_some() {
        let stored = record.filter(|record| record.source.is_some());
        let name = stored.map_or_else(String::new, |record| format!(" -p {}", record.project));
        let command = address::COMMAND.replacen("compose", &format!("compose{name}"), 1);
        all.push(RemedyView { text: address::NOT_MOVING.to_owned(), command, button: None });
    }
    all
}

/// `migrate` reads the project's files on the machine that has its directories.
fn migration(record: Option<&ProjectRecord>) -> RemedyView {
    const AIM: &str = "To move its folders and files to replicated volumes";
    let plain = "sudo skein compose migrate".to_owned();
    let Some(record @ ProjectRecord { project, dir, home: Some(home), .. }) = record else {
        return RemedyView {
            text: format!("{AIM}, run this in the project's folder on its machine:"),
            command: plain,
            button: None,
        };
    };
    let (place, dir) = (format!("{home}:{}", dir.display()), dir.display());
    if record.places.contains(&place) {
        return RemedyView { text: format!("{AIM}, run this in {dir} on {home}:"), command: plain, button: None };
    }
    RemedyView {
        text: format!("{AIM}, save its compose.yaml and .env in {dir} on {home}, and run there:"),
        command: format!("sudo skein compose -p {project} migrate --adopt"),
        button: None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::compose::tests::deployed;

    const FILE: &str = "name: blog
services:
  my_db: {image: db, restart: always, volumes: ['data:/data']}
  web: {image: web, restart: always, ports: ['8080:80'], volumes: ['./site:/site']}
  logs: {image: logs, restart: always, volumes: ['/var/log:/logs']}
  free: {image: free, restart: always}
volumes:
  data: {x-skein: {class: local}}
";

    fn rendered(cluster: &ClusterState, nodes: usize) -> ProjectView {
        ProjectView::from_cluster(cluster, &ProjectRequest { namespace: "blog".into(), host: "10.0.0.1".into(), nodes })
            .unwrap()
    }

    fn commands(project: &ProjectView) -> Vec<&str> {
        project.remedies.iter().map(|remedy| remedy.command.as_str()).collect()
    }

    #[test]
    fn each_service_has_its_workload_addresses_and_ties() {
        let project = rendered(&deployed(&ClusterState::new("blog"), FILE, ""), 3);
        let [free, _, db, web] = &project.services[..] else { panic!("{project:?}") };
        assert_eq!((&*db.name, &*db.kind, &*db.workload), ("my_db", "Deployment", "my-db"));
        assert_eq!(db.ties, ["the volume data, which is not replicated"]);
        assert_eq!(web.ties, ["the path /srv/blog/site"]);
        assert_eq!(web.addresses, ["http://10.0.0.1:8080"]);
        assert!(free.ties.is_empty() && free.addresses.is_empty());
        assert_eq!(
            commands(&project),
            ["skein volume convert blog/data --to copies", "sudo skein compose -p blog migrate --adopt"]
        );
        assert!(project.origin.is_some_and(|origin| origin.is_pasted && origin.places.is_empty()));
    }

    #[test]
    fn survival_is_the_verdict_of_the_command_line() {
        let mut cluster = deployed(&ClusterState::new("blog"), FILE, "");
        cluster.forecasts = Some(Vec::new());
        let survival = rendered(&cluster, 3).with_survival(&cluster).survival.unwrap();
        assert_eq!(survival.word, "logs, my_db and web would stop");
        assert_eq!(survival.verdicts[0].verdict, OutcomeView::Unknown, "free is not running");
        let lines = verdict::lines(&cluster);
        assert!(survival.verdicts.iter().all(|verdict| lines.contains(verdict.reason.as_ref().unwrap())), "{lines:?}");
    }

    #[test]
    fn a_stored_file_that_differs_from_the_services_is_named() {
        let file = "name: blog
services:
  db: {image: 'db:${TAG}', restart: always, environment: {PASSWORD: '${PASSWORD}'}}
  web: {image: web, ports: ['${PORT}:80'], volumes: ['./site:/site']}
";
        let running = deployed(&ClusterState::new("blog"), file, "TAG=1\nPASSWORD=a\nPORT=81");
        let mismatch = |file: &str, variables: &str| {
            let cluster = running.with(deployed(&running, file, variables).record_secret().cloned());
            rendered(&cluster, 3).with_mismatch(&cluster).mismatch
        };
        assert_eq!(mismatch(&format!("{file}# A remark."), "TAG=1\nPASSWORD=a\nPORT=81"), None);
        for (variables, service) in [
            ("TAG=2\nPASSWORD=a\nPORT=81", "db"),
            ("TAG=1\nPASSWORD=b\nPORT=81", "db"),
            ("TAG=1\nPASSWORD=a\nPORT=82", "web"),
        ] {
            let sentence = mismatch(file, variables).unwrap();
            assert!(sentence.contains(&format!("deployed for {service}.")), "{variables}: {sentence}");
        }
    }

    #[test]
    fn a_namespace_leads_to_no_other_path() {
        let lists =
            |namespace: &str| ProjectRequest { namespace: namespace.into(), host: String::new(), nodes: 1 }.lists();
        assert!(lists("blog").is_ok() && ["", "a/pods?watch=true&", ".."].iter().all(|name| lists(name).is_err()));
    }

    #[test]
    fn only_what_would_help_is_advised() {
        let only = |service: &str, nodes| {
            let file = format!("name: blog\nservices:\n  web: {{image: web, restart: always, {service}}}\n");
            commands(&rendered(&deployed(&ClusterState::new("blog"), &file, ""), nodes)).join("; ")
        };
        assert_eq!(only("volumes: ['/var/log:/logs']", 3), "");
        assert_eq!(only("volumes: []", 2), "");
        assert_eq!(only("volumes: []", 1), "sudo skein invite");
        assert!(only("volumes: ['./site:/site']", 1).starts_with("sudo skein invite; sudo"));
    }

    #[test]
    fn a_project_of_the_command_line_says_where_it_is_edited_unless_the_user_may_not_know() {
        let mut cluster = deployed(&ClusterState::new("blog"), FILE, "");
        let mut record = cluster.record("blog").unwrap().unwrap();
        (record.places, record.source) = (vec!["h1:/srv/blog".into()], None);
        let project = rendered(&cluster.with([record.secret()]), 3);
        assert_eq!(commands(&project)[1], "sudo skein compose migrate");
        assert!(project.origin.is_some_and(|origin| !origin.is_pasted && origin.places == record.places));
        cluster.set("Secret", &json!(null));
        assert_eq!(rendered(&cluster, 3).origin, None);
    }
}
