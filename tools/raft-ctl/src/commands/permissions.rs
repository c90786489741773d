//! `user` and `role`: manage users, their tokens, and role-based permissions.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::thread;
use std::time::{Duration, Instant};

use raft_client::ClientError;
use raft_ctl_args::{RoleCommand, RoleSetArgs, UserCommand};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::cluster_status::{
    ClusterStatus, LEADER_POLL_INTERVAL, QueriedNode, STATUS_POLL_TIMEOUT,
};
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, Blob, JSON_VERSION, Output, Table, WARNING_STYLE, styled};
use raft_model::events::HealthCode;
use raft_state::kv::{
    AccessRight, MAX_NAME_BYTES, MAX_PREFIX_BYTES, MAX_PREFIXES, MAX_ROLES_PER_USER,
    PermissionChange, PermissionRejection, Permissions, Privilege, Role, TokenHash, User,
    is_valid_name,
};
use raft_wire::{IntendedAction, StatusReply};
use serde_json::{Value, json};

/// The hint for a change that failed, or whose outcome is unknown.
const LIST_HINT: &str =
    "`raft-ctl user ls` and `raft-ctl role ls` show the current users and roles";

const PERMISSIONS_OFF_MESSAGE: &str =
    "permissions are off: any client that the nodes admit may do everything";

/// How long `user token` waits for all nodes to apply a new token.
const TOKEN_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);

const TOKEN_BYTES: usize = 32;

pub(crate) fn run_user(
    command: &UserCommand,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match command {
        UserCommand::Ls => list_users(context, out),
        UserCommand::Add { user, roles, replace } => {
            add_user(validate_name(user)?, roles, *replace, context, out)
        }
        UserCommand::Remove { user } => {
            let message = "removed; this user's connections have lost all permissions";
            apply_and_print(
                &PermissionChange::RemoveUser { name: validate_name(user)? },
                message,
                context,
                out,
            )
        }
        UserCommand::Token { user, token_to_remove: None } => {
            add_token(validate_name(user)?, context, out)
        }
        UserCommand::Token { user, token_to_remove: Some(id) } => {
            let user = validate_name(user)?;
            let permissions = fetch_permissions(context)?;
            let tokens = permissions.user(user).into_iter().flat_map(|user| &user.tokens);
            let token = tokens.copied().find(|token| token.id() == *id).ok_or_else(|| {
                let message = format!("user {user} has no token {id}; nothing was changed");
                CliError::new(ErrorCode::BadPermissions, message)
                    .hint("`raft-ctl user ls` shows the ids")
            })?;
            apply_and_print(&PermissionChange::RemoveToken { user, token }, "removed", context, out)
        }
        UserCommand::Enable { user } => {
            let message = "permissions are on: users may do only what their roles permit";
            let exit = apply_and_print(
                &PermissionChange::Enable { by: validate_name(user)? },
                message,
                context,
                out,
            )?;
            for id in nodes_ignoring_permissions(context) {
                log::warn!("{}", permissions_ignored_warning(id));
            }
            Ok(exit)
        }
        UserCommand::Disable => {
            apply_and_print(&PermissionChange::Disable, PERMISSIONS_OFF_MESSAGE, context, out)
        }
        UserCommand::Whoami => whoami(context, out),
    }
}

pub(crate) fn run_role(
    command: &RoleCommand,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match command {
        RoleCommand::Ls => list_roles(context, out),
        RoleCommand::Set(args) => set_role(args, context, out),
        RoleCommand::Remove { role } => apply_and_print(
            &PermissionChange::RemoveRole { name: validate_name(role)? },
            "removed",
            context,
            out,
        ),
    }
}

fn add_user(
    name: &str,
    roles: &[String],
    replace: bool,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let roles = roles.iter().map(|role| validate_name(role)).collect::<Result<Vec<_>, _>>()?;
    if roles.len() > usize::from(MAX_ROLES_PER_USER) {
        let message = format!("a user has at most {MAX_ROLES_PER_USER} roles; nothing was sent");
        return Err(CliError::usage(message));
    }
    let message = if roles.is_empty() {
        "done; without a role, the user may do nothing once permissions are on".to_owned()
    } else {
        format!("done; the user has the roles {}", roles.join(", "))
    };
    let previous = fetch_previous_permissions(context)?;
    let old_roles = previous.iter().filter_map(|it| it.user(name)).flat_map(|user| &user.roles);
    let lost: Vec<&str> =
        old_roles.map(String::as_str).filter(|old| !roles.contains(old)).collect();
    let change = PermissionChange::SetUser { name, roles: roles.into_iter().collect() };
    if !replace
        && !lost.is_empty()
        && let Some(previous) = &previous
    {
        // A misspelled role is the better explanation.
        previous.with_change(&change).map_err(rejection_error)?;
        return Err(loss_error(&format!("user {name}"), &lost.join(", ")));
    }
    apply_and_print(&change, &message, context, out)
}

fn set_role(args: &RoleSetArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let name = validate_name(&args.role)?;
    let mut role = if args.admin { Role::admin() } else { Role::default() };
    for (privilege, is_granted) in
        [(Privilege::Monitor, args.monitor), (Privilege::Backup, args.backup)]
    {
        if is_granted {
            role.grant(privilege);
        }
    }
    let reads = prefixes_to_grant(&args.reads, args.read_all, "--read")?;
    let writes = prefixes_to_grant(&args.writes, args.write_all, "--write")?;
    let prefixes: BTreeSet<_> = reads.iter().chain(&writes).collect();
    if prefixes.len() > usize::from(MAX_PREFIXES) {
        return Err(CliError::usage(format!(
            "a role has at most {MAX_PREFIXES} prefixes; nothing was sent: use several roles"
        )));
    }
    for (prefixes, right) in [(reads, AccessRight::Read), (writes, AccessRight::Write)] {
        for prefix in prefixes {
            role.permit(prefix, right);
            input::warn_if_pattern(prefix);
        }
    }
    let message = match describe_role(&role) {
        Some(description) => format!("done; the role permits: {description}"),
        None => "done; the role permits nothing".to_owned(),
    };
    let previous = fetch_previous_permissions(context)?;
    let old_role = previous.iter().flat_map(Permissions::roles).find(|(old, _)| *old == name);
    let lost = old_role.and_then(|(_, old)| describe_role(&lost_permissions(old, &role)));
    if let Some(lost) = lost.filter(|_| !args.replace) {
        return Err(loss_error(&format!("role {name}"), &lost));
    }
    apply_and_print(&PermissionChange::SetRole { name, role }, &message, context, out)
}

/// The valid prefixes of `option`. The empty one, which covers all keys, must be asked for by name.
fn prefixes_to_grant<'a>(
    given: &'a [OsString],
    grants_all: bool,
    option: &str,
) -> Result<Vec<&'a [u8]>, CliError> {
    if given.iter().any(|prefix| prefix.is_empty()) {
        let message = format!("an empty {option} would grant all keys; nothing was sent");
        return Err(CliError::usage(message)
            .hint(format!("is a variable unset? To grant all keys, write {option}-all")));
    }
    given.iter().map(validate_prefix).chain(grants_all.then_some(Ok(&[][..]))).collect()
}

/// Returns the permissions of `old` that `new` doesn't cover completely.
fn lost_permissions(old: &Role, new: &Role) -> Role {
    if new.is_admin() {
        return Role::default();
    }
    let mut lost = if old.is_admin() { Role::admin() } else { Role::default() };
    for &privilege in Privilege::ALL.iter() {
        if old.has_privilege(privilege) && !new.has_privilege(privilege) {
            lost.grant(privilege);
        }
    }
    for right in [AccessRight::Read, AccessRight::Write] {
        for prefix in old.prefixes(right).filter(|prefix| !new.permits_key(right, prefix)) {
            lost.permit(prefix, right);
        }
    }
    lost
}

fn loss_error(subject: &str, lost: &str) -> CliError {
    CliError::new(ErrorCode::BadPermissions, format!("{subject} would lose: {lost}")).hint(
        "list everything that should stay, or add --replace to take this away; nothing was changed",
    )
}

/// Reads the permissions that a change is about to replace. Returns `None` if the user may not read
/// them, since the change itself then gets the more relevant error.
fn fetch_previous_permissions(context: &Context) -> Result<Option<Permissions>, CliError> {
    // A stale read could miss a right that the change would remove.
    let mut context = context.clone();
    context.global.consistency = None;
    match fetch_permissions(&context) {
        Err(error) if error.code() == ErrorCode::PermissionDenied => Ok(None),
        result => result.map(Some),
    }
}

fn add_token(user: &str, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let random_bytes: [u8; TOKEN_BYTES] = rand::random();
    let secret = data_encoding::HEXLOWER.encode(&random_bytes);
    // The cluster gets only the hash. The token itself is printed once, below.
    let token_hash = TokenHash::from_token(secret.as_bytes());
    let change = PermissionChange::AddToken { user, token: token_hash };
    if context.global.dry_run {
        return dry_run_change(&change, context, out);
    }
    output::make_stdout_private();
    let index = apply_change(&change, context)?;
    wait_until_applied(index, context);
    if out.is_json() {
        out.print_json(&json!({
            "v": JSON_VERSION, "outcome": "ok", "index": index, "user": user, "token": secret,
            "id": token_hash.id(),
        }))?
    } else {
        out.print_line(secret)?
    }
    Ok(Exit::Success)
}

/// Waits until all reachable nodes have applied the entry at `index`. With `Mode = require`, a node
/// that doesn't know a token yet rejects a client that has no other credentials.
pub(super) fn wait_until_applied(index: u64, context: &Context) {
    let deadline = Instant::now() + TOKEN_PROPAGATION_TIMEOUT;
    loop {
        let cluster = ClusterStatus::query_with_timeout(context, STATUS_POLL_TIMEOUT);
        let is_lagging =
            |node: &&QueriedNode| node.status().is_some_and(|status| status.applied.0 < index);
        let lagging_nodes: Vec<String> =
            cluster.nodes.iter().filter(is_lagging).map(QueriedNode::name).collect();
        if lagging_nodes.is_empty() {
            return;
        }
        if Instant::now() >= deadline {
            let lagging_nodes = lagging_nodes.join(", ");
            log::warn!("{lagging_nodes} will know of this change only after catching up");
            return;
        }
        thread::sleep(LEADER_POLL_INTERVAL);
    }
}

/// Applies a change, and prints `message` unless the output is JSON.
fn apply_and_print(
    change: &PermissionChange<'_>,
    message: &str,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    if context.global.dry_run {
        return dry_run_change(change, context, out);
    }
    let index = apply_change(change, context)?;
    if out.is_json() {
        out.print_json(&json!({ "v": JSON_VERSION, "outcome": "ok", "index": index }))?
    } else {
        out.print_wrapped(message, 0)?
    }
    Ok(Exit::Success)
}

/// Applies a change, and returns its log index.
fn apply_change(change: &PermissionChange<'_>, context: &Context) -> Result<u64, CliError> {
    let response = context.client().change_permissions(change);
    let response = response.map_err(|client_error| {
        let error = diagnose::to_cli_error(&client_error, context);
        match client_error {
            ClientError::Unknown(_) => error.hint(LIST_HINT),
            ClientError::Refused(_) => error,
        }
    })?;
    response.answer.map_err(rejection_error)?;
    Ok(response.id.index.0)
}

fn rejection_error(rejection: PermissionRejection) -> CliError {
    CliError::new(ErrorCode::BadPermissions, rejection.to_string()).hint(LIST_HINT)
}

/// Checks whether a change would succeed, without applying it.
fn dry_run_change(
    change: &PermissionChange<'_>,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let mut command = Vec::new();
    change.encode(&mut command);
    dry_run::check_permission(IntendedAction::Write(command.into()), context)?;
    // Only the named user may turn permissions on, so that the operator can't be locked out.
    if let PermissionChange::Enable { by } = change {
        let identity = context.request(|client| client.known_users(&[]))?.answer;
        if identity.client.as_deref() != Some(by) {
            let message = format!("you aren't authenticated as user {by}; nothing was changed");
            let hint = "see --token-file and --cert";
            return Err(CliError::new(ErrorCode::PermissionDenied, message).hint(hint));
        }
    }
    // This applies the change to a local copy, and fails as the cluster would.
    fetch_permissions(context)?.with_change(change).map_err(rejection_error)?;
    dry_run::print_would_send(change.name(), change.subject().unwrap_or_default(), out)
}

fn fetch_permissions(context: &Context) -> Result<Permissions, CliError> {
    Ok(context.request(|client| client.permissions())?.answer)
}

fn whoami(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let identity = context.request(|client| client.known_users(&[]))?.answer;
    if out.is_json() {
        out.print_json(
            &json!({ "v": JSON_VERSION, "user": identity.client, "enabled": identity.is_enabled }),
        )?;
    } else if let Some(user) = &identity.client {
        out.print_line(user)?;
    } else {
        let message = match context.auth.certificate_user() {
            Some(user) => format!(
                "you aren't a user: your certificate names {user}, and the cluster has no such \
                 user. An admin must add that user; see `raft-ctl user add --help`"
            ),
            None => "you aren't a user: connect with a user's token or certificate \
                     (--token-file, --cert)"
                .to_owned(),
        };
        out.print_wrapped(&message, 0)?;
    }
    Ok(Exit::Success)
}

fn list_users(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let permissions = fetch_permissions(context)?;
    let ignoring_nodes = nodes_ignoring_permissions(context);
    let token_ids = |user: &User| user.tokens.iter().map(TokenHash::id).collect::<Vec<_>>();
    if out.is_json() {
        let users = permissions.users();
        let users = users.map(
            |(name, user)| json!({ "user": name, "roles": user.roles, "tokens": token_ids(user) }),
        );
        out.print_json(&json!({
            "v": JSON_VERSION, "enabled": permissions.is_enabled(), "users": users.collect::<Vec<_>>(),
            "ignored_by": ignoring_nodes,
        }))?;
        return Ok(Exit::Success);
    }
    let mut table = Table::new(&["USER", "ROLES", "TOKENS"]);
    for (name, user) in permissions.users() {
        let roles: Vec<&str> = user.roles.iter().map(String::as_str).collect();
        let or_dash = |cell: String| if cell.is_empty() { "-".to_owned() } else { cell };
        let roles = or_dash(roles.join(", "));
        let tokens = or_dash(token_ids(user).join(", "));
        table.add_row(vec![name.to_owned(), roles, tokens], None);
    }
    out.print_table(&table)?;
    let state = if !permissions.is_enabled() {
        PERMISSIONS_OFF_MESSAGE
    } else if ignoring_nodes.is_empty() {
        "permissions are on"
    } else {
        "permissions are on, but not at every node:"
    };
    out.print_wrapped(state, 0)?;
    for id in ignoring_nodes {
        out.print_wrapped(
            &format!("{} {}", styled(WARNING_STYLE, "!"), permissions_ignored_warning(id)),
            2,
        )?;
    }
    Ok(Exit::Success)
}

/// The nodes that run with `--ignore-permissions`.
fn nodes_ignoring_permissions(context: &Context) -> Vec<u16> {
    let cluster = ClusterStatus::query(context);
    let ignores_permissions = |status: &&StatusReply| {
        status.reasons.iter().any(|reason| reason.has_code(HealthCode::PermissionsIgnored))
    };
    cluster
        .live_statuses()
        .filter(ignores_permissions)
        .map(|status| status.node.id.number())
        .collect()
}

fn permissions_ignored_warning(id: u16) -> String {
    format!(
        "node {id} runs with --ignore-permissions, so its clients may do everything: restart it without"
    )
}

fn list_roles(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let permissions = fetch_permissions(context)?;
    if out.is_json() {
        let roles = permissions.roles().map(|(name, role)| {
            let prefixes = |right| role.prefixes(right).map(|prefix| json!(Blob(prefix))).collect();
            let read_prefixes: Vec<Value> = prefixes(AccessRight::Read);
            let write_prefixes: Vec<Value> = prefixes(AccessRight::Write);
            json!({
                "role": name, "admin": role.is_admin(), "monitor": role.has_privilege(Privilege::Monitor),
                "backup": role.has_privilege(Privilege::Backup), "read": read_prefixes, "write": write_prefixes,
            })
        });
        out.print_json(&json!({ "v": JSON_VERSION, "roles": roles.collect::<Vec<_>>() }))?;
        return Ok(Exit::Success);
    }
    let mut table = Table::new(&["ROLE", "PERMITS"]);
    for (name, role) in permissions.roles() {
        table.add_row(
            vec![name.to_owned(), describe_role(role).unwrap_or("nothing".to_owned())],
            None,
        );
    }
    out.print_table(&table)?;
    Ok(Exit::Success)
}

/// Describes a role, as in `admin, read "config/", write all keys`. Returns `None` if the role
/// permits nothing.
fn describe_role(role: &Role) -> Option<String> {
    let mut parts = Vec::new();
    if role.is_admin() {
        parts.push("admin".to_owned());
    }
    let granted = Privilege::ALL.iter().filter(|privilege| role.has_privilege(**privilege));
    parts.extend(granted.map(|privilege| privilege.name().to_owned()));
    for (verb, right) in [("read", AccessRight::Read), ("write", AccessRight::Write)] {
        parts.extend(role.prefixes(right).map(|prefix| match prefix {
            b"" => format!("{verb} all keys"),
            _ => format!("{verb} {}", output::quote(prefix)),
        }));
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

fn validate_name(name: &str) -> Result<&str, CliError> {
    if is_valid_name(name) {
        return Ok(name);
    }
    Err(CliError::usage(format!(
        "{name:?} can't be the name of a user or role: it has 1 to {MAX_NAME_BYTES} lower-case \
         letters, digits, \"-\" and \"_\", with no \"-\" at either end; nothing was sent"
    )))
}

fn validate_prefix(prefix: &OsString) -> Result<&[u8], CliError> {
    let bytes = prefix.as_bytes();
    if bytes.len() <= usize::from(MAX_PREFIX_BYTES) {
        return Ok(bytes);
    }
    Err(CliError::usage(format!(
        "the prefix has {} bytes, {MAX_PREFIX_BYTES} are allowed; nothing was sent",
        bytes.len()
    )))
}
