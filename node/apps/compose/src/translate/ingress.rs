//! Traefik's labels as Ingresses, where no Traefik serves them. A router that would lose a condition or a middleware gets none: it might then serve
//! everybody what was meant for a few.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Pod, Translator, at};
use crate::json::Json as _;
use crate::names;

impl Translator<'_> {
    /// Makes a pod's Ingresses, and returns the ports that they lead to.
    pub(super) fn ingresses(&mut self, pod: &Pod) -> BTreeSet<u16> {
        let mut ports = BTreeSet::new();
        if self.is_behind_proxy(pod) {
            return ports;
        }
        for name in &pod.services {
            let (service, path) = (self.service(name), at(name, "labels"));
            let labels = service["labels"].entries().filter(|(key, _)| key.starts_with("traefik."));
            let mut labels: Value = labels.map(|(key, value)| (key.to_lowercase(), value.clone())).collect();
            if labels.remove("traefik.enable") == "false" {
                continue;
            }
            labels.remove("traefik.docker.network");
            let router_of =
                |key: &String| Some(key.strip_prefix("traefik.http.routers.")?.strip_suffix(".rule")?.to_owned());
            let routers: Vec<String> = labels.entries().filter_map(|(key, _)| router_of(key)).collect();
            let all = labels.clone();
            for router in routers {
                match self.ingress(pod, name, &router, &all) {
                    Ok(port) => drop(ports.insert(port)),
                    Err(why) => {
                        self.warn(&path, format!("the router {router} gets no Ingress: {why}; run Traefik beside it, or write one yourself"));
                    }
                }
            }
            let known =
                [".rule", ".entrypoints", ".tls", ".tls.certresolver", ".service", ".middlewares", ".server.port"];
            let is_known = |key: &str| key.starts_with("traefik.http.") && known.iter().any(|end| key.ends_with(end));
            let others: Vec<&str> = all.entries().map(|(key, _)| key.as_str()).filter(|key| !is_known(key)).collect();
            if !others.is_empty() {
                self.warn(&path, format!("no effect on the Ingress: {}", others.join(", ")));
            }
        }
        ports
    }

    fn ingress(&mut self, pod: &Pod, name: &str, router: &str, labels: &Value) -> Result<u16, &'static str> {
        let of = |key: &str| &labels[format!("traefik.http.routers.{router}.{key}")];
        if !of("middlewares").is_null() {
            return Err("it has middlewares");
        }
        let routes = routes(of("rule").text()).ok_or("its rule is more than Host and Path or PathPrefix")?;
        if !routes.iter().all(|route| route.host.as_deref().is_none_or(is_host)) {
            return Err("an Ingress takes as a host only a name of letters, digits, - and dots");
        }
        if !routes.iter().all(|route| is_path(&route.path)) {
            return Err("an Ingress takes only a plain path that begins with /");
        }
        let named = of("service").as_str().map(|name| format!("traefik.http.services.{}.", name.to_lowercase()));
        let is_port = |key: &str| {
            key.ends_with(".loadbalancer.server.port") && key.starts_with(named.as_deref().unwrap_or("traefik.http."))
        };
        let written = labels.entries().find(|(key, _)| is_port(key)).map(|(_, port)| port.text().to_owned());
        let service = self.service(name);
        let listed = service["expose"].texts().next().map(str::to_owned);
        let listed = listed.or_else(|| service["ports"].get(0).map(|port| port["target"].to_string()));
        // Most images name their port only by `EXPOSE`, of which Traefik takes the lowest.
        let lowest = || self.exposed(name).into_iter().find(|port| port.1 == "tcp").map(|port| port.0.to_string());
        let usual = listed.filter(|port| port.parse::<u16>().is_ok()).or_else(lowest);
        let port =
            written.or(usual.filter(|_| !of("service").text().contains('@'))).and_then(|port| port.parse::<u16>().ok());
        let port = port.filter(|port| *port > 0).ok_or("it has no loadbalancer.server.port")?;
        let backend = json!({"service": {"name": pod.name, "port": {"number": port}}});
        let mut ingress = self.object("Ingress", &format!("{}--{}", pod.name, names::label(router)), Some(pod));
        for Route { host, path, kind } in routes {
            let paths = json!([{"path": path, "pathType": kind, "backend": backend}]);
            ingress["spec"]["rules"].push(json!({"host": host, "http": {"paths": paths}}));
        }
        let is_secure = of("entrypoints").text().split(',').any(|name| matches!(name.trim(), "websecure" | "https"));
        if is_secure || of("tls") == "true" || !of("tls.certresolver").is_null() {
            ingress["metadata"]["annotations"] =
                json!({"skein.dev/router.tls": "true", "skein.dev/router.entrypoints": "websecure"});
        }
        self.objects.push(ingress);
        Ok(port)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Route {
    host: Option<String>,
    path: String,
    kind: &'static str,
}

/// The API would refuse any other, and with it the whole `up`.
fn is_host(host: &str) -> bool {
    let is_part = |part: &str| {
        let is_plain = part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_plain && (1..=63).contains(&part.len()) && !part.starts_with('-') && !part.ends_with('-')
    };
    let name = host.strip_prefix("*.").unwrap_or(host);
    host.len() <= 253 && name.split('.').all(is_part) && host.parse::<std::net::Ipv4Addr>().is_err()
}

/// The same for a path. Braces are a pattern of Traefik 2.
fn is_path(path: &str) -> bool {
    let is_plain = ["//", "%2f", "{"].iter().all(|part| !path.to_lowercase().contains(part));
    path.starts_with('/') && is_plain && path.split('/').all(|part| part != "." && part != "..")
}

/// The routes of a rule such as ``Host(`a`) && PathPrefix(`/b`) || Host(`c`)``.
fn routes(rule: &str) -> Option<Vec<Route>> {
    let mut all = Vec::new();
    for alternative in rule.split("||") {
        let (mut hosts, mut paths) = (Vec::new(), Vec::new());
        for condition in alternative.split("&&") {
            let (function, arguments) = condition.trim().strip_suffix(')')?.split_once('(')?;
            let unquoted =
                |one: &'_ str| Some(one.trim().strip_prefix(['`', '"'])?.strip_suffix(['`', '"'])?.to_owned());
            let arguments = arguments.split(',').map(unquoted).collect::<Option<Vec<_>>>()?.into_iter();
            match function {
                "Host" if hosts.is_empty() => {
                    hosts.extend(arguments.map(|host| Some(host.trim_end_matches('.').to_lowercase())));
                }
                "PathPrefix" if paths.is_empty() => paths.extend(arguments.map(|path| (path, "Prefix"))),
                "Path" if paths.is_empty() => paths.extend(arguments.map(|path| (path, "Exact"))),
                _ => return None,
            }
        }
        if hosts.iter().flatten().any(String::is_empty) {
            return None;
        }
        hosts.extend(hosts.is_empty().then_some(None));
        paths.extend(paths.is_empty().then(|| ("/".to_owned(), "Prefix")));
        for host in hosts {
            all.extend(paths.iter().map(|(path, kind)| Route { host: host.clone(), path: path.clone(), kind }));
        }
    }
    Some(all)
}
