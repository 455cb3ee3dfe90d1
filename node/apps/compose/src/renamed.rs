//! The record of a project that is restored beside its original, under another name.
//!
//! 1. The copy is *down*: it has the stored files and variables, and no services. `up` starts it, after its usual checks.
//! 2. Those checks reject the ports, hosts, addresses and container names that the original has. The copy comes with a warning for each.
//! 3. No check would keep the copy from writing to the original's paths and shares, or from getting its clients through a proxy or a
//!    shared network. A project that has any of those gets no copy.
//! 4. The copy has its own directory. It has neither the original's virtual IP nor its schedule of updates, and no directory deploys it
//!    without `--adopt`.

use sha2::{Digest as _, Sha256};
use skein_values::pod_data::is_system_path;

use crate::cluster::ProjectRecord;
use crate::files::ProjectFiles as _;
use crate::load::load;
use crate::model::{MountConfig, SkeinExtension};
use crate::problem::{Problem, ProblemList};
use crate::project::Project;
use crate::proxy::is_routed;
use crate::source::ProjectSource;

/// A project under another name, before it is stored.
#[derive(Debug)]
pub struct RenamedProject {
    pub record: ProjectRecord,
    /// What to change before it can run beside the original (rule 2).
    pub warnings: Vec<Problem>,
}

impl RenamedProject {
    /// # Errors
    /// When the stored files do not suffice to deploy the project, or it could harm the original (rule 3).
    pub fn new(original: &ProjectRecord, name: &str) -> Result<Self, Vec<Problem>> {
        let Some(source) = original.source.as_ref().filter(|source| source.is_complete()) else {
            return Err(vec![Problem::plain("the cluster did not store all its files")]);
        };
        if original.migrating.is_some() {
            return Err(vec![Problem::plain("it was being migrated")]);
        }
        let source =
            source.renamed(name).ok_or_else(|| vec![Problem::plain("it has files outside of its directory")])?;
        let project = load(&source.options(name), &source)?;
        source.check(&project.select(&[], true)).map_err(|problem| vec![problem])?;
        let mut review = CopyReview { project: &project, source: &source, report: ProblemList::default() };
        for service in project.typed_model.services.keys() {
            review.check_storage(service);
            review.check_reach(service);
            review.warn_of_conflicts(service);
        }
        let warnings = review.report.finish()?;
        let kept = original.clone();
        let record = ProjectRecord {
            project: name.to_owned(),
            dir: project.dir.clone(),
            // Whoever may read the copy's salt must not learn the original's.
            salt: Sha256::digest(format!("{} {name}", kept.salt)).iter().map(|byte| format!("{byte:02x}")).collect(),
            is_exclusive: true,
            source: Some(source),
            home: kept.home,
            owner: kept.owner,
            since_s: kept.since_s,
            replicated: kept.replicated,
            ignore: kept.ignore,
            restrictions: kept.restrictions,
            bridge_address: kept.bridge_address,
            // The restored data belongs to these images and host names.
            images: kept.images,
            declared: kept.declared,
            programs: kept.programs,
            pulled: kept.pulled,
            holds: kept.holds,
            hostnames: kept.hostnames,
            ..ProjectRecord::default()
        };
        Ok(RenamedProject { record, warnings })
    }
}

struct CopyReview<'a> {
    project: &'a Project,
    source: &'a ProjectSource,
    report: ProblemList,
}

impl CopyReview<'_> {
    fn reject(&mut self, service: &str, attribute: &str, reason: &str) {
        self.report.error(Problem::plain(format!("services.{service}.{attribute}: {reason}")));
    }

    /// Rule 3, for data.
    fn check_storage(&mut self, name: &str) {
        let (model, source) = (&self.project.typed_model, self.source);
        let service = model.service(name);
        let is_harmless = |mount: &MountConfig| {
            mount.read_only && (is_system_path(mount.source_path()) || source.entry(mount.source_path()).is_some())
        };
        for mount in &service.volumes {
            let target = &mount.target;
            if mount.is_bind() && !is_harmless(mount) {
                self.reject(name, "volumes", &format!("{target} is a path of the machine, and no volume"));
            } else if mount.source.as_deref().is_some_and(|key| !model.volume(key).driver_opts.is_empty()) {
                self.reject(name, "volumes", &format!("{target} is a share or a path that the original has too"));
            }
        }
        if service.image.is_empty() {
            self.reject(name, "build", "its image is named after the original");
        }
    }

    /// Rule 3, for clients and for the machine.
    fn check_reach(&mut self, name: &str) {
        let project = self.project;
        let service = project.typed_model.service(name);
        for key in service.networks.keys() {
            let network = project.typed_model.network(key);
            let is_shared = network.name.as_ref().is_some_and(|name| *name != format!("{}_{key}", project.name));
            if is_shared || !matches!(network.driver.as_str(), "" | "bridge" | "overlay") {
                self.reject(name, "networks", &format!("on {key} it would get the original's clients"));
            }
        }
        if is_routed(service) {
            self.reject(name, "labels", "a proxy would send it the original's requests");
        }
        for (attribute, is_set) in [
            ("network_mode", service.network_mode == "host"),
            ("pid", service.pid == "host"),
            ("ipc", service.ipc == "host"),
            ("privileged", service.privileged),
            ("devices", !service.devices.is_empty()),
            ("x-skein.socket", service.extension.has_socket()),
        ] {
            if is_set {
                self.reject(name, attribute, "it would act on the machine, as the original does");
            }
        }
    }

    /// Rule 2.
    fn warn_of_conflicts(&mut self, name: &str) {
        let service = self.project.typed_model.service(name);
        for (attribute, is_set) in [
            ("ports", service.ports.iter().any(|port| port.published.is_some())),
            ("x-skein.host", service.extension.has(SkeinExtension::HOST)),
            ("container_name", service.container_name.is_some()),
            ("ipv4_address", service.networks.values().any(|network| network.ipv4_address.is_some())),
        ] {
            if is_set {
                self.report.warn(Problem::plain(format!(
                    "{name} has the original's {attribute}; change that before you start it beside the original"
                )));
            }
        }
    }
}
