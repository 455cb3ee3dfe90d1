//! A published port answers on every node, its pod sees the real client, and the firewall of the pod's node applies.

use skein_tests::replicas::all_vote;
use skein_tests::steps::print_line;

use super::*;

const VIRTUAL_IP: &str = "10.99.0.200";
const NODES: [&str; 3] = ["10.99.0.1", "10.99.0.2", "10.99.0.3"];
const CURL: &str = "curl -sS --noproxy '*' --max-time 2";
/// Stands in for firewalld with `StrictForwardPorts=yes`.
const STRICT_FIREWALLD: &str = "table inet firewalld { chain filter_FORWARD_dnat { reject; }; \
    chain filter_FORWARD { type filter hook forward priority 10; ct state established accept; ct status dnat jump filter_FORWARD_dnat; }; }";

/// Waits until a client gets its own address back from the published port at each of `open`, and no page at `closed`.
fn await_ports(client: &Host, open: &[&str], closed: &[&str]) -> LabResult<()> {
    let get = |address: &str| shell(client, &format!("{CURL} -f {address}:8090/cgi-bin/client"));
    eventually(&format!("port 8090 open at {open:?} and closed at {closed:?}"), TIMEOUT, || {
        for address in open {
            let seen = get(address)?;
            ensure(seen.trim() == client.address().to_string(), || format!("through {address} the pod sees {seen}"))?;
        }
        closed.iter().try_for_each(|address| ensure(get(address).is_err(), || format!("{address} responds")))
    })?;
    Ok(())
}

/// Waits for the Ingress's status code at each node. `000` stands for no connection.
fn await_ingress(client: &Host, expected: [&str; 3]) -> LabResult<()> {
    let get = |node| {
        format!(
            "{CURL} -o /dev/null -w '%{{http_code}} ' -H 'Host: web.home.test' {node}/cgi-bin/client 2>/dev/null || true"
        )
    };
    eventually(&format!("the Ingress responding with {expected:?}"), TIMEOUT, || {
        let codes = shell(client, &NODES.map(get).join("; "))?;
        ensure(codes.trim() == expected.join(" "), || codes.clone())
    })?;
    Ok(())
}

fn await_status(project: &Project<'_>, text: &str) -> LabResult<()> {
    eventually(&format!("a status with {text:?}"), TIMEOUT, || project.prints("skein status || true", text)).map(drop)
}

/// Inserts (`-I`) or deletes (`-D`) a rule of `DOCKER-USER` on some hosts.
fn change_rule(cluster: &Cluster, hosts: &[usize], action: &str, rule: &str) -> LabResult<()> {
    let command = format!("iptables -w {action} DOCKER-USER {rule}");
    hosts.iter().try_for_each(|number| shell(cluster.lab().host(*number), &command).map(drop))
}

fn rule_for_a_client_holds_everywhere(cluster: &Cluster, project: &Project<'_>) -> LabResult<()> {
    let rule = format!("-s {} -p tcp -m conntrack --ctorigdstport 8090 -j REJECT", project.outside.address());
    change_rule(cluster, &[1], "-I", &rule)?;
    await_ports(project.outside, &[], &[NODES[0], NODES[1], NODES[2], VIRTUAL_IP])?;
    await_ports(cluster.lab().host(3), &[NODES[1]], &[])?;
    await_status(project, "Port 8090 of clients/web would be closed on h2 and h3.")?;
    project.prints("compose up -d", "guards port 8090 of clients/web on h1, but not on h2 and h3")?;
    change_rule(cluster, &[2, 3], "-I", &rule)?;
    await_status(project, "All is well")?;
    change_rule(cluster, &THREE, "-D", &rule)?;
    let outgoing = "-d 192.0.2.9 -j DROP";
    change_rule(cluster, &[1], "-I", outgoing)?;
    await_status(project, "Connections from clients are not limited on h2 and h3.")?;
    change_rule(cluster, &[1], "-D", outgoing)
}

fn rule_for_an_interface_keeps_the_port_on_its_node(cluster: &Cluster, project: &Project<'_>) -> LabResult<()> {
    let rule = "-i eth0 -s 192.0.2.0/24 -p tcp -m conntrack --ctorigdstport 8090 -j DROP";
    change_rule(cluster, &[1], "-I", rule)?;
    await_ports(project.outside, &[NODES[0], VIRTUAL_IP], &NODES[1..])?;
    await_status(project, "Port 8090 of clients/web answers only on h1")?;
    change_rule(cluster, &[1], "-D", rule)?;
    await_ports(project.outside, &NODES, &[])
}

fn rules_guard_the_ingress(cluster: &Cluster, project: &Project<'_>) -> LabResult<()> {
    let (client, home) = (project.outside, project.host);
    await_ingress(client, ["200"; 3])?;
    let rule = format!("-i eth0 -s {} -p tcp --dport 80 -j REJECT", client.address());
    change_rule(cluster, &[1], "-I", &rule)?;
    await_ingress(client, ["000", "503", "503"])?;
    await_status(project, "The Ingress of clients/web is not served on h2 and h3")?;
    change_rule(cluster, &[2], "-I", &rule)?;
    await_ingress(client, ["000", "000", "503"])?;
    await_ingress(cluster.lab().host(3), ["200", "200", "503"])?;
    change_rule(cluster, &[1, 2], "-D", &rule)?;

    // A forward chain of nftables cannot match the proxy. The advised input rule opens the port again.
    let chain = |hook: &str| {
        let rules = format!("type filter hook {hook} priority 0; ip saddr 192.0.2.0/24 tcp dport 80 drop;");
        format!("nft 'table inet owner {{ chain {hook}ed {{ {rules} }}; }}'")
    };
    shell(home, &chain("forward"))?;
    await_ingress(client, ["000", "503", "503"])?;
    await_status(project, "Ingresses are closed on port 80 of h1.")?;
    shell(home, &chain("input"))?;
    await_ingress(client, ["200", "503", "503"])?;
    shell(home, "nft delete table inet owner")?;
    await_ingress(client, ["200"; 3])
}

fn an_internal_network_sends_no_query_outside(project: &Project<'_>) -> LabResult<()> {
    shell(
        project.outside,
        "nft 'table ip dns { chain queries { type filter hook input priority 0; udp dport 53 counter; }; }'",
    )?;
    let has_query = |service: &str| {
        project.run(&format!("compose exec -T {service} timeout 3 nslookup secret.example.org || true"))?;
        LabResult::Ok(!shell(project.outside, "nft list table ip dns")?.contains("packets 0 "))
    };
    project.run("compose exec -T worker wget -qO- web:8080/cgi-bin/client")?;
    ensure(!has_query("worker")?, || "the query of a service in an internal network has left the cluster".to_owned())?;
    ensure(has_query("web")?, || "the query of a service with a way out has not arrived".to_owned())
}

fn strict_firewalld_is_named(project: &Project<'_>) -> LabResult<()> {
    shell(project.host, &format!("nft '{STRICT_FIREWALLD}'"))?;
    await_status(project, "StrictForwardPorts=yes")?;
    project.prints("skein doctor || true", "StrictForwardPorts=yes")?;
    // The advised command, on a file of this test and with a stand-in for the reload.
    let advised = "skein status | grep -o 'sudo sed .*' | sed 's/sudo //g; s|/etc/firewalld/||'";
    let script = format!(
        "echo StrictForwardPorts=yes >firewalld.conf
         echo 'grep -qx StrictForwardPorts=no firewalld.conf && nft delete table inet firewalld' >firewall-cmd
         chmod +x firewall-cmd; PATH=$PWD:$PATH sh -ec \"$({advised})\""
    );
    project.run(&script)?;
    await_status(project, "All is well")
}

#[test]
fn a_client_keeps_its_address_and_meets_the_pods_firewall_at_every_node() -> LabResult<()> {
    let mut cluster = form(4, 3)?;
    all_vote(&cluster)?;
    let (host, outside) = (cluster.lab().host(1), cluster.lab().host(4));
    let project = Project { name: "clients", program: SKEIN, host, any: host, outside };
    project.copy()?;
    project.run(&format!("compose up -d --wait --address {VIRTUAL_IP}"))?;
    await_ports(outside, &[NODES[0], NODES[1], NODES[2], VIRTUAL_IP], &[])?;
    project.run(&format!("compose exec -T web wget -qO- {}:8090/cgi-bin/client", NODES[1]))?;
    rule_for_a_client_holds_everywhere(&cluster, &project)?;
    rule_for_an_interface_keeps_the_port_on_its_node(&cluster, &project)?;
    rules_guard_the_ingress(&cluster, &project)?;
    an_internal_network_sends_no_query_outside(&project)?;
    strict_firewalld_is_named(&project)?;

    print_line("the pod's node loses its power");
    cluster.power_off(1)?;
    await_ports(cluster.lab().host(4), &[NODES[1], NODES[2], VIRTUAL_IP], &[])
}

/// The status at the second node, in one line.
fn second_status(cluster: &Cluster) -> LabResult<String> {
    let status = shell(cluster.lab().host(2), "skein status || true")?;
    Ok(Vec::from_iter(status.split_whitespace()).join(" "))
}

/// Runs the command that the status advises for a kind of resource.
fn accept_clients(cluster: &Cluster, resource: &str) -> LabResult<()> {
    let status = second_status(cluster)?;
    let start = format!("kubectl -n clients annotate {resource} ");
    let command = status.split('`').find(|part| part.starts_with(&start));
    let command = command.ok_or_else(|| LabError::new(format!("no advice for the {resource}: {status}")))?;
    cluster.kubectl_output(2, &Vec::from_iter(command.split(' ').skip(1)), "").map(drop)
}

#[test]
fn a_port_stays_closed_on_a_node_that_lacks_the_guard_of_its_home() -> LabResult<()> {
    let mut cluster = form(4, 3)?;
    all_vote(&cluster)?;
    let (host, outside) = (cluster.lab().host(1), cluster.lab().host(4));
    let project = Project { name: "clients", program: SKEIN, host, any: host, outside };
    project.copy()?;
    project.run(&format!(
        "sed -i 's/\"8090:8080\"/&, \"8091:8080\"/' compose.yaml; compose up -d --wait --address {VIRTUAL_IP}"
    ))?;
    // ufw and Docker set this policy by default, and it guards nothing.
    shell(host, "iptables -w -P FORWARD DROP")?;
    let rules = [8090, 80].map(|port| format!("-s 192.0.2.0/24 -p tcp -m conntrack --ctorigdstport {port} -j DROP"));
    rules.iter().try_for_each(|rule| change_rule(&cluster, &[1], "-I", rule))?;
    await_status(&project, "Port 8090 of clients/web would be closed on h2 and h3.")?;
    await_status(&project, "Port 80 of clients/web would be closed on h2 and h3.")?;
    await_ports(outside, &NODES, &[])?;

    print_line("the home is lost and removed, and the other daemons restart");
    cluster.power_off(1)?;
    shell(cluster.lab().host(2), "skein remove h1 --yes")?;
    cluster.refresh_credentials(2, &[2, 3])?;
    [2, 3].into_iter().try_for_each(|number| cluster.daemon(number).stop().map(drop))?;
    [2, 3].into_iter().try_for_each(|number| cluster.start_again(number).map(drop))?;
    let (member, client) = (cluster.lab().host(2), cluster.lab().host(4));
    let others = [NODES[1], NODES[2], VIRTUAL_IP];
    let unguarded = others.map(|address| format!("{CURL} -f {address}:8091/cgi-bin/client")).join(" && ");
    eventually("the port without a guard", TIMEOUT, || shell(client, &unguarded))?;
    for address in others {
        let response = shell(client, &format!("{CURL} -f {address}:8090/cgi-bin/client"));
        ensure(response.is_err(), || format!("the guarded port is open at {address}"))?;
    }
    await_ingress(client, ["000", "503", "503"])?;
    for text in
        ["error: Port 8090 of clients/web is closed on h", "error: Port 80 of clients/web is closed on h2 and h3."]
    {
        eventually(text, TIMEOUT, || {
            second_status(&cluster).and_then(|status| ensure(status.contains(text), || status.clone()))
        })?;
    }
    shell(member, "skein history >history; ! grep -i firewall history")?;

    print_line("the rule opens the port, and so does the annotation");
    change_rule(&cluster, &[2, 3], "-I", &rules[0])?;
    await_ports(client, &others, &[])?;
    change_rule(&cluster, &[2, 3], "-D", &rules[0])?;
    await_ports(client, &[], &others)?;
    for resource in ["service", "ingress"] {
        eventually("the advice", TIMEOUT, || accept_clients(&cluster, resource))?;
    }
    await_ports(client, &others, &[])?;
    await_ingress(client, ["000", "200", "200"])?;
    let status = second_status(&cluster)?;
    ensure(!status.contains("of clients/web"), || status.clone())
}
