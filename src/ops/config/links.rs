//! Variables that a container platform sets for other services, and that look like keys.
//!
//! For a service named `raft-node-a`, Kubernetes sets `RAFT_NODE_A_PORT=tcp://10.96.0.7:3111`,
//! `RAFT_NODE_A_SERVICE_HOST` and more in every pod, and a Docker link does nearly the same in
//! the container that it belongs to. The first one is also the name of node A's `Port`.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::net::IpAddr;

use super::overrides::variable_part;

/// The protocols that a port of a service may have.
const PROTOCOLS: &[&str] = &["tcp", "udp", "sctp"];

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Service {
    /// What their names begin with, as in `RAFT_NODE_A`.
    pub(super) name: String,
    /// Their names, in order; at least one.
    pub(super) variables: Vec<String>,
}

pub(super) fn take_services(variables: &mut BTreeMap<String, OsString>) -> Vec<Service> {
    let mut names: Vec<String> = variables
        .iter()
        .filter_map(|(name, value)| Some(service_of(name, value.to_str()?)?.to_owned()))
        .collect();
    names.sort();
    names.dedup();
    let mut services = Vec::new();
    for name in names {
        let is_its = |variable: &str, value: &OsStr| {
            let part = variable.strip_prefix(name.as_str()).and_then(|rest| rest.strip_prefix('_'));
            part.is_some_and(|part| is_set_for(&name, part, value))
        };
        let found = variables.iter().filter(|(variable, value)| is_its(variable, value));
        let found: Vec<String> = found.map(|(variable, _)| variable.clone()).collect();
        variables.retain(|variable, _| !found.contains(variable));
        if !found.is_empty() {
            services.push(Service { name, variables: found });
        }
    }
    services
}

/// The service that a variable reveals by its name and value: a key never has such a value.
fn service_of<'a>(variable: &'a str, value: &str) -> Option<&'a str> {
    let is_numbered = |rest: &str| rest.starts_with(|c: char| c.is_ascii_digit());
    if is_url(value) {
        let by_number = variable.rsplit_once("_PORT_").filter(|(_, rest)| is_numbered(rest));
        return variable.strip_suffix("_PORT").or(by_number.map(|(name, _)| name));
    }
    variable.strip_suffix("_NAME").filter(|name| is_link(name, value))
}

/// Whether the variable `{service}_{part}` is one that is set for a service.
fn is_set_for(service: &str, part: &str, value: &OsStr) -> bool {
    let has_value = |is_meant: &dyn Fn(&str) -> bool| value.to_str().is_some_and(is_meant);
    match part {
        "PORT" => has_value(&is_url),
        "NAME" => has_value(&|value| is_link(service, value)),
        "SERVICE_HOST" | "SERVICE_PORT" => true,
        _ => {
            let numbered = part.strip_prefix("PORT_");
            numbered.is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
                || part.starts_with("SERVICE_PORT_")
                || part.starts_with("ENV_")
        }
    }
}

/// Whether it has the form `tcp://10.96.0.7:3111`.
fn is_url(value: &str) -> bool {
    let Some((protocol, address)) = value.split_once("://") else { return false };
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    PROTOCOLS.contains(&protocol) && host.parse::<IpAddr>().is_ok() && port.parse::<u16>().is_ok()
}

/// Whether it has the form `/container/alias` that a Docker link gives its name, where `alias` is
/// what the variable's name begins with.
fn is_link(service: &str, value: &str) -> bool {
    let parts: Vec<&str> = value.split('/').collect();
    matches!(parts[..], ["", container, alias]
        if !container.is_empty() && variable_part(alias) == service)
}
