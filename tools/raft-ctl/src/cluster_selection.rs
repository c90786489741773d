//! Keeps the environment from directing a change to a cluster that the caller didn't mean.

use std::env;

use raft_ctl_args::{Cli, Command, GlobalArgs};
use raft_ctl_core::context::load_config;
use raft_ops::config::{Address, NODES_VARIABLE, find_file_for_endpoints};

use crate::ignored_options::changes_cluster;

/// The variables that select a cluster.
const VARIABLES: [&str; 3] = ["RAFT_CONFIG", "RAFT_ENDPOINTS", NODES_VARIABLE];

/// In a shell that was started with `--endpoints`, this variable repeats their value. Its commands
/// get them through `RAFT_ENDPOINTS`, but treat the default raft.ini as with the option.
const SHELL_ENDPOINTS_VARIABLE: &str = "SHELL_ENDPOINTS_OF_RAFT_CTL";

/// Fails if the command would change a cluster, and it is doubtful which. `is_given` returns whether
/// the option with this clap id is on the command line.
pub(crate) fn check(cli: &Cli, is_given: impl Fn(&str) -> bool) -> Result<(), String> {
    let global = &cli.global;
    // Only the file selects the certificates that these change.
    let connects = !matches!(cli.command, Command::Init(_) | Command::Host(_) | Command::Tls(_));
    if !changes_cluster(cli) || (connects && is_given("endpoints")) {
        return Ok(());
    }
    if is_given("config") {
        // `tls` also asks the nodes, and revokes through them.
        let uses_variable =
            !is_given("endpoints") && (connects || matches!(cli.command, Command::Tls(_)));
        return match uses_variable.then(|| first_unlisted_endpoint(global)).flatten() {
            None => Ok(()),
            Some(endpoint) => Err(format!(
                "RAFT_ENDPOINTS has {endpoint:?}, which may belong to another cluster than the \
                 nodes in --config; nothing was done\n\n  tip: unset RAFT_ENDPOINTS to use the \
                 nodes of the file, or pass its value as --endpoints"
            )),
        };
    }
    let (empty, set): (Vec<_>, Vec<_>) = VARIABLES
        .into_iter()
        .take(if connects { VARIABLES.len() } else { 1 })
        .filter_map(|name| Some((name, env::var_os(name)?)))
        .partition(|(_, value)| value.is_empty());
    match empty.first() {
        // As in `RAFT_CONFIG=$STAGING raft-ctl del ...`, if STAGING is unset.
        Some((name, _)) if set.is_empty() => Err(format!(
            "{name} is empty, so no cluster is named; nothing was done\n\n  tip: give it a value, \
             or unset it to use the default raft.ini"
        )),
        _ => Ok(()),
    }
}

/// Keeps `RAFT_ENDPOINTS` from cancelling the protections of the default raft.ini. Only
/// `--endpoints` on the command line does without that file.
pub(crate) fn keep_default_file(global: &mut GlobalArgs, are_endpoints_given: bool) {
    let are_from_shell =
        env::var(SHELL_ENDPOINTS_VARIABLE).is_ok_and(|value| value == global.endpoints.join(","));
    if global.config.is_none()
        && !global.endpoints.is_empty()
        && !are_endpoints_given
        && !are_from_shell
    {
        global.config = find_file_for_endpoints();
    }
}

/// The variable that makes `RAFT_ENDPOINTS` act like `--endpoints` in `global`, if one is needed.
pub(crate) fn no_file_variable(global: &GlobalArgs) -> Option<(&'static str, String)> {
    let skips_file = global.config.is_none() && !global.endpoints.is_empty();
    skips_file.then(|| (SHELL_ENDPOINTS_VARIABLE, global.endpoints.join(",")))
}

/// Returns an endpoint that isn't known to be a node of the file `--config`.
fn first_unlisted_endpoint(global: &GlobalArgs) -> Option<&String> {
    let first = global.endpoints.first()?;
    // A pipe can be read only once, and the command needs it.
    let file = global.config.as_ref()?;
    if file.metadata().is_ok_and(|metadata| !metadata.is_file()) && file.as_os_str() != "/dev/null"
    {
        return Some(first);
    }
    // The command itself reports an unusable file.
    let nodes = load_config(global).ok()?.config.nodes;
    let is_listed = |address: Address| nodes.iter().any(|node| node.address() == address);
    global.endpoints.iter().find(|endpoint| !endpoint.parse().is_ok_and(is_listed))
}
