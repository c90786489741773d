//! Pre-import checks: whether a running Redis server is a suitable source, and whether its clients
//! rely on features that the cluster lacks.

use std::io;

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output;

use super::connection::{RedisConnection, RedisServer, ServerInfo};
use super::resp::is_error_reply;

/// Name prefixes of the Redis commands that the cluster doesn't support.
const UNSUPPORTED_COMMAND_PREFIXES: [&str; 8] =
    ["pfdebug", "geo", "fcall", "restore", "swapdb", "hexpire", "hpexpire", "hsetex"];

/// The maximum width, in columns, of server-supplied text in a warning.
const MAX_POLICY_WIDTH: usize = 40;
const MAX_COMMAND_LIST_WIDTH: usize = 200;

/// Fails unless the server has all keys, and their latest values.
pub(super) fn check_role(info: &ServerInfo, server: &RedisServer) -> Result<(), CliError> {
    let not_importable = |role: &str, hint: &str| {
        CliError::new(ErrorCode::NotImportable, format!("{} is {role}", server.remote)).hint(hint)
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
            server.to_cli_error(&error).hint(hint)
        }),
    }
}

/// Returns a warning for each way in which the cluster would behave differently for this server's
/// clients.
pub(super) fn collect_warnings(
    info: &ServerInfo,
    connection: &mut RedisConnection,
) -> io::Result<Vec<String>> {
    let mut warnings = Vec::new();
    warnings.extend(unsupported_commands_warning(connection)?);
    warnings.extend(eviction_warning(info));
    Ok(warnings)
}

/// A warning if Redis is a cache, whose clients may never delete what they write.
fn eviction_warning(info: &ServerInfo) -> Option<String> {
    let policy = info.get("maxmemory_policy")?;
    let has_no_limit = info.get("maxmemory") == Some("0");
    if policy == "noeviction" || has_no_limit {
        return None;
    }
    let policy = output::quote_truncated(policy.as_bytes(), MAX_POLICY_WIDTH);
    Some(format!(
        "Redis evicts keys when its memory is full (maxmemory-policy {policy}); the cluster \
         evicts none, and rejects writes at MaxMemory"
    ))
}

/// A warning if clients have used commands that the cluster lacks.
fn unsupported_commands_warning(connection: &mut RedisConnection) -> io::Result<Option<String>> {
    let stats = match connection.info("commandstats") {
        Ok(stats) => stats,
        Err(error) if is_error_reply(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    // There is a field for each command that was ever called, such as "cmdstat_get".
    let used_commands = stats.field_names().filter_map(|field| field.strip_prefix("cmdstat_"));
    let unsupported: Vec<_> = used_commands
        .filter(|command| is_unsupported(command))
        .map(str::to_ascii_uppercase)
        .collect();
    if unsupported.is_empty() {
        return Ok(None);
    }
    let names = output::quote_truncated(unsupported.join(" ").as_bytes(), MAX_COMMAND_LIST_WIDTH);
    Ok(Some(format!("clients have used commands that the cluster lacks: {names}")))
}

fn is_unsupported(command: &str) -> bool {
    let is_module_command = command.contains('.'); // as in JSON.GET
    is_module_command
        || UNSUPPORTED_COMMAND_PREFIXES.iter().any(|prefix| command.starts_with(prefix))
}
