//! Detects service link variables, which container platforms set and which can look like
//! configuration overrides.
//!
//! For a service named `raft-node-a`, Kubernetes sets `RAFT_NODE_A_PORT=tcp://10.96.0.7:3111`,
//! `RAFT_NODE_A_SERVICE_HOST` and more in every pod. A Docker link does nearly the same in its
//! container. `RAFT_NODE_A_PORT` is also the variable that overrides node A's `Port`.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::net::IpAddr;

use super::overrides::to_env_case;

/// The protocols that a service port may use.
const PROTOCOLS: &[&str] = &["tcp", "udp", "sctp"];

/// The variables that the platform has set for one service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ServiceLink {
    /// The common prefix of the variable names, such as `RAFT_NODE_A`.
    pub(super) name: String,
    /// The variable names, sorted. Never empty.
    pub(super) variables: Vec<String>,
}

/// Removes all service link variables from `variables`, and returns them grouped by service.
pub(super) fn take_service_links(variables: &mut BTreeMap<String, OsString>) -> Vec<ServiceLink> {
    let mut service_names: Vec<String> = variables
        .iter()
        .filter_map(|(name, value)| Some(detect_service(name, value.to_str()?)?.to_owned()))
        .collect();
    service_names.sort();
    service_names.dedup();
    let mut links = Vec::new();
    for name in service_names {
        let belongs_to_service = |variable: &str, value: &OsStr| {
            let suffix =
                variable.strip_prefix(name.as_str()).and_then(|rest| rest.strip_prefix('_'));
            suffix.is_some_and(|suffix| is_service_variable(&name, suffix, value))
        };
        let matching =
            variables.iter().filter(|(variable, value)| belongs_to_service(variable, value));
        let matching: Vec<String> = matching.map(|(variable, _)| variable.clone()).collect();
        variables.retain(|variable, _| !matching.contains(variable));
        if !matching.is_empty() {
            links.push(ServiceLink { name, variables: matching });
        }
    }
    links
}

/// Returns the service name if the variable's name and value identify it as a service link. No
/// configuration key has such a value.
fn detect_service<'a>(variable: &'a str, value: &str) -> Option<&'a str> {
    let starts_with_digit = |rest: &str| rest.starts_with(|c: char| c.is_ascii_digit());
    if is_service_url(value) {
        // The variable is `{service}_PORT`, or has the form `{service}_PORT_3111_TCP`.
        let port_split = variable.rsplit_once("_PORT_").filter(|(_, rest)| starts_with_digit(rest));
        return variable.strip_suffix("_PORT").or(port_split.map(|(name, _)| name));
    }
    variable.strip_suffix("_NAME").filter(|name| is_docker_link(name, value))
}

/// Whether the platform sets the variable `{service}_{suffix}` for a service.
fn is_service_variable(service: &str, suffix: &str, value: &OsStr) -> bool {
    let value_matches = |predicate: &dyn Fn(&str) -> bool| value.to_str().is_some_and(predicate);
    match suffix {
        "PORT" => value_matches(&is_service_url),
        "NAME" => value_matches(&|value| is_docker_link(service, value)),
        "SERVICE_HOST" | "SERVICE_PORT" => true,
        _ => {
            let port_suffix = suffix.strip_prefix("PORT_");
            port_suffix.is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
                || suffix.starts_with("SERVICE_PORT_")
                || suffix.starts_with("ENV_")
        }
    }
}

/// Whether `value` has the form `tcp://10.96.0.7:3111`.
fn is_service_url(value: &str) -> bool {
    let Some((protocol, address)) = value.split_once("://") else { return false };
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    PROTOCOLS.contains(&protocol) && host.parse::<IpAddr>().is_ok() && port.parse::<u16>().is_ok()
}

/// Whether `value` is a Docker link name, `/container/alias`, whose `alias` matches `service`.
fn is_docker_link(service: &str, value: &str) -> bool {
    let parts: Vec<&str> = value.split('/').collect();
    matches!(parts[..], ["", container, alias]
        if !container.is_empty() && to_env_case(alias) == service)
}
