//! Permission checks for the commands that the gate handles locally, and audit events for denied
//! requests.
//!
//! `SCRIPT FLUSH`, `SLOWLOG GET|RESET` and `CONFIG SET|RESETSTAT` require an admin.
//! `CLIENT KILL|LIST|UNBLOCK` applies to all connections for an admin, and otherwise only to the
//! user's own. Only the nodes know a user's roles, which may change at any time. So before each of
//! these commands, the gate queries the nodes with the internal command `RAFT.ADMIN`.
//!
//! A client's *slot* is its index in `Gate::clients`.

use bytes::Bytes;
use raft_commands::redis::{Args, DENIAL_REASON, ErrorCode, NOT_PERMITTED, Reply};
use raft_model::AuditKind;

use super::batch::BatchKind;
use super::calls::{CallJob, Continuation};
use super::clients::{Client, ClientId};
use super::config::mentions_notifications;
use super::requests::Disposition;
use super::users::UserId;
use super::{ClockReading, FOREIGN_SESSION, Gate};
use crate::audit;
use crate::redis::command::find;

/// The reply to `SCRIPT FLUSH` from a user who isn't an admin, worded as in Redis.
const SCRIPT_FLUSH_DENIED: &str =
    "NOPERM this user has no permissions to run the 'script|flush' command";

/// The corresponding reply for the other admin-only commands.
const ADMIN_REQUIRED: &str =
    "NOPERM this user has no permissions to run this command: it needs `admin`";

/// The reason in the audit event for a client that should have logged in.
const NOT_LOGGED_IN_REASON: &str = "a Redis client hasn't logged in";

/// The reply to `RAFT.ADMIN` if the user is an admin.
const USER_IS_ADMIN: Reply = Reply::Integer(1);

/// Whether the result of a command depends on the user being an admin. The caller has checked the
/// arity, so a subcommand is present.
pub(super) fn needs_admin_check(name: &str, args: &[Bytes]) -> bool {
    let subcommands: &[&str] = match name {
        "client" => &["kill", "list", "unblock"],
        "script" => &["flush"],
        "slowlog" => &["get", "reset"],
        // The nodes check the user's permissions themselves when they set `notify-keyspace-events`.
        "config" if !mentions_notifications(args) => &["set", "resetstat"],
        _ => return false,
    };
    subcommands.iter().any(|subcommand| args[1].eq_ignore_ascii_case(subcommand.as_bytes()))
}

impl Gate {
    /// Sends the query that checks whether the client's user is an admin. The command in `args`
    /// waits for the reply.
    pub(super) fn start_admin_check(
        &mut self,
        slot: usize,
        args: &[Bytes],
        now: ClockReading,
    ) -> Disposition {
        let client = &self.clients[slot];
        // The client's earlier commands must complete first.
        if !client.is_idle() {
            return Disposition::Deferred;
        }
        let job = CallJob::new(
            client.database,
            vec!["raft.admin".into()],
            Continuation::AdminCheck(args.into()),
        );
        self.submit(slot, BatchKind::Info, job, now)
    }

    /// Resumes the command in `args` after the reply to `RAFT.ADMIN`: runs it, or queues it if the
    /// client is inside `MULTI`. Returns the reply for the client.
    ///
    /// If `admin_reply` is an error, the user is treated as a non-admin. So while the cluster is
    /// down, a client can still list and kill the connections of its own user.
    pub(super) fn resume_after_admin_check(
        &mut self,
        slot: usize,
        args: &[Bytes],
        admin_reply: Reply,
        now: ClockReading,
    ) -> Reply {
        let spec = find(&args[0]).expect("the command was already looked up");
        let client = &mut self.clients[slot];
        client.is_admin = admin_reply == USER_IS_ADMIN;
        // `CLIENT` is never denied: `can_manage` limits the connections that it affects.
        let is_denied = spec.name != "client" && !client.is_admin;
        let outcome = if is_denied {
            let denial = if spec.name == "script" { SCRIPT_FLUSH_DENIED } else { ADMIN_REQUIRED };
            // If the check itself has failed, its error tells the client more than a denial would.
            let has_check_failed = matches!(admin_reply, Reply::Error(_));
            let error = if has_check_failed { admin_reply } else { Reply::Error(denial.into()) };
            Ok(Disposition::Reply(error))
        } else if client.transaction.is_some() {
            self.queue_command(slot, spec, args)
        } else {
            let args = &mut Args::new(&args[1..], client.database);
            self.execute_immediately(slot, spec.name, args, now).map(Disposition::Reply)
        };
        let reply = match outcome {
            Ok(Disposition::Reply(reply)) => reply,
            Ok(Disposition::Started | Disposition::Deferred) => {
                unreachable!("admin-checked commands complete immediately")
            }
            Err(arg_error) => arg_error.into(),
        };
        if matches!(reply, Reply::Error(_)) {
            self.poison_transaction(slot);
        }
        reply
    }

    /// Whether the client in `slot` may list, kill or unblock the `other` connection.
    pub(super) fn can_manage(&self, slot: usize, other: &Client) -> bool {
        let caller = &self.clients[slot];
        !other.is_on_sentinel_port && (caller.is_admin || self.have_same_user(caller, other))
    }

    pub(super) fn have_same_user(&self, client: &Client, other: &Client) -> bool {
        self.login_name(client) == self.login_name(other)
    }

    /// The name of the user as which a client has logged in. `None` if it acts as the gate's own user.
    fn login_name(&self, client: &Client) -> Option<&str> {
        (client.user != UserId::GATE).then(|| self.users[client.user].name.as_str())
    }

    /// Records an audit event if this reply denies the client a permission. A script may have written the
    /// reply, so the event has a fixed reason and never quotes the reply.
    pub(super) fn audit_if_denied(&self, slot: usize, reply: &Reply) {
        let Reply::Error(text) = reply else { return };
        let client = &self.clients[slot];
        let user = self.login_name(client);
        let reason = match &**text {
            NOT_PERMITTED => DENIAL_REASON,
            SCRIPT_FLUSH_DENIED => "SCRIPT FLUSH needs `admin`",
            ADMIN_REQUIRED => "CONFIG and SLOWLOG need `admin`",
            FOREIGN_SESSION => "the session belongs to another user",
            // A client that must still log in can't run scripts, so this error is the gate's own.
            _ if client.needs_login && reply.error_code() == Some(ErrorCode::NoAuth) => {
                NOT_LOGGED_IN_REASON
            }
            _ => return,
        };
        audit::record_denial(AuditKind::Request, user.unwrap_or_default(), &client.address, reason);
    }

    /// Records an audit event if `error` means that the nodes don't know the client's user. Pass
    /// only errors that the gate has built from a failed request, since a script could forge a
    /// `NOAUTH` reply.
    pub(super) fn audit_if_unknown_user(&mut self, id: ClientId, error: &Reply) {
        if error.error_code() != Some(ErrorCode::NoAuth) || self.client_mut(id).is_none() {
            return;
        }
        let client = &self.clients[id.slot];
        match self.login_name(client) {
            Some(user) => {
                audit::record_denial(AuditKind::Login, user, &client.address, audit::UNKNOWN_TOKEN)
            }
            None => {
                // The client hasn't logged in, so the event has no user name.
                audit::record_denial(AuditKind::Request, "", &client.address, NOT_LOGGED_IN_REASON)
            }
        }
    }
}
