//! `skein why`: explains a pod's placement, and any object's concurrent edits and last writer. The core supplies the reasons.

use std::sync::Arc;

use skein_control::controllers::WorkloadKind;
use skein_core::node::Node;
use skein_crdt_state::{Message, ObjectKey, ObjectState};
use skein_gossip::{NodeId, Now};
use skein_kube::resource::{self, PODS, Resource};
use skein_model::conflicts;
use skein_model::network::arp::ArpState;
use skein_model::network::service::SERVICE_KIND;
use skein_model::objects::NODE_KIND;
use skein_model::rendered::{ApiRef, rfc3339};

use super::backend::status_of;
use super::ingress;
use crate::lan_names;

/// Explains an object: a pod by its name, anything else as `KIND/NAME`.
///
/// # Errors
/// When there is no such kind or object.
pub(super) fn why(
    node: &mut Node,
    now: Now,
    proxy: &ingress::Report,
    namespace: &str,
    named: &str,
) -> Result<Vec<String>, String> {
    let (resource, name) = match named.split_once('/') {
        None => (&PODS, named),
        Some((kind, name)) => (resource::called(kind).ok_or_else(|| format!("there is no kind \"{kind}\""))?, name),
    };
    let namespace = if resource.namespaced { namespace } else { "" };
    let object = ApiRef { kind: resource.kind(), namespace: namespace.into(), name: name.into() };
    let key = node.projection().get(&object).ok_or_else(|| missing(resource, namespace, name))?.key.clone();
    let key =
        key.ok_or_else(|| format!("the {} \"{name}\" is reported by a node and not stored", resource.singular))?;
    let mut sentences = Vec::new();
    if [&PODS, &resource::PERSISTENT_VOLUME_CLAIMS, &resource::PERSISTENT_VOLUMES].contains(&resource) {
        let view = node.view(now);
        sentences.extend(skein_control::controllers::explain(&view, &key));
    } else if WorkloadKind::of(&key).is_some() {
        let view = node.view(now);
        sentences.extend(skein_control::controllers::explain_workload(&view, &key));
    }
    sentences.extend(node.explain_quorum(&key));
    sentences.extend(of_images(node, &object));
    sentences.extend(of_network(node, &object));
    if *resource == resource::INGRESSES {
        sentences.extend(ingress::explain(node, proxy, &(object.namespace.clone(), object.name.clone())));
    }
    let stored = |key: &ObjectKey| node.store().object(key).cloned();
    let disputes: Vec<String> = stored(&key).map(|object| disputes(node, &object)).unwrap_or_default();
    if *resource != PODS {
        sentences.extend(stored(&key).map(|object| last_write(node, resource, &object)));
    }
    sentences.extend(disputes);
    let owners = key.owner().into_iter().flat_map(|owner| owner.lineage().collect::<Vec<_>>());
    for owner in owners.filter_map(|owner| stored(&owner)) {
        let kind = owner.key().kind().as_str().split('.').next().unwrap_or_default();
        let of = format!("{kind} {}", owner.key().name());
        sentences.extend(disputes_of(node, &owner).map(|sentence| format!("Of its {of}: {sentence}")));
    }
    Ok(sentences)
}

/// How far the images of a pod or a workload are, on the nodes that are getting them.
fn of_images(node: &Node, object: &ApiRef) -> Vec<String> {
    let Some(shown) = node.projection().get(object) else { return Vec::new() };
    let specs = ["/spec/template/spec", "/spec/jobTemplate/spec/template/spec", "/spec"];
    let Some(spec) = specs.into_iter().find_map(|path| shown.value.pointer(path)) else { return Vec::new() };
    let containers = ["initContainers", "containers"].into_iter().filter_map(|list| spec[list].as_array()).flatten();
    let images: Vec<&str> = containers.filter_map(|container| container["image"].as_str()).collect();
    let (only, mut sentences) = (node.projection().where_is(object).map(|at| at.node), Vec::new());
    for id in node.alive().iter().filter(|id| !images.is_empty() && only.is_none_or(|only| only == **id)) {
        let pulls = super::checkup::of_member(node, id).into_iter().flat_map(|checkup| checkup.pulls);
        for (image, progress) in pulls.filter(|(image, _)| images.contains(&image.as_str())) {
            sentences.push(format!("{} is getting image {image}: {progress}.", node.projection().node_name(id)));
        }
    }
    sentences
}

/// Who answers for the own address of a Service, or else of the Ingress.
pub(super) fn of_address(node: &Node, service: Option<&(Arc<str>, Arc<str>)>) -> Option<String> {
    let own = node.own_addresses().into_iter().find(|own| own.service.as_ref() == service)?;
    match &own.state {
        Ok((address, ArpState::Held)) => Some(format!("{} answers for its address, {address}.", node.name())),
        Ok((address, ArpState::Standby)) => Some(format!("Another node answers for its address, {address}.")),
        _ => own.fault().map(|why| format!("As far as {} can tell it has no address of its own: {why}.", node.name())),
    }
}

/// Network problems. For a node or pod: no pod network, or a blocked tunnel. For a Service: unavailable ports on this node, and LAN name
/// conflicts.
fn of_network(node: &Node, object: &ApiRef) -> Vec<String> {
    if object.kind.as_str() == SERVICE_KIND {
        let is_its = |service: &(Arc<str>, Arc<str>)| (&service.0, &service.1) == (&object.namespace, &object.name);
        let refused = node.refused_ports().filter(|refusal| is_its(&refusal.service));
        let at = node.name();
        let refused =
            refused.map(|refusal| format!("Port {} of {at} does not lead to it: {}.", refusal.port, refusal.why));
        let unnamed =
            lan_names::of(node, false).refused.remove(&(SERVICE_KIND, (object.namespace.clone(), object.name.clone())));
        let address = of_address(node, Some(&(object.namespace.clone(), object.name.clone())));
        let lines = address.into_iter().chain(refused).chain(unnamed.map(|why| format!("On the LAN {why}.")));
        return lines
            .chain(super::public::explain_service(node, &(object.namespace.clone(), object.name.clone())))
            .collect();
    }
    let is_node = object.kind.as_str() == NODE_KIND;
    let at = if is_node {
        let mut members = node.store().members().iter().filter(|member| member.is_active());
        members.find(|member| *member.name == *object.name).map(|member| member.id)
    } else {
        // Not specific to this pod if no node has a pod network.
        node.projection().where_is(object).filter(|_| node.projection().network().is_some()).map(|at| at.node)
    };
    let lacks = at.map(|at| match at == node.me() {
        true => node.lacks_network().to_owned(),
        false => status_of(node, &at).map(|status| status.network.lacks).unwrap_or_default(),
    });
    let subject = if is_node { "It" } else { "Its node" };
    let lacks = lacks.filter(|why| !why.is_empty());
    let lacks = lacks.map(|why| format!("{subject} has no part of the pod network: {why}."));
    let status = at.and_then(|at| status_of(node, &at));
    let blocked = status.into_iter().flat_map(|status| status.network.blocked);
    let blocked =
        blocked.map(|what| format!("{what}: open that port in the firewalls of both, and of what is between."));
    lacks.into_iter().chain(blocked).collect()
}

fn disputes(node: &Node, object: &ObjectState) -> Vec<String> {
    disputes_of(node, object).collect()
}

fn disputes_of<'a>(node: &'a Node, object: &ObjectState) -> impl Iterator<Item = String> + use<'a> {
    conflicts::of(node.store(), object)
        .into_iter()
        .map(move |conflict| conflict.sentence(|id| name_of(node, id), rfc3339))
}

/// Who wrote an object last.
fn last_write(node: &Node, resource: &Resource, object: &Arc<ObjectState>) -> String {
    let newest = object.changes().values().max_by_key(|change| (change.stamp, change.id));
    let Some(change) = newest else { return format!("Nothing is known of who wrote this {}.", resource.singular) };
    let Message { manager, user, .. } = Message::parse(&change.message);
    let by = if user.is_empty() { "somebody" } else { user };
    let (at, when) = (name_of(node, &change.envelope.author()), rfc3339(change.stamp.millis()));
    let how_often = match object.change_count() {
        // Of a Lease only the last write is kept.
        1 => "last written".to_owned(),
        count => format!("written {count} times, last"),
    };
    format!("It was {how_often} by {by} with {manager} on {at} at {when}.")
}

fn name_of(node: &Node, id: &NodeId) -> String {
    node.store().members().get(id).map_or_else(|| id.short(), |member| member.name.clone())
}

fn missing(resource: &Resource, namespace: &str, name: &str) -> String {
    let (singular, plural) = (resource.singular, resource.plural);
    if namespace.is_empty() {
        return format!("there is no {singular} \"{name}\"; list them with: kubectl get {plural}");
    }
    format!(
        "there is no {singular} \"{name}\" in namespace \"{namespace}\"; list them with: kubectl get {plural} -n {namespace}"
    )
}

#[cfg(test)]
mod tests {
    use super::super::tests::founder;
    use super::*;
    use skein_core::node::Input;
    use skein_crdt_state::Kind;

    #[test]
    fn a_node_without_a_pod_network_reports_why() {
        let (mut node, clock) = founder();
        let object = ApiRef { kind: Kind::new(NODE_KIND), namespace: "".into(), name: "n1".into() };
        assert_eq!(of_network(&node, &object), [] as [&str; 0]);
        node.handle(clock.now(), Input::Network(Err("there is no program `nft` on this host".to_owned())));
        assert_eq!(
            of_network(&node, &object),
            ["It has no part of the pod network: there is no program `nft` on this host."]
        );
    }
}
