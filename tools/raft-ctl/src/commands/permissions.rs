//! `user` and `role`: who may do what.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::thread;
use std::time::{Duration, Instant};

use raft_client::Failure;
use raft_ctl_args::{RoleCommand, RoleSetArgs, UserCommand};
use raft_ctl_core::codes::Code;
use raft_ctl_core::commands::nodes::{INTERVAL, MAX_ANSWER_TIME, Node, Nodes};
use raft_ctl_core::context::Context;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::explain;
use raft_ctl_core::output::{self, Blob, Output, Table, VERSION, WARN, styled};
use raft_state::kv::{
    MAX_NAME_BYTES, MAX_PREFIX_BYTES, MAX_PREFIXES, MAX_ROLES_OF_USER, PermissionChange,
    PermissionRefusal, Permissions, Privilege, Right, Role, TokenHash, User, is_name,
};
use raft_wire::{Intent, StatusReply};
use serde_json::{Value, json};

/// What helps if a change wasn't made, or perhaps wasn't.
const LIST_HINT: &str = "`raft-ctl user ls` and `raft-ctl role ls` show what there is";

const PERMISSIONS_OFF: &str = "permissions are off: whoever reaches the nodes may do everything";

/// How long `user token` waits at most until all nodes know the token.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// The health reason of a node that runs with `--ignore-permissions`.
const PERMISSIONS_IGNORED: &str = "permissions_ignored";

const TOKEN_BYTES: usize = 32;

pub(crate) fn user(
    command: &UserCommand,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match command {
        UserCommand::Ls => list_users(context, out),
        UserCommand::Add { user, roles } => add_user(checked_name(user)?, roles, context, out),
        UserCommand::Remove { user } => {
            let text = "removed; connections of this user may do nothing any more";
            change(&PermissionChange::RemoveUser { name: checked_name(user)? }, text, context, out)
        }
        UserCommand::Token { user, removed: None } => add_token(checked_name(user)?, context, out),
        UserCommand::Token { user, removed: Some(id) } => {
            let user = checked_name(user)?;
            let permissions = fetch_permissions(context)?;
            let tokens = permissions.user(user).into_iter().flat_map(|user| &user.tokens);
            let token = tokens.copied().find(|token| token.id() == *id).ok_or_else(|| {
                let text = format!("user {user} has no token {id}; nothing was changed");
                CliError::new(Code::BadPermissions, text).hint("`raft-ctl user ls` shows the ids")
            })?;
            change(&PermissionChange::RemoveToken { user, token }, "removed", context, out)
        }
        UserCommand::Enable { user } => {
            let text = "permissions are on: users may do only what their roles permit";
            let exit =
                change(&PermissionChange::Enable { by: checked_name(user)? }, text, context, out)?;
            for id in ignoring_nodes(context) {
                log::warn!("{}", ignore_warning(id));
            }
            Ok(exit)
        }
        UserCommand::Disable => change(&PermissionChange::Disable, PERMISSIONS_OFF, context, out),
        UserCommand::Whoami => whoami(context, out),
    }
}

pub(crate) fn role(
    command: &RoleCommand,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match command {
        RoleCommand::Ls => list_roles(context, out),
        RoleCommand::Set(args) => set_role(args, context, out),
        RoleCommand::Remove { role } => change(
            &PermissionChange::RemoveRole { name: checked_name(role)? },
            "removed",
            context,
            out,
        ),
    }
}

fn add_user(
    name: &str,
    roles: &[String],
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let roles = roles.iter().map(|role| checked_name(role)).collect::<Result<Vec<_>, _>>()?;
    if roles.len() > usize::from(MAX_ROLES_OF_USER) {
        let text = format!("a user has at most {MAX_ROLES_OF_USER} roles; nothing was sent");
        return Err(CliError::usage(text));
    }
    let text = match roles.is_empty() {
        true => "done; without a role, the user may do nothing once permissions are on".to_owned(),
        false => format!("done; the user has the roles {}", roles.join(", ")),
    };
    let roles = roles.into_iter().collect();
    change(&PermissionChange::SetUser { name, roles }, &text, context, out)
}

fn set_role(args: &RoleSetArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let name = checked_name(&args.role)?;
    let mut role = if args.admin { Role::admin() } else { Role::default() };
    for (privilege, is_granted) in
        [(Privilege::Monitor, args.monitor), (Privilege::Backup, args.backup)]
    {
        if is_granted {
            role.grant(privilege);
        }
    }
    let prefixes: BTreeSet<&OsString> = args.reads.iter().chain(&args.writes).collect();
    if prefixes.len() > usize::from(MAX_PREFIXES) {
        return Err(CliError::usage(format!(
            "a role has at most {MAX_PREFIXES} prefixes; nothing was sent: use several roles"
        )));
    }
    for (prefixes, right) in [(&args.reads, Right::Read), (&args.writes, Right::Write)] {
        for prefix in prefixes {
            role.permit(checked_prefix(prefix)?, right);
        }
    }
    let text = match describe_role(&role) {
        Some(description) => format!("done; the role permits: {description}"),
        None => "done; the role permits nothing".to_owned(),
    };
    change(&PermissionChange::SetRole { name, role }, &text, context, out)
}

fn add_token(user: &str, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let random: [u8; TOKEN_BYTES] = rand::random();
    let text: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
    // The cluster gets only the hash. The token itself is printed once, below.
    let token = TokenHash::of(text.as_bytes());
    let change = PermissionChange::AddToken { user, token };
    if context.global.dry_run {
        return run_dry(&change, context, out);
    }
    let index = carry_out(&change, context)?;
    wait_for_nodes(index, context);
    match out.is_json() {
        true => out.json(&json!({
            "v": VERSION, "outcome": "ok", "index": index, "user": user, "token": text,
            "id": token.id(),
        }))?,
        false => out.line(text)?,
    }
    Ok(Exit::Done)
}

/// Waits until the nodes that are up have applied this entry. With `Mode = require`, a node that doesn't
/// know a token yet refuses a client that has nothing else to show.
fn wait_for_nodes(index: u64, context: &Context) {
    let deadline = Instant::now() + MAX_WAIT;
    loop {
        let nodes = Nodes::ask_within(context, MAX_ANSWER_TIME);
        let lags = |node: &&Node| node.status().is_some_and(|status| status.applied.0 < index);
        let lagging: Vec<String> = nodes.nodes.iter().filter(lags).map(Node::name).collect();
        if lagging.is_empty() {
            return;
        }
        if Instant::now() >= deadline {
            let lagging = lagging.join(", ");
            log::warn!("{lagging} will accept the token only after catching up");
            return;
        }
        thread::sleep(INTERVAL);
    }
}

/// Carries out a change, and prints `text` for people.
fn change(
    change: &PermissionChange<'_>,
    text: &str,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    if context.global.dry_run {
        return run_dry(change, context, out);
    }
    let index = carry_out(change, context)?;
    match out.is_json() {
        true => out.json(&json!({ "v": VERSION, "outcome": "ok", "index": index }))?,
        false => out.words(text, 0)?,
    }
    Ok(Exit::Done)
}

/// Carries out a change. Returns the index of its entry.
fn carry_out(change: &PermissionChange<'_>, context: &Context) -> Result<u64, CliError> {
    let done = context.client().change_permissions(change);
    let done = done.map_err(|failure| {
        let error = explain::failed(&failure, context);
        match failure {
            Failure::Unknown(_) => error.hint(LIST_HINT),
            Failure::Refused(_) => error,
        }
    })?;
    done.answer.map_err(refused)?;
    Ok(done.id.index.0)
}

fn refused(refusal: PermissionRefusal) -> CliError {
    CliError::new(Code::BadPermissions, refusal.to_string()).hint(LIST_HINT)
}

/// The dry run of a change.
fn run_dry(
    change: &PermissionChange<'_>,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let mut command = Vec::new();
    change.encode(&mut command);
    dry_run::permit(Intent::Write(command.into()), context)?;
    // Only the named user may turn permissions on, so that the operator can't be locked out.
    if let PermissionChange::Enable { by } = change {
        let known = context.request(|client| client.known_users(&[]))?.answer;
        if known.client.as_deref() != Some(by) {
            let text = format!("you haven't shown that you are user {by}; nothing was changed");
            let hint = "see --token-file and --cert";
            return Err(CliError::new(Code::PermissionDenied, text).hint(hint));
        }
    }
    // This applies the change to a local copy, and fails as the cluster would.
    fetch_permissions(context)?.changed(change).map_err(refused)?;
    dry_run::print(change.name(), change.subject().unwrap_or_default(), out)
}

fn fetch_permissions(context: &Context) -> Result<Permissions, CliError> {
    Ok(context.request(|client| client.permissions())?.answer)
}

fn whoami(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let known = context.request(|client| client.known_users(&[]))?.answer;
    if out.is_json() {
        out.json(&json!({ "v": VERSION, "user": known.client, "enabled": known.is_enabled }))?;
    } else if let Some(user) = &known.client {
        out.line(user)?;
    } else {
        let text = match context.access.certificate_user() {
            Some(user) => format!(
                "you aren't a user: your certificate names {user}, and the cluster has no such \
                 user. An admin adds it with `raft-ctl user add {user} --role ROLE`"
            ),
            None => "you aren't a user: connect with a user's token or certificate \
                     (--token-file, --cert)"
                .to_owned(),
        };
        out.words(&text, 0)?;
    }
    Ok(Exit::Done)
}

fn list_users(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let permissions = fetch_permissions(context)?;
    let ignoring = ignoring_nodes(context);
    let ids = |user: &User| user.tokens.iter().map(TokenHash::id).collect::<Vec<_>>();
    if out.is_json() {
        let users = permissions.users();
        let users = users
            .map(|(name, user)| json!({ "user": name, "roles": user.roles, "tokens": ids(user) }));
        out.json(&json!({
            "v": VERSION, "enabled": permissions.is_enabled(), "users": users.collect::<Vec<_>>(),
            "ignored_by": ignoring,
        }))?;
        return Ok(Exit::Done);
    }
    let mut table = Table::new(&["USER", "ROLES", "TOKENS"]);
    for (name, user) in permissions.users() {
        let roles: Vec<&str> = user.roles.iter().map(String::as_str).collect();
        let or_dash = |cell: String| if cell.is_empty() { "-".to_owned() } else { cell };
        let roles = or_dash(roles.join(", "));
        let tokens = or_dash(ids(user).join(", "));
        table.row(vec![name.to_owned(), roles, tokens], None);
    }
    out.table(&table)?;
    let state = if !permissions.is_enabled() {
        PERMISSIONS_OFF
    } else if ignoring.is_empty() {
        "permissions are on"
    } else {
        "permissions are on, but not at every node:"
    };
    out.words(state, 0)?;
    for id in ignoring {
        out.words(&format!("{} {}", styled(WARN, "!"), ignore_warning(id)), 2)?;
    }
    Ok(Exit::Done)
}

/// The nodes that run with `--ignore-permissions`.
fn ignoring_nodes(context: &Context) -> Vec<u16> {
    let nodes = Nodes::ask(context);
    let ignores = |status: &&StatusReply| {
        status.reasons.iter().any(|reason| reason.code == PERMISSIONS_IGNORED)
    };
    nodes.up().filter(ignores).map(|status| status.node.id.number()).collect()
}

fn ignore_warning(id: u16) -> String {
    format!(
        "node {id} runs with --ignore-permissions, so its clients may do everything: restart it without"
    )
}

fn list_roles(context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let permissions = fetch_permissions(context)?;
    if out.is_json() {
        let roles = permissions.roles().map(|(name, role)| {
            let prefixes = |right| role.prefixes(right).map(|prefix| json!(Blob(prefix))).collect();
            let read: Vec<Value> = prefixes(Right::Read);
            let write: Vec<Value> = prefixes(Right::Write);
            json!({
                "role": name, "admin": role.is_admin(), "monitor": role.has(Privilege::Monitor),
                "backup": role.has(Privilege::Backup), "read": read, "write": write,
            })
        });
        out.json(&json!({ "v": VERSION, "roles": roles.collect::<Vec<_>>() }))?;
        return Ok(Exit::Done);
    }
    let mut table = Table::new(&["ROLE", "PERMITS"]);
    for (name, role) in permissions.roles() {
        table.row(vec![name.to_owned(), describe_role(role).unwrap_or("nothing".to_owned())], None);
    }
    out.table(&table)?;
    Ok(Exit::Done)
}

/// `admin, read "config/", write all keys`. `None` if the role permits nothing.
fn describe_role(role: &Role) -> Option<String> {
    let mut parts = Vec::new();
    if role.is_admin() {
        parts.push("admin".to_owned());
    }
    let granted = Privilege::ALL.iter().filter(|privilege| role.has(**privilege));
    parts.extend(granted.map(|privilege| privilege.name().to_owned()));
    for (verb, right) in [("read", Right::Read), ("write", Right::Write)] {
        parts.extend(role.prefixes(right).map(|prefix| match prefix {
            b"" => format!("{verb} all keys"),
            _ => format!("{verb} {}", output::quoted(prefix)),
        }));
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

fn checked_name(name: &str) -> Result<&str, CliError> {
    if is_name(name) {
        return Ok(name);
    }
    Err(CliError::usage(format!(
        "{name:?} can't be the name of a user or role: it has 1 to {MAX_NAME_BYTES} lower-case \
         letters, digits, \"-\" and \"_\", with no \"-\" at either end; nothing was sent"
    )))
}

fn checked_prefix(prefix: &OsString) -> Result<&[u8], CliError> {
    let bytes = prefix.as_bytes();
    if bytes.len() <= usize::from(MAX_PREFIX_BYTES) {
        return Ok(bytes);
    }
    Err(CliError::usage(format!(
        "the prefix has {} bytes, {MAX_PREFIX_BYTES} are allowed; nothing was sent",
        bytes.len()
    )))
}
