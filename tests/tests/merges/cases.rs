//! Merges that need more than values and data from `take`. They share one partition, and have a namespace each.

use serde_json::{Value, json};
use skein_tests::cluster::Cluster;
use skein_tests::failure::{LabError, LabResult, ensure};
use skein_tests::image;
use skein_tests::lab::Lab;
use skein_tests::registry::shell;
use skein_tests::replicas::{PATIENCE, all_vote, claim, container, stateful_set, volume};
use skein_tests::wait::eventually;

use super::{HOSTS, TWO_SIDES, heal, partition};

const STORE: &str = include_str!("../../fixtures/merges/chart/store.sh");

/// A namespace, what is done there before the partition and on each side, and the check after the heal.
struct Case {
    namespace: &'static str,
    /// Gets the host, or 0 before the partition.
    act: fn(&Shell<'_>, usize) -> LabResult<()>,
    check: fn(&Shell<'_>) -> LabResult<()>,
}

const CASES: [Case; 8] = [
    Case { namespace: "node-port", act: edit_node_port, check: has_node_port },
    Case { namespace: "applied", act: apply_port, check: can_apply_after_take },
    Case { namespace: "subjects", act: edit_subjects, check: take_names_subjects },
    Case { namespace: "rotated", act: rotate, check: take_keeps_password },
    Case { namespace: "job", act: install_job, check: takes_h3 },
    Case { namespace: "templates", act: install_stateful_set, check: takes_h3 },
    Case { namespace: "source", act: edit_compose_file, check: can_take_compose_file },
    Case { namespace: "edited", act: edit_compose_service, check: can_undo_taken_edit },
];

struct Shell<'a> {
    cluster: &'a Cluster,
    namespace: &'static str,
}

impl Shell<'_> {
    fn kubectl(&self, at: usize, line: &str, input: &Value) -> LabResult<String> {
        let words: Vec<&str> = ["-n", self.namespace].into_iter().chain(line.split(' ')).collect();
        self.cluster.kubectl_output(at.max(1), &words, &input.to_string())
    }

    fn apply(&self, at: usize, objects: &[Value]) -> LabResult<()> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        self.kubectl(at, "apply --server-side -f -", &list).map(drop)
    }

    fn take(&self, flags: &str) -> LabResult<String> {
        shell(self.cluster.lab().host(2), &format!("skein conflicts take {}/store {flags}", self.namespace))
    }

    /// Waits until the only pod has opened data with this password.
    fn opens(&self, at: usize, password: &str) -> LabResult<()> {
        let check = || {
            let pod = self.kubectl(at, "get pods -o name", &Value::Null)?;
            let key =
                self.kubectl(at, &format!("exec {} -- wget -qO- 127.0.0.1:8080/key", pod.trim()), &Value::Null)?;
            ensure(key.trim() == password, || format!("the data has {key}"))
        };
        eventually(&format!("data with the password {password}"), PATIENCE, check).map(drop)
    }
}

fn reports(output: &str, expected: &str) -> LabResult<()> {
    ensure(output.contains(expected), || format!("{expected:?} is not in:\n{output}"))
}

fn object(version: &str, kind: &str, mut fields: Value) -> Value {
    (fields["apiVersion"], fields["kind"], fields["metadata"]) =
        (version.into(), kind.into(), json!({"name": "store"}));
    fields
}

fn service(kind: &str, port: usize) -> Value {
    object("v1", "Service", json!({"spec": {"type": kind, "ports": [{"name": "http", "port": port}]}}))
}

fn edit_node_port(shell: &Shell<'_>, at: usize) -> LabResult<()> {
    let patch = |spec| shell.kubectl(at, &format!("patch service store -p {}", json!({"spec": spec})), &Value::Null);
    match at {
        0 => shell.apply(at, &[service("NodePort", 80)]),
        1 => patch(json!({"type": "ClusterIP"})).map(drop),
        _ => patch(json!({"externalTrafficPolicy": "Local"})).map(drop),
    }
}

fn has_node_port(shell: &Shell<'_>) -> LabResult<()> {
    let found =
        shell.kubectl(1, "get service store -o jsonpath={.spec.type},{.spec.ports[0].nodePort}", &Value::Null)?;
    ensure(found == "ClusterIP," || found.starts_with("NodePort,3"), || format!("it is {found}"))
}

fn apply_port(shell: &Shell<'_>, at: usize) -> LabResult<()> {
    shell.apply(at, &[service("ClusterIP", 80 + at)])
}

fn can_apply_after_take(shell: &Shell<'_>) -> LabResult<()> {
    shell.take("--yes")?;
    // It fails if the taken port is nobody's, since that is then not removed.
    apply_port(shell, 2)
}

fn edit_subjects(shell: &Shell<'_>, at: usize) -> LabResult<()> {
    let names = [&["ann", "bob"][..], &["ann"], &[], &["ann", "bob", "eve"]][at];
    let group = "rbac.authorization.k8s.io";
    let subjects: Vec<Value> =
        names.iter().map(|name| json!({"apiGroup": group, "kind": "User", "name": name})).collect();
    let fields = json!({"roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "view"}, "subjects": subjects});
    shell.apply(at, &[object(&format!("{group}/v1"), "RoleBinding", fields)])
}

fn take_names_subjects(shell: &Shell<'_>) -> LabResult<()> {
    reports(&shell.take("--from h3 --dry-run")?, "then grants its role to User bob, which another side does not")
}

fn secret(at: usize) -> Value {
    object("v1", "Secret", json!({"stringData": {"PASSWORD": format!("of-h{at}")}}))
}

fn local_claim(name: &str) -> Value {
    let mut claim = claim(name, "64Mi", "");
    claim["spec"]["storageClassName"] = "local".into();
    claim
}

fn store(claim: &str) -> Value {
    let mut store = container("main", image::NAME, STORE, claim);
    store["envFrom"] = json!([{"secretRef": {"name": "store"}}]);
    store
}

fn rotate(shell: &Shell<'_>, at: usize) -> LabResult<()> {
    if at > 0 {
        return shell.apply(at, &[secret(at)]);
    }
    shell.apply(
        at,
        &[secret(at), local_claim("data"), stateful_set("store", &[store("data")], &[volume("data")], &["h1"])],
    )?;
    shell.opens(1, "of-h0")
}

fn take_keeps_password(shell: &Shell<'_>) -> LabResult<()> {
    let rejection = shell.take("--from h3 --yes").unwrap_or_else(|failure| failure.to_string());
    reports(&rejection, "nothing was changed: there is no data from h3")
}

fn install_job(shell: &Shell<'_>, at: usize) -> LabResult<()> {
    if at == 0 {
        return Ok(());
    }
    let mut store = container("main", image::NAME, STORE, "data");
    store["env"] = json!([{"name": "PASSWORD", "value": format!("of-h{at}")}]);
    let pod = json!({
        "restartPolicy": "OnFailure", "terminationGracePeriodSeconds": 1, "containers": [store], "volumes": [volume("data")],
    });
    shell.apply(at, &[local_claim("data"), object("batch/v1", "Job", json!({"spec": {"template": {"spec": pod}}}))])?;
    shell.opens(at, &format!("of-h{at}"))
}

fn install_stateful_set(shell: &Shell<'_>, at: usize) -> LabResult<()> {
    if at == 0 {
        return Ok(());
    }
    let mut set = stateful_set("store", &[store("data")], &[], &["h1", "h3"]);
    set["spec"]["volumeClaimTemplates"] = json!([local_claim("data")]);
    set["spec"]["serviceName"] = format!("of-h{at}").into();
    shell.apply(at, &[secret(at), set])?;
    shell.opens(at, &format!("of-h{at}"))
}

fn takes_h3(shell: &Shell<'_>) -> LabResult<()> {
    shell.opens(1, "of-h1")?;
    let plan = shell.take("--from h3 --yes")?;
    shell.opens(1, "of-h3").map_err(|failure| failure.while_doing(plan))
}

/// Each side changes its own service, so only the stored file has concurrent values.
fn edit_compose_file(shell: &Shell<'_>, at: usize) -> LabResult<()> {
    let service = |owner: usize| {
        let environment = [format!("TEXT=of-h{}", if owner == at { at } else { 0 })];
        json!({"image": "bb:1", "command": ["sleep", "600"], "stop_grace_period": "1s", "environment": environment})
    };
    let file = json!({"services": {"first": service(1), "second": service(3)}});
    let script = format!("mkdir -p source; cd source; echo '{file}' >compose.yaml; skein compose up --detach --adopt");
    self::shell(shell.cluster.lab().host(at.max(1)), &script).map(drop)
}

/// Both sides edit one service. It has no `restart`, so each edit replaces its Job.
fn edit_compose_service(shell: &Shell<'_>, at: usize) -> LabResult<()> {
    let environment = [format!("TEXT=of-h{at}")];
    let web =
        json!({"image": "bb:1", "command": ["sleep", "600"], "stop_grace_period": "1s", "environment": environment});
    let file = json!({"services": {"web": web}});
    let script = format!("mkdir -p edited; cd edited; echo '{file}' >compose.yaml; skein compose up --detach --adopt");
    self::shell(shell.cluster.lab().host(at.max(1)), &script).map(drop)
}

fn can_undo_taken_edit(shell: &Shell<'_>) -> LabResult<()> {
    let run = |command: &str| self::shell(shell.cluster.lab().host(2), command);
    reports(&run("skein conflicts -n edited || true")?, r#"service web: set environment.TEXT to "of-h1""#)?;
    run("skein conflicts take edited/edited --from h1 --yes")?;
    let history: Value = serde_json::from_str(&run("skein history -n edited -o json 2>/dev/null")?)?;
    let is_edit = |item: &&Value| item["machine"] == "h1" && item["project"]["description"] == "updated web";
    let edit = history["items"].as_array().into_iter().flatten().find(is_edit).and_then(|item| item["id"].as_str());
    let edit = edit.ok_or_else(|| LabError::new(format!("the edit of h1 is no update: {history}")))?;
    reports(&run(&format!("skein undo {edit} --yes"))?, "web goes back to the version from before")?;
    reports(&run("skein compose -p edited config")?, "of-h0")?;
    let runs_first_version = || reports(&run("skein compose -p edited exec -T web env")?, "TEXT=of-h0");
    eventually("the first version", PATIENCE, runs_first_version).map(drop)
}

fn can_take_compose_file(shell: &Shell<'_>) -> LabResult<()> {
    let run = |command: &str| self::shell(shell.cluster.lab().host(2), command);
    let listed = run("skein conflicts -n source || true")?;
    // The discarded value's author is the leader of its side, which may be h1 or h2.
    reports(&listed, "The stored Compose file is from h3, not from h")?;
    reports(&listed, "skein conflicts take source/source --from h1")?;
    run("skein conflicts take source/source --from h1 --yes")?;
    reports(&run("skein compose -p source config")?, "of-h1")?;
    let is_resolved = || reports(&run("skein conflicts -n source -o json")?, r#""items": []"#);
    eventually("the end of the conflict", PATIENCE, is_resolved).map(drop)
}

#[test]
#[ignore = "takes minutes; tests/long runs it"]
fn services_bindings_and_workloads_with_immutable_fields_work_afterwards() -> LabResult<()> {
    let cluster = Cluster::form(Lab::with_engines(HOSTS.len())?, HOSTS.len())?;
    all_vote(&cluster)?;
    let shell = |case: &Case| Shell { cluster: &cluster, namespace: case.namespace };
    let named = |case: &Case| {
        let namespace = case.namespace;
        move |failure: LabError| failure.while_doing(namespace)
    };
    let act = |at| CASES.iter().try_for_each(|case| (case.act)(&shell(case), at).map_err(named(case)));
    CASES.iter().try_for_each(|case| cluster.namespace(case.namespace))?;
    act(0)?;
    partition(&cluster, TWO_SIDES)?;
    act(1).and_then(|()| act(3))?;
    heal(&cluster)?;
    let failures = CASES.iter().filter_map(|case| (case.check)(&shell(case)).map_err(named(case)).err());
    let failures: Vec<String> = failures.map(|failure| failure.to_string()).collect();
    ensure(failures.is_empty(), || failures.join("\n\n"))
}
