//! The pods of Compose services: Docker's restart rules, and the handover of containers.

use std::sync::Arc;

use serde_json::json;
use skein_model::health::{NodeComponent, ResourcePressure};
use skein_model::objects::pod::{PodTemplateSpec, RestartPolicy};
use skein_model::objects::priority::PriorityClasses;
use skein_model::retained::RetentionKey;
use skein_model::runtime::RuntimeAction;
use skein_model::status::PodPhase;

use super::super::AgentInput;
use super::super::fake::{World, slot};
use super::{SlotInputs, id, mine};

fn service(number: u32, policy: RestartPolicy, max_restarts: Option<u32>) -> SlotInputs {
    let mut inputs = mine(number);
    let template = Arc::make_mut(inputs.template.as_mut().expect("it has a template"));
    let workload = slot(number).owner().expect("a slot has an owner").to_string();
    template.retention =
        Some(RetentionKey { workload, lineage: "a".into(), definition: "d".into(), has_service: true });
    (template.spec.restart_policy, template.max_restarts) = (policy, max_restarts);
    inputs
}

fn running(inputs: &SlotInputs) -> World {
    let mut world = World::ready();
    world.learn(inputs.clone());
    world.work();
    world
}

#[test]
fn without_restart_a_service_survives_power_cuts_but_no_crash() {
    let inputs = service(0, RestartPolicy::OnFailure, Some(0));
    let mut world = running(&inputs);
    for attempt in 1..=4 {
        world.reboot(vec![inputs.clone()]);
        world.work();
        assert_eq!(world.running(), [("web".to_owned(), attempt)]);
    }
    world.end(&id(0, 1, 4), 3);
    world.pass(600_000);
    assert_eq!((world.report().phase, world.running().len()), (PodPhase::Failed, 0));
    world.reboot(vec![inputs]);
    world.pass(600_000);
    assert_eq!((world.report().phase, world.running().len()), (PodPhase::Failed, 0));
}

#[test]
fn a_service_restarts_with_dockers_delays() {
    let mut world = running(&service(0, RestartPolicy::Always, None));
    for attempt in 0..4 {
        world.end(&id(0, 1, attempt), 1);
        world.pass(1_000);
        assert_eq!(world.running(), [("web".to_owned(), attempt + 1)]);
    }
}

#[test]
fn a_new_pod_waits_for_the_container_of_its_predecessor() {
    let mut world = running(&service(0, RestartPolicy::Always, None));
    let changed = vec![service(1, RestartPolicy::Always, None)];
    world.give(AgentInput::Slots { changed, removed: vec![slot(0)] });
    assert_eq!(world.runtime.requested.len(), 1, "only the stop is requested: {:?}", world.runtime.requested);
    world.work();
    assert_eq!(Vec::from_iter(world.runtime.containers.keys()), [&id(1, 1, 0)]);
}

/// A pod that has a memory limit of 64 MiB, and requests nothing.
fn limited(has_docker_defaults: bool) -> SlotInputs {
    let resources = json!({"limits": {"memory": "64Mi"}, "requests": {"memory": "0"}});
    let json = json!({"spec": {"containers": [{"name": "web", "image": "web:1", "resources": resources}]}});
    let template = PodTemplateSpec { has_docker_defaults, ..PodTemplateSpec::from_template(&json).unwrap() };
    SlotInputs { template: Ok(Arc::new(template)), ..mine(0) }
}

#[test]
fn only_a_compose_service_swaps_and_has_a_neutral_oom_score() {
    for (has_docker_defaults, expected) in [(true, (Some(128 << 20), true)), (false, (None, false))] {
        let (mut world, mut started) = (World::ready(), None);
        world.learn(limited(has_docker_defaults));
        while let Some(action) = world.runtime.requested.front() {
            if let RuntimeAction::Start(spec) = action {
                started =
                    Some((spec.extras.engine.memswap_limit.map(|size| size.0), spec.extras.oom_score_adj == Some(0)));
            }
            world.carry_out(0, true);
        }
        assert_eq!(started, Some(expected));
    }
}

#[test]
fn a_node_under_pressure_evicts_no_compose_service() {
    for part in [NodeComponent::Memory, NodeComponent::EngineDisk] {
        for (has_docker_defaults, survivors) in [(true, 1), (false, 0)] {
            let mut world = running(&limited(has_docker_defaults));
            let pressure = ResourcePressure { part, short_bytes: 1 << 20, used: [(id(0, 1, 0).uid, 60 << 20)].into() };
            world.give(AgentInput::Scarce(pressure, PriorityClasses::default()));
            world.work();
            assert_eq!(world.running().len(), survivors, "{part:?}");
        }
    }
}
