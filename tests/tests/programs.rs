//! What real programs rely on: a pod's metadata and name are its own, a lost node gives its pods up, and an account that takes a lock is
//! rejected without a majority.

use std::time::Duration;

use serde_json::{Value, json};
use skein_tests::api::Api;
use skein_tests::cluster::Cluster;
use skein_tests::failure::{LabError, LabResult, ensure};
use skein_tests::lab::Lab;
use skein_tests::manifests::{apps, config_map, core, sleeper};
use skein_tests::steps::Steps;
use skein_tests::wait::eventually;

const SOON: Duration = Duration::from_secs(40);
/// The host that is cut off. The pods run there.
const AWAY: usize = 3;
const NAMESPACE: &str = "default";

type Step = fn(&mut Cluster) -> LabResult<String>;

const STEPS: [(&str, Step); 8] = [
    ("a pod's labels and finalizers are its own, and end with it", own_metadata),
    ("a pod that waits for a node keeps its labels when it gets one", placed_later),
    ("a deleted pod keeps its name until it has stopped", name_is_kept),
    ("so does the pod of a deleted StatefulSet", set_is_made_again),
    ("a Service takes its Endpoints along, and shows an address only as a LoadBalancer", service_ends),
    ("a command that ends before its input gives its exit code", input_outlasts),
    ("an account becomes strict by taking a lock", becomes_strict),
    ("across a cut it is refused on the minority, and a pod without a workload is given up", cut),
];

#[test]
fn pods_and_locks_behave_as_programs_expect() -> LabResult<()> {
    let mut steps = Steps::from_theme("programs");
    let mut cluster = Cluster::form(Lab::with_engines(3)?, 3)?;
    let shared = std::cell::RefCell::new(&mut cluster);
    for (name, step) in STEPS {
        steps.run(name, || step(&mut shared.borrow_mut()), || shared.borrow_mut().evidence());
    }
    steps.end()
}

fn kubectl(cluster: &Cluster, host: usize, words: &str) -> LabResult<String> {
    cluster.kubectl_output(host, &words.split(' ').collect::<Vec<_>>(), "")
}

fn skein(cluster: &mut Cluster, host: usize, words: &str) -> LabResult<String> {
    let output = cluster.daemon(host).start().skein(&words.split(' ').collect::<Vec<_>>())?;
    Ok(String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" "))
}

fn pod_path(name: &str) -> String {
    core(NAMESPACE, &format!("pods/{name}"))
}

/// A workload whose one pod runs on the host that is cut off, under an account of its own name that may write ConfigMaps.
fn workload(cluster: &Cluster, kind: &str, name: &str) -> LabResult<Value> {
    kubectl(cluster, 1, &format!("create serviceaccount {name}"))?;
    kubectl(cluster, 1, &format!("create rolebinding {name} --clusterrole=edit --serviceaccount={NAMESPACE}:{name}"))?;
    let mut object = sleeper(name, 1);
    object["kind"] = json!(kind);
    object["spec"]["template"]["metadata"]["labels"]["traffic"] = json!("yes");
    let spec = &mut object["spec"]["template"]["spec"];
    spec["serviceAccountName"] = json!(name);
    spec["nodeSelector"] = json!({"kubernetes.io/hostname": format!("h{AWAY}")});
    spec["terminationGracePeriodSeconds"] = json!(1);
    cluster.api(1).create(&apps(NAMESPACE, &format!("{}s", kind.to_lowercase())), &object)
}

fn running(cluster: &Cluster, name: &str) -> LabResult<Value> {
    let check = || {
        let pod = cluster.api(1).get(&pod_path(name))?;
        ensure(pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null(), || {
            pod.to_string()
        })?;
        Ok(pod)
    };
    Ok(eventually(name, SOON, check)?.0)
}

fn set_is_made_again(cluster: &mut Cluster) -> LabResult<String> {
    let mut set = sleeper("again", 1);
    set["kind"] = json!("StatefulSet");
    set["metadata"]["annotations"] = json!({"skein.dev/partition": "hold"});
    let spec = &mut set["spec"]["template"]["spec"];
    spec["containers"][0]["command"] = json!(["sleep", "1d"]);
    spec["nodeSelector"] = json!({"kubernetes.io/hostname": "h2"});
    spec["terminationGracePeriodSeconds"] = json!(4);
    cluster.api(1).create(&apps(NAMESPACE, "statefulsets"), &set)?;
    running(cluster, "again-0")?;
    let first = cluster.identities(&[2], NAMESPACE, "again")?;
    cluster.api(1).delete(&apps(NAMESPACE, "statefulsets/again"))?;
    cluster.api(1).create(&apps(NAMESPACE, "statefulsets"), &set)?;
    let mut most = 0;
    eventually("the new pod", SOON, || {
        most = most.max(cluster.running(&[2], NAMESPACE, "again")?.len());
        let now = cluster.identities(&[2], NAMESPACE, "again")?;
        ensure(now.len() == 1 && now != first, || format!("{now:?}"))
    })?;
    ensure(most == 1, || format!("{most} pods of one name ran at once"))?;
    cluster.api(1).delete(&apps(NAMESPACE, "statefulsets/again")).map(|_| String::new())
}

fn service_ends(cluster: &mut Cluster) -> LabResult<String> {
    let (api, path) = (cluster.api(1), core(NAMESPACE, "services/lb"));
    let spec = json!({"type": "LoadBalancer", "loadBalancerClass": "example.com/lb", "ports": [{"port": 80}]});
    api.create(
        &core(NAMESPACE, "services"),
        &json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "lb"}, "spec": spec}),
    )?;
    api.create(
        &core(NAMESPACE, "endpoints"),
        &json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": "lb"}}),
    )?;
    api.patch(&format!("{path}/status"), &json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}}))?;
    let changed = api.patch(&path, &json!({"spec": {"type": "ClusterIP"}}))?;
    ensure(changed["status"]["loadBalancer"] == json!({}), || changed.to_string())?;
    api.delete(&path)?;
    ensure(!api.exists(&core(NAMESPACE, "endpoints/lb"))?, || "its Endpoints stay".to_owned()).map(|()| String::new())
}

fn own_metadata(cluster: &mut Cluster) -> LabResult<String> {
    workload(cluster, "StatefulSet", "db")?;
    let first = running(cluster, "db-0")?;
    let (api, path) = (cluster.api(1), pod_path("db-0"));
    let own =
        json!({"metadata": {"labels": {"role": "primary", "traffic": null}, "finalizers": ["example.com/drain"]}});
    let patched = api.patch(&path, &own)?;
    let has_own = |pod: &Value| {
        let metadata = &pod["metadata"];
        let has_labels = metadata["labels"]["role"] == "primary" && metadata["labels"]["traffic"].is_null();
        ensure(has_labels && metadata["finalizers"] == own["metadata"]["finalizers"], || metadata.to_string())
    };
    has_own(&patched)?;
    ensure(patched["metadata"]["managedFields"].to_string().contains("f:role"), || patched["metadata"].to_string())?;
    api.delete(&path)?;
    eventually("its containers are gone, and its finalizer holds it", SOON, || {
        cluster.exactly(0, &[AWAY], NAMESPACE, "db")?;
        let pod = cluster.api(2).get(&path)?;
        has_own(&pod)?;
        // Its node's last report is gone once its grace period is shown as over.
        let is_held = pod["metadata"]["deletionGracePeriodSeconds"] == 0 && pod["status"]["phase"] != "Running";
        ensure(is_held, || pod.to_string())
    })?;
    let reason = skein(cluster, 1, "why db-0")?;
    ensure(reason.contains("example.com/drain"), || reason.clone())?;
    let held = api.patch(&path, &json!({"metadata": {"annotations": {"drained": "yes"}}}))?;
    ensure(
        held["metadata"]["uid"] == first["metadata"]["uid"] && held["metadata"]["annotations"]["drained"] == "yes",
        || held.to_string(),
    )?;
    cluster.exactly(0, &[AWAY], NAMESPACE, "db")?;
    api.patch(&path, &json!({"metadata": {"finalizers": null}}))?;
    let second = running(cluster, "db-0")?["metadata"].take();
    let is_fresh = second["labels"] == first["metadata"]["labels"]
        && second["finalizers"].is_null()
        && second["annotations"]["drained"].is_null();
    ensure(is_fresh && second["uid"] != first["metadata"]["uid"], || second.to_string())?;
    Ok("the successor waited, and has the template's labels".to_owned())
}

fn only_pod_of(cluster: &Cluster, selector: &str) -> LabResult<String> {
    let check = || {
        let pods = cluster.api(1).get(&core(NAMESPACE, &format!("pods?labelSelector={selector}")))?;
        pods["items"][0]["metadata"]["name"]
            .as_str()
            .map(str::to_owned)
            .ok_or_else(|| LabError::new("there is no such pod"))
    };
    Ok(eventually(selector, SOON, check)?.0)
}

fn placed_later(cluster: &mut Cluster) -> LabResult<String> {
    kubectl(cluster, 1, &format!("cordon h{AWAY}"))?;
    workload(cluster, "Deployment", "proxy")?;
    kubectl(cluster, 1, &format!("label pod {} early=yes", only_pod_of(cluster, "app%3Dproxy")?))?;
    kubectl(cluster, 1, &format!("uncordon h{AWAY}"))?;
    eventually("the labelled pod runs", SOON, || {
        let phases = kubectl(cluster, 1, "get pods -l early=yes -o jsonpath={.items[*].status.phase}")?;
        ensure(phases == "Running", || phases.clone())
    })?;
    Ok("it runs with its label".to_owned())
}

/// A pod without a workload that takes its whole grace period to stop, and tolerates a lost node for five seconds.
fn notebook(host: usize, grace_s: u32) -> Value {
    let mut spec = sleeper("notebook", 1)["spec"]["template"]["spec"].take();
    spec["containers"][0]["command"] = json!(["sleep", "3600"]);
    spec["nodeSelector"] = json!({"kubernetes.io/hostname": format!("h{host}")});
    spec["terminationGracePeriodSeconds"] = json!(grace_s);
    let key = "node.kubernetes.io/unreachable";
    spec["tolerations"] = json!([{"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5}]);
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "notebook"}, "spec": spec})
}

fn name_is_kept(cluster: &mut Cluster) -> LabResult<String> {
    let (api, pods) = (cluster.api(1), core(NAMESPACE, "pods"));
    api.create(&pods, &notebook(AWAY, 600))?;
    running(cluster, "notebook")?;
    api.delete(&pod_path("notebook"))?;
    let rejection = api.create(&pods, &notebook(AWAY, 1)).err().map(|failure| failure.to_string()).unwrap_or_default();
    ensure(rejection.contains("object is being deleted"), || format!("the create was answered {rejection:?}"))?;
    let labelled = api.patch(&pod_path("notebook"), &json!({"metadata": {"labels": {"leaving": "yes"}}}))?;
    ensure(labelled["metadata"]["labels"]["leaving"] == "yes", || labelled.to_string())?;
    kubectl(cluster, 1, "delete pod notebook --force")?;
    api.create(&pods, &notebook(AWAY, 1))?;
    let again = running(cluster, "notebook")?;
    ensure(again["metadata"]["labels"]["leaving"].is_null(), || again.to_string())?;
    Ok("409 until it was forced".to_owned())
}

fn input_outlasts(cluster: &mut Cluster) -> LabResult<String> {
    let input = "x".repeat(4 << 20);
    for _ in 0..3 {
        let (code, printed, error) =
            cluster.run_kubectl(1, &["exec", "-i", "db-0", "--", "sh", "-c", "echo done; exit 7"], &input)?;
        ensure(code == 7 && printed == "done\n", || format!("exit {code}: {printed} {error}"))?;
    }
    Ok("three times".to_owned())
}

/// The API of a host, as a pod's program calls it.
fn api_for(cluster: &Cluster, host: usize, account: &str, pod: &str) -> LabResult<Api> {
    let token =
        kubectl(cluster, host, &format!("create token {account} --bound-object-kind=Pod --bound-object-name={pod}"))?;
    let credentials = cluster.credentials().with_authorization(Some(&format!("Bearer {}", token.trim())));
    let host = cluster.lab().host(host);
    Ok(Api::new(&host.netns, host.api_socket(), &credentials))
}

/// Takes a lock on the version that the host shows.
fn lock(api: &Api, name: &str, holder: &str) -> LabResult<()> {
    let path = core(NAMESPACE, &format!("configmaps/{name}"));
    let version = api.get(&path)?["metadata"]["resourceVersion"].take();
    api.patch(&path, &json!({"metadata": {"resourceVersion": version}, "data": {"holder": holder}})).map(drop)
}

fn becomes_strict(cluster: &mut Cluster) -> LabResult<String> {
    let proxy = only_pod_of(cluster, "app%3Dproxy")?;
    for (account, pod) in [("db", "db-0"), ("proxy", proxy.as_str())] {
        let api = api_for(cluster, AWAY, account, pod)?;
        api.create(&core(NAMESPACE, "configmaps"), &config_map(account, "holder", ""))?;
        // Operators keep their ConfigMaps like this.
        let path = core(NAMESPACE, &format!("configmaps/{account}?fieldManager=operator&force=true"));
        let body = config_map(account, "setting", "on").to_string();
        let applied = api.call(("PATCH", &path), ("application/apply-patch+yaml", body.as_bytes()), SOON)?;
        ensure(applied.status == 200, || format!("the forced apply got {}", applied.status))?;
        ensure(!skein(cluster, AWAY, &format!("why {pod}"))?.contains("is strict"), || {
            format!("{account} is strict too early")
        })?;
        lock(&api, account, "away")?;
    }
    let reason = skein(cluster, AWAY, "why statefulset/db")?;
    ensure(reason.contains("The ServiceAccount db is strict"), || reason.clone())?;
    let reason = skein(cluster, AWAY, "why deployment/proxy")?;
    ensure(reason.contains("so that a lock has one holder"), || reason.clone())?;
    let status = skein(cluster, AWAY, "status")?;
    ensure(!status.contains("not fully protected"), || status.clone())?;
    let drill = skein(cluster, AWAY, "drill")?;
    ensure(drill.contains("only where a majority is: default/db, default/proxy."), || drill.clone())?;
    let leases = cluster.api(1).get("/apis/coordination.k8s.io/v1/leases")?.to_string();
    ensure(!leases.contains("proposal"), || leases.clone())?;
    let (code, _, error) =
        cluster.run_kubectl(1, &["annotate", "serviceaccount", "db", "skein.dev/consistency=strong"], "")?;
    ensure(code != 0 && error.contains("must be \"majority\" or \"local\""), || error.clone())?;
    Ok("all requests of the database are, and the writes of the proxy".to_owned())
}

fn cut(cluster: &mut Cluster) -> LabResult<String> {
    let (database, on_majority) = (api_for(cluster, AWAY, "db", "db-0")?, api_for(cluster, 1, "db", "db-0")?);
    let proxy = api_for(cluster, AWAY, "proxy", &only_pod_of(cluster, "app%3Dproxy")?)?;
    let (mut watch, path) = (database.connect(SOON)?, core(NAMESPACE, "configmaps/db"));
    database.open_on(&mut watch, &core(NAMESPACE, "configmaps?watch=true"), SOON)?;
    cluster.lab().cut(AWAY)?;
    ensure(lock(&database, "db", "too late").is_err(), || "the minority took the lock".to_owned())?;
    while watch.more(SOON)?.is_some() {}
    let read = database.call(("GET", &path), ("", b""), SOON)?;
    ensure(read.status == 503, || format!("a read was answered {}", read.status))?;
    eventually("the majority takes the lock", SOON, || lock(&on_majority, "db", "majority"))?;
    a_stateless_pod_reads_but_takes_no_lock(cluster, &proxy)?;
    for host in [1, AWAY] {
        let status = skein(cluster, host, "status")?;
        ensure(status.contains(&format!("db is refused on h{AWAY}")), || status.clone())?;
    }
    let reason = skein(cluster, AWAY, "why serviceaccount/db")?;
    let advised = reason
        .split_once("kubectl ")
        .and_then(|(_, command)| command.split_once("=local"))
        .ok_or_else(|| LabError::new(reason.clone()))?;
    kubectl(cluster, AWAY, &format!("{}=local", advised.0))?;
    ensure(database.get(&path)?["data"]["holder"] == "away", || "the minority shows another holder".to_owned())?;
    given_up(cluster)?;
    cluster.lab().heal_all()?;
    eventually("the majority's holder stands, and the taint is gone", SOON, || {
        let holder = cluster.api(AWAY).get(&path)?["data"]["holder"].take();
        let taints = cluster.api(1).get(&format!("/api/v1/nodes/h{AWAY}"))?["spec"]["taints"].take();
        ensure(holder == "majority" && taints == json!([{"key": "own", "effect": "PreferNoSchedule"}]), || {
            format!("{holder} {taints}")
        })
    })?;
    Ok("503 on the minority; the majority's holder stands".to_owned())
}

fn a_stateless_pod_reads_but_takes_no_lock(cluster: &Cluster, proxy: &Api) -> LabResult<()> {
    ensure(lock(proxy, "proxy", "alone").is_err(), || "a pod without data took the lock on the minority".to_owned())?;
    let holder = proxy.get(&core(NAMESPACE, "configmaps/proxy"))?["data"]["holder"].take();
    ensure(holder == "away", || format!("the holder is {holder}"))?;
    eventually("a person's conditional write", SOON, || lock(&cluster.api(AWAY), "proxy", "person")).map(drop)
}

fn given_up(cluster: &Cluster) -> LabResult<()> {
    let taints = kubectl(cluster, 1, &format!("get node h{AWAY} -o jsonpath={{.spec.taints[*].key}}"))?;
    ensure(taints.contains("node.kubernetes.io/unreachable"), || format!("the taints are {taints:?}"))?;
    // kubectl sends the whole list back.
    kubectl(cluster, 1, &format!("taint node h{AWAY} own:PreferNoSchedule"))?;
    eventually("the name is free", SOON, || cluster.api(1).create(&core(NAMESPACE, "pods"), &notebook(1, 1)))?;
    running(cluster, "notebook").map(drop)
}
