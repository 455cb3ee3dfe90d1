//! Traefik's labels as Ingresses. A router that would lose a condition or a middleware gets none: it might then serve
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
        for name in &pod.services {
            let (service, path) = (self.service(name), at(name, "labels"));
            let labels = service["labels"].entries().filter(|(key, _)| key.starts_with("traefik."));
            let mut labels: Value = labels.map(|(key, value)| (key.to_lowercase(), value.clone())).collect();
            let is_traefik = names::familiar(service["image"].text()).starts_with("traefik:");
            if is_traefik && service["volumes"].items().iter().any(|one| one["source"].text().ends_with("docker.sock"))
            {
                self.warn(
                    &at(name, "image"),
                    "Traefik finds no services here; skein's Ingress reads their labels, so remove it",
                );
            }
            if labels.remove("traefik.enable") == "false" {
                continue;
            }
            labels.remove("traefik.docker.network");
            let router_of =
                |key: &String| Some(key.strip_prefix("traefik.http.routers.")?.strip_suffix(".rule")?.to_owned());
            let routers: Vec<String> = labels.entries().filter_map(|(key, _)| router_of(key)).collect();
            let all = labels.clone();
            for router in routers {
                match self.ingress(pod, service, &router, &all) {
                    Ok(port) => drop(ports.insert(port)),
                    Err(why) => {
                        self.warn(&path, format!("the router {router} gets no Ingress: {why}; write one yourself"));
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

    fn ingress(&mut self, pod: &Pod, service: &Value, router: &str, labels: &Value) -> Result<u16, &'static str> {
        let of = |key: &str| &labels[format!("traefik.http.routers.{router}.{key}")];
        if !of("middlewares").is_null() {
            return Err("it has middlewares");
        }
        let routes = routes(of("rule").text()).ok_or("its rule is more than Host and Path or PathPrefix")?;
        let named = of("service").as_str().map(|name| format!("traefik.http.services.{}.", name.to_lowercase()));
        let is_port = |key: &str| {
            key.ends_with(".loadbalancer.server.port") && key.starts_with(named.as_deref().unwrap_or("traefik.http."))
        };
        let written = labels.entries().find(|(key, _)| is_port(key)).map(|(_, port)| port.text().to_owned());
        let usual = service["expose"]
            .texts()
            .next()
            .map(str::to_owned)
            .or_else(|| service["ports"].get(0).map(|port| port["target"].to_string()));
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
                "Host" if hosts.is_empty() => hosts.extend(arguments.map(|host| Some(host.to_lowercase()))),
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
