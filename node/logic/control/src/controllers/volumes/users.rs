//! Which pods name a claim.

use std::collections::BTreeMap;

use skein_crdt_state::{NameKey, ObjectKey};
use skein_gossip::NodeId;
use skein_model::objects::needs::PodNeeds;

use super::Volumes;
use crate::controllers::unfit;
use crate::view::{PodView, View, uses_resources};

/// A pod, placed or not, that names a claim.
#[derive(Debug, Clone)]
pub(super) struct User<'v> {
    /// Its workload; of a pod that nothing owns the pod itself.
    pub(super) workload: &'v ObjectKey,
    pub(super) slot: &'v ObjectKey,
    /// Where it runs or is about to, unless that node is lost.
    pub(super) node: Option<NodeId>,
    /// Its pod, if its node is unfit for it.
    pub(super) leaving: Option<&'v PodView>,
    /// Whether it may be running, on a lost node too.
    pub(super) is_active: bool,
    pub(super) needs: &'v PodNeeds,
    /// All its claims.
    pub(super) claims: Vec<NameKey>,
}

/// The pods that name each claim.
pub(super) type Users<'v> = BTreeMap<NameKey, Vec<User<'v>>>;

impl<'v> Volumes<'v> {
    pub(super) fn users_of(&self, claim: &NameKey) -> &[User<'v>] {
        self.named_by.get_or_init(|| self.find_naming_pods()).get(claim).map(Vec::as_slice).unwrap_or_default()
    }

    fn find_naming_pods(&self) -> Users<'v> {
        let view: &'v View = self.view;
        let mut users = Users::new();
        let mut add = |workload: &'v ObjectKey, slot: &'v ObjectKey, needs: &'v PodNeeds, pod: Option<&'v PodView>| {
            let claims = self.claimed(workload, slot.name(), needs);
            let placed = pod.filter(|pod| uses_resources(pod)).map(|pod| pod.node);
            let node = placed.filter(|node| !view.is_lost(node));
            let is_active = placed.is_some_and(|node| !view.is_gone(&node));
            let is_given_up = |pod: &&PodView| node.is_some() && unfit::cause(view, slot, pod, needs).is_some();
            let leaving = pod.filter(|_| !claims.is_empty()).filter(is_given_up);
            for name in &claims {
                users.entry(name.clone()).or_default().push(User {
                    workload,
                    slot,
                    node,
                    leaving,
                    is_active,
                    needs,
                    claims: claims.clone(),
                });
            }
            !claims.is_empty()
        };
        for workload in &view.workloads {
            for set in &workload.sets {
                // If one slot of a set claims nothing, none does.
                let _ = set
                    .slots
                    .iter()
                    .all(|slot| add(&workload.key, &slot.key, &set.spec.template.needs, slot.pod.as_ref()));
            }
        }
        for solo in &view.pods {
            add(&solo.key, &solo.key, &solo.needs, solo.pod.as_ref());
        }
        users
    }
}
