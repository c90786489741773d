//! Checks before an import whether a running Redis is a fit source, and what its clients would miss.

use std::io;

use super::link::{Info, Link, Server};
use super::resp::is_refusal;
use crate::codes::Code;
use crate::error::CliError;
use crate::output;

/// The prefixes of the commands that Redis has, and the cluster doesn't.
const MISSING_COMMANDS: [&str; 8] =
    ["pfdebug", "geo", "fcall", "restore", "swapdb", "hexpire", "hpexpire", "hsetex"];

/// The most columns that the server's own words take in a warning.
const POLICY_COLUMNS: usize = 40;
const COMMAND_LIST_COLUMNS: usize = 200;

/// Fails unless the server has all keys, and their latest values.
pub(super) fn check_role(info: &Info, server: &Server) -> Result<(), CliError> {
    let not_importable = |what: &str, hint: &str| {
        CliError::new(Code::NotImportable, format!("{} is {what}", server.remote)).hint(hint)
    };
    // Valkey has renamed the field.
    let mode = info.get("redis_mode").or(info.get("server_mode"));
    match mode {
        Some("cluster") => Err(not_importable(
            "a node of a Redis Cluster, and has only some of the keys",
            "stop the writes, save each primary with `redis-cli --rdb FILE`, and import the files",
        )),
        Some("sentinel") => Err(not_importable("a Sentinel", "name the primary itself")),
        _ => info.check_link_to_primary().map_err(|error| {
            let hint = "it may lack writes: name the primary, or promote this replica";
            server.explain(&error).hint(hint)
        }),
    }
}

/// The ways in which the cluster would behave differently for this server's clients.
pub(super) fn warnings(info: &Info, link: &mut Link) -> io::Result<Vec<String>> {
    let mut warnings = Vec::new();
    warnings.extend(missing_commands(link)?);
    warnings.extend(eviction(info));
    Ok(warnings)
}

/// A warning if Redis is a cache, whose clients may never delete what they write.
fn eviction(info: &Info) -> Option<String> {
    let policy = info.get("maxmemory_policy")?;
    let has_no_limit = info.get("maxmemory") == Some("0");
    if policy == "noeviction" || has_no_limit {
        return None;
    }
    let policy = output::quoted_within(policy.as_bytes(), POLICY_COLUMNS);
    Some(format!(
        "Redis evicts keys when its memory is full (maxmemory-policy {policy}); the cluster evicts \
         none, and refuses writes at MaxMemory"
    ))
}

/// A warning if clients have used commands that the cluster lacks.
fn missing_commands(link: &mut Link) -> io::Result<Option<String>> {
    let statistics = match link.info("commandstats") {
        Ok(statistics) => statistics,
        Err(error) if is_refusal(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    // There is a field for each command that was ever called, such as "cmdstat_get".
    let used = statistics.names().filter_map(|field| field.strip_prefix("cmdstat_"));
    let missing: Vec<_> =
        used.filter(|command| is_missing(command)).map(str::to_ascii_uppercase).collect();
    if missing.is_empty() {
        return Ok(None);
    }
    let names = output::quoted_within(missing.join(" ").as_bytes(), COMMAND_LIST_COLUMNS);
    Ok(Some(format!("clients have used what the cluster lacks: {names}")))
}

fn is_missing(command: &str) -> bool {
    let is_of_module = command.contains('.'); // as in JSON.GET
    is_of_module || MISSING_COMMANDS.iter().any(|prefix| command.starts_with(prefix))
}
