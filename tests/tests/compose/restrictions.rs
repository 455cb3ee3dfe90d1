//! What a Compose file or the engine's settings take away from a container stays taken away.

use serde_json::json;
use skein_tests::daemon::{StartOptions, var_log};
use skein_tests::engine::CGROUP_PARENT_FILE;

use super::{Cluster, LabResult, Project, SKEIN, TIMEOUT, ensure, eventually, form, shell};

const CAPPED: &str = "/skein-lab-capped";

fn create(project: &Project, mut file: serde_json::Value) -> LabResult<()> {
    for service in file["services"].as_object_mut().into_iter().flat_map(|services| services.values_mut()) {
        (service["image"], service["restart"], service["stop_grace_period"]) =
            ("bb:1".into(), "always".into(), "0s".into());
    }
    let dir = project.host.directory.join(project.name);
    std::fs::create_dir(&dir)?;
    Ok(std::fs::write(dir.join("compose.yaml"), file.to_string())?)
}

fn has_only_loopback(project: &Project) -> LabResult<()> {
    for service in ["closed", "beside"] {
        let links = project.run(&format!("compose exec -T {service} ip -o address | grep -v ' lo ' || true"))?;
        ensure(links.is_empty(), || format!("{service} has addresses: {links}"))?;
    }
    project.rejects("compose run --rm -T closed-once wget -qO- $HOME_ADDRESS:7443", "unreachable")?;
    project.rejects("compose exec -T closed timeout 20 nslookup outside.test 169.254.1.1", "unreachable")
}

fn keeps_no_log(project: &Project) -> LabResult<()> {
    project.prints("compose logs closed", "keeps no log")?;
    project.prints("compose run --rm -T closed-once echo shown", "shown")?;
    project.run("compose restart closed; compose stop closed beside")?;
    let data = StartOptions::on(project.host).directory().to_owned();
    let places = format!("{}/ended-logs {}", data.display(), var_log(&data).display());
    let found = project
        .run(&format!("grep -Rls 42-printed {places} || true; compose logs closed 2>&1 | grep 42-printed || true"))?;
    ensure(found.is_empty(), || format!("the output is kept: {found}"))
}

fn copies_as_docker_does(project: &Project) -> LabResult<()> {
    project.run("mknod device c 1 3; echo old >target; ln -s target link; compose cp reader:/run/secrets/key link")?;
    project.rejects("compose cp reader:/etc/hosts device", "it is a device")?;
    project.run("test -c device; test -L link; cmp key target")?;
    project.run("compose exec -T -u 0 reader sh -c 'cd /tmp; head -c 900000 /dev/zero >file; ln -s file link; mknod device c 1 3'")?;
    project.rejects("compose cp key reader:/tmp/device", "it is a device")?;
    project.prints(
        "compose cp key reader:/tmp/link; compose exec -T -u 0 reader sh -c 'test -L /tmp/link && cat /tmp/file'",
        "private",
    )
}

#[test]
fn restricting_attributes_hold() -> LabResult<()> {
    let cluster = form(1, 1)?;
    let host = cluster.lab().host(1);
    let project = Project { name: "closed", program: SKEIN, host, any: host, outside: host };
    let prints = ["sh", "-c", "echo $$((6 * 7))-printed; exec sleep 999"];
    let services = json!({
        "closed": {"network_mode": "none", "logging": {"driver": "none"}, "command": prints},
        "beside": {"network_mode": "service:closed", "command": "sleep 999"},
        "closed-once": {"network_mode": "none", "logging": {"driver": "none"}, "profiles": ["once"]},
        "reader": {"user": "1000:1000", "secrets": ["key", "other"]},
        "neighbour": {"network_mode": "service:reader", "command": "sleep 999"},
    });
    create(
        &project,
        json!({"services": services, "secrets": {"key": {"file": "./key"}, "other": {"file": "./other"}}}),
    )?;
    project.run("echo private | tee key >other; chown 1000:7 key; chmod 640 key; chmod 600 other; compose up -d")?;
    project.prints(
        "compose exec -T reader sh -c 'stat -c \"%a %u %g\" /run/secrets/key; cat /run/secrets/key'",
        "640 1000 7\nprivate",
    )?;
    project.rejects("compose exec -T reader cat /run/secrets/other", "Permission denied")?;
    project.run("compose exec -T reader touch /dev/shm/own; compose exec -T neighbour test ! -e /dev/shm/own")?;
    has_only_loopback(&project)?;
    copies_as_docker_does(&project)?;
    keeps_no_log(&project)
}

#[test]
fn a_loopback_port_a_hostname_and_a_memory_limit_are_as_under_docker() -> LabResult<()> {
    let cluster = form(1, 1)?;
    let host = cluster.lab().host(1);
    let [mail, other] = ["mail", "other"].map(|name| Project { name, program: SKEIN, host, any: host, outside: host });
    let server = json!({
        "hostname": "mail.example.test",
        "mem_limit": "64m",
        "ports": ["127.0.0.1:8025:8025", "8080:8080"],
        "command": ["sh", "-c", "mkdir /tmp/www; echo served >/tmp/www/index.html; httpd -p 8025 -h /tmp/www; exec httpd -f -p 8080 -h /tmp/www"],
    });
    create(&mail, json!({"services": {"server": server, "neighbour": {"command": "sleep 999"}}}))?;
    create(&other, json!({"services": {"client": {"command": "sleep 999"}}}))?;
    mail.run("compose up -d")?;
    other.run("compose up -d")?;

    mail.prints("compose exec -T server sh -c 'hostname; hostname -f'", "mail.example.test\nmail.example.test")?;
    let format = "{{.HostConfig.MemorySwap}} and {{.HostConfig.OomScoreAdj}}.";
    mail.prints(&format!("docker inspect --format '{format}' $(compose ps -q server)"), "134217728 and 0.")?;

    eventually("the loopback port", TIMEOUT, || mail.prints("curl -sSm 3 127.0.0.1:8025", "served"))?;
    mail.prints("compose exec -T neighbour timeout 5 wget -qO- server:8025", "served")?;
    let address = mail.run("compose exec -T server hostname -i")?;
    let request =
        |port: u16| format!("compose exec -T client timeout 3 wget -qO- {}:{port} || echo closed", address.trim());
    eventually("the published port", TIMEOUT, || other.prints(&request(8080), "served"))?;
    other.prints(&request(8025), "closed")
}

#[test]
fn a_pod_on_a_replicated_volume_stays_below_the_engines_cgroup_parent() -> LabResult<()> {
    let mut cluster = form(2, 2)?;
    for number in [1, 2] {
        std::fs::write(cluster.lab().host(number).engine()?.socket().with_file_name(CGROUP_PARENT_FILE), CAPPED)?;
        cluster.stop_engine(number)?;
        cluster.start_engine(number)?;
    }
    let host = cluster.lab().host(1);
    eventually("the engines' return", TIMEOUT, || shell(host, "skein status | grep 'All is well'"))?;
    let project = Project { name: "capped", program: SKEIN, host, any: host, outside: host };
    let db = json!({"volumes": ["data:/data"], "init": true, "deploy": {"placement": {"constraints": ["node.hostname == h1"]}}});
    create(
        &project,
        json!({"services": {"db": db}, "volumes": {"data": {"x-skein": {"class": "copies", "size": "64Mi"}}}}),
    )?;
    project.run("compose up -d")?;
    let of_all = "for pid in $(docker inspect -f '{{.State.Pid}}' $(docker ps -q)); do grep -E -m1 ':memory:|^0::' /proc/$pid/cgroup; done";
    let groups = project.run(of_all)?;
    let is_capped = groups.lines().all(|line| line.contains(&format!(":{CAPPED}/")));
    ensure(is_capped && groups.contains(&format!("{CAPPED}/skein_")), || {
        format!("the containers' cgroups are:\n{groups}")
    })?;
    project.run("compose down -v").map(drop)
}

/// Restarts the engine with these settings.
fn configure_engine(cluster: &mut Cluster, settings: &serde_json::Value) -> LabResult<()> {
    cluster.lab().host(1).engine()?.configure(settings)?;
    cluster.stop_engine(1)?;
    cluster.start_engine(1)?;
    let is_back = || shell(cluster.lab().host(1), "docker ps | grep kubernetes && skein status | grep 'All is well'");
    eventually("the engine's return", TIMEOUT, is_back).map(drop)
}

#[test]
fn a_service_without_logging_gets_the_engines_log_settings() -> LabResult<()> {
    const ROTATED: &str = r#"{"Type":"json-file","Config":{"max-file":"3","max-size":"10000000"}}"#;
    let mut cluster = form(1, 1)?;
    let host = cluster.lab().host(1);
    let project = Project { name: "logs", program: SKEIN, host, any: host, outside: host };
    let prints = ["sh", "-c", "echo $$((6 * 7))-printed; exec sleep 999"];
    create(&project, json!({"services": {"web": {"command": prints}}}))?;
    project.run("compose up -d")?;
    let waits = "trap exit TERM; sleep 999 & wait";
    cluster.kubectl_output(1, &["run", "kubernetes", "--image", "bb:1", "--", "sh", "-c", waits], "")?;
    let log_of = |container: &str| {
        let id = format!("$(docker ps -q --filter label=skein.dev/container={container})");
        format!("docker inspect -f '{{{{json .HostConfig.LogConfig}}}}' {id}")
    };
    project.prints(&log_of("web"), ROTATED)?;
    let syslog = json!({"log-driver": "syslog", "log-opts": {"syslog-address": "udp://127.0.0.1:5514"}});
    let mut previous = ROTATED;
    for (settings, expected, logged) in [
        (json!({"log-opts": {"max-size": "1g"}}), r#"{"Type":"json-file","Config":{"max-size":"1g"}}"#, "42-printed"),
        (syslog, r#""Type":"syslog""#, "42-printed"),
        (json!({"log-driver": "none"}), r#""Type":"none""#, "keeps no log"),
    ] {
        configure_engine(&mut cluster, &settings)?;
        let host = cluster.lab().host(1);
        let project = Project { name: "logs", program: SKEIN, host, any: host, outside: host };
        // As under Docker, the container that exists is started again.
        eventually("the retained container", TIMEOUT, || project.prints(&log_of("web"), previous))?;
        project.run("compose up -d --force-recreate --wait")?;
        project.prints(&log_of("web"), expected)?;
        eventually("the log", TIMEOUT, || project.prints("compose logs web", logged))?;
        project.prints("compose logs --since 1h web", "42-printed")?;
        project.prints("compose run --rm -T web echo shown", "shown")?;
        project.prints(&log_of("kubernetes"), ROTATED)?;
        previous = expected;
    }
    Ok(())
}
