//! Permissions for the commands that the gate answers itself, and audit events for denied requests.
//!
//! `SCRIPT FLUSH`, `SLOWLOG GET` and `RESET`, and `CONFIG SET` and `RESETSTAT` need an admin.
//! `CLIENT KILL`, `LIST` and `UNBLOCK` reach all connections for an admin,
//! and for other users only their own. Only the nodes know a user's roles, which may change at any time.
//! So before each of these commands the gate asks them, with the internal command `RAFT.ADMIN`.
//!
//! A client's *place* is its index in `Gate::clients`.

use bytes::Bytes;
use raft_commands::redis::{DENIAL_REASON, ErrorCode, NOT_PERMITTED, Reply, Words};
use raft_model::IncidentKind;

use super::batch::Kind;
use super::calls::{After, Job};
use super::clients::{Client, ClientId};
use super::config::names_notifications;
use super::requests::Disposition;
use super::users::UserId;
use super::{Gate, NOT_OWN_SESSION, Now};
use crate::audit;
use crate::redis::command::find;

/// The reply to `SCRIPT FLUSH` of a user who isn't an admin, in the words of Redis.
const NO_FLUSH: &str = "NOPERM this user has no permissions to run the 'script|flush' command";

/// The same for the other commands that need an admin.
const NO_ADMIN: &str = "NOPERM this user has no permissions to run this command: it needs `admin`";

/// The reason in the audit event for a client that should have logged in.
const NO_LOGIN: &str = "a Redis client hasn't logged in";

/// The reply to `RAFT.ADMIN` if the user is an admin.
const USER_IS_ADMIN: Reply = Reply::Integer(1);

/// Whether the result of a command depends on whether the user is an admin. The caller has checked the
/// number of `words`, so a subcommand is there.
pub(super) fn depends_on_admin(name: &str, words: &[Bytes]) -> bool {
    let subcommands: &[&str] = match name {
        "client" => &["kill", "list", "unblock"],
        "script" => &["flush"],
        "slowlog" => &["get", "reset"],
        // The nodes check the user themselves when they set their parameter.
        "config" if !names_notifications(words) => &["set", "resetstat"],
        _ => return false,
    };
    subcommands.iter().any(|subcommand| words[1].eq_ignore_ascii_case(subcommand.as_bytes()))
}

impl Gate {
    /// Asks the nodes whether the client's user is an admin. The command in `words` waits for the reply.
    pub(super) fn ask_about_admin(
        &mut self,
        place: usize,
        words: &[Bytes],
        now: Now,
    ) -> Disposition {
        let client = &self.clients[place];
        if !client.is_free() {
            return Disposition::Wait;
        }
        let job = Job::new(client.database, vec!["raft.admin".into()], After::Admin(words.into()));
        self.submit(place, Kind::Info, job, now)
    }

    /// Resumes the command in `words` after the reply to `RAFT.ADMIN`: runs it, or queues it if the client
    /// is inside `MULTI`. Returns the reply for the client.
    ///
    /// If `admin_reply` is an error, the user counts as no admin. So while the cluster is down, a client
    /// can still list and kill the connections of its own user.
    pub(super) fn resume_after_admin_check(
        &mut self,
        place: usize,
        words: &[Bytes],
        admin_reply: Reply,
        now: Now,
    ) -> Reply {
        let entry = find(&words[0]).expect("it was found before");
        let client = &mut self.clients[place];
        client.is_admin = admin_reply == USER_IS_ADMIN;
        let is_denied = entry.name != "client" && !client.is_admin;
        let outcome = if is_denied {
            let denial = if entry.name == "script" { NO_FLUSH } else { NO_ADMIN };
            // If the check itself has failed, its error tells the client more than a denial would.
            let has_check_failed = matches!(admin_reply, Reply::Error(_));
            let error = if has_check_failed { admin_reply } else { Reply::Error(denial.into()) };
            Ok(Disposition::Reply(error))
        } else if client.queue.is_some() {
            self.queue(place, entry, words)
        } else {
            let words = &mut Words::new(&words[1..], client.database);
            self.answer_at_once(place, entry.name, words, now).map(Disposition::Reply)
        };
        let reply = match outcome {
            Ok(Disposition::Reply(reply)) => reply,
            Ok(Disposition::Begun | Disposition::Wait) => {
                unreachable!("the gate answers these at once")
            }
            Err(mistake) => mistake.into(),
        };
        if matches!(reply, Reply::Error(_)) {
            self.break_transaction(place);
        }
        reply
    }

    /// Whether the client at `place` may list, kill or unblock the `other` connection.
    pub(super) fn may_manage(&self, place: usize, other: &Client) -> bool {
        let own = &self.clients[place];
        !other.is_on_sentinel_port && (own.is_admin || self.have_same_user(own, other))
    }

    pub(super) fn have_same_user(&self, one: &Client, other: &Client) -> bool {
        self.login_of(one) == self.login_of(other)
    }

    /// The name of the user as which a client has logged in. `None` if it acts as the gate's own user.
    fn login_of(&self, client: &Client) -> Option<&str> {
        (client.user != UserId::GATE).then(|| self.users[client.user].name.as_str())
    }

    /// Records an audit event if this reply denies the client a permission. A script may have written the
    /// reply, so the event has a fixed reason and never quotes the reply.
    pub(super) fn audit_denial(&self, place: usize, reply: &Reply) {
        let Reply::Error(text) = reply else { return };
        let client = &self.clients[place];
        let user = self.login_of(client);
        let reason = match &**text {
            NOT_PERMITTED => DENIAL_REASON,
            NO_FLUSH => "SCRIPT FLUSH needs `admin`",
            NO_ADMIN => "CONFIG and SLOWLOG need `admin`",
            NOT_OWN_SESSION => "the session belongs to another user",
            // A client that must still log in can't run scripts, so this error is the gate's own.
            _ if client.needs_login && reply.error_code() == Some(ErrorCode::NoAuth) => NO_LOGIN,
            _ => return,
        };
        audit::refused(IncidentKind::Request, user.unwrap_or_default(), &client.address, reason);
    }

    /// Records an audit event if `error` says that the nodes don't know the client's user. Pass only errors
    /// that the gate has made from a failure: a script could forge a `NOAUTH` reply.
    pub(super) fn audit_unknown_user(&mut self, id: ClientId, error: &Reply) {
        if error.error_code() != Some(ErrorCode::NoAuth) || self.client(id).is_none() {
            return;
        }
        let client = &self.clients[id.place];
        match self.login_of(client) {
            Some(user) => {
                audit::refused(IncidentKind::Login, user, &client.address, audit::UNKNOWN_TOKEN)
            }
            None => audit::refused(IncidentKind::Request, "", &client.address, NO_LOGIN),
        }
    }
}
