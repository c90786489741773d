//! The commands of the gate itself that only an admin may use in full, and the events about refusals.

use bytes::Bytes;
use raft_node::model::IncidentKind;
use raft_node::redis::{DENIAL_REASON, ErrorCode, NOT_PERMITTED, Reply, Words};

use super::batch::Kind;
use super::calls::{After, Job};
use super::clients::{Client, ClientId};
use super::requests::Outcome;
use super::users::UserId;
use super::{Gate, NOT_OWN_SESSION, Now};
use crate::audit;
use crate::redis::command::find;

/// The reply to `SCRIPT FLUSH` of a user who isn't an admin, in the words of Redis.
const NO_FLUSH: &str = "NOPERM this user has no permissions to run the 'script|flush' command";

const NO_LOGIN: &str = "a Redis client hasn't logged in";

/// Whether a command does more for an admin.
pub(super) fn depends_on_admin(name: &str, words: &[Bytes]) -> bool {
    let subcommands: &[&str] = match name {
        "client" => &["kill", "list", "unblock"],
        "script" => &["flush"],
        _ => return false,
    };
    subcommands.iter().any(|it| words[1].eq_ignore_ascii_case(it.as_bytes()))
}

impl Gate {
    /// Begins such a command. Only the nodes know the user's roles, which may change at any time.
    pub(super) fn ask_about_admin(&mut self, place: usize, words: &[Bytes], now: Now) -> Outcome {
        let client = &self.clients[place];
        if !client.is_free() {
            return Outcome::Wait;
        }
        let job = Job::new(client.database, vec!["raft.admin".into()], After::Admin(words.into()));
        self.submit(place, Kind::Info, job, now)
    }

    /// Carries it out or queues it, given the reply to `RAFT.ADMIN`. If the nodes don't answer, the client
    /// still sees and ends the connections of its own user.
    pub(super) fn continue_as(
        &mut self,
        place: usize,
        words: &[Bytes],
        is_admin: Reply,
        now: Now,
    ) -> Reply {
        let entry = find(&words[0]).expect("it was found before");
        let client = &mut self.clients[place];
        client.is_admin = is_admin == Reply::Integer(1);
        let outcome = if entry.name == "script" && !client.is_admin {
            let is_error = matches!(is_admin, Reply::Error(_));
            Ok(if is_error { is_admin } else { Reply::Error(NO_FLUSH.into()) }.into())
        } else if client.queue.is_some() {
            self.queue(place, entry, words)
        } else {
            let words = &mut Words::new(&words[1..], client.database);
            self.answer(place, entry.name, words, now).map(Outcome::Reply)
        };
        let reply = match outcome {
            Ok(Outcome::Reply(reply)) => reply,
            Ok(Outcome::Begun | Outcome::Wait) => unreachable!("the gate answers these at once"),
            Err(mistake) => mistake.into(),
        };
        if matches!(reply, Reply::Error(_)) {
            self.give_up_transaction(place);
        }
        reply
    }

    /// Whether the client at `place` may see and end another connection.
    pub(super) fn may_manage(&self, place: usize, other: &Client) -> bool {
        let own = &self.clients[place];
        own.is_admin || self.login_of(own) == self.login_of(other)
    }

    /// The user as which a client has logged in.
    fn login_of(&self, client: &Client) -> Option<&str> {
        (client.user != UserId::GATE).then(|| self.users[client.user].name.as_str())
    }

    /// Notes it if the client gets this reply for lack of a permission. A script may have written the reply,
    /// so its text stays out of the event.
    pub(super) fn note_refusal(&self, place: usize, reply: &Reply) {
        let Reply::Error(text) = reply else { return };
        let client = &self.clients[place];
        let user = self.login_of(client);
        let reason = match &**text {
            NOT_PERMITTED => DENIAL_REASON,
            NO_FLUSH => "SCRIPT FLUSH needs `admin`",
            NOT_OWN_SESSION => "the session belongs to another user",
            // Such a client runs no scripts.
            _ if client.needs_login && reply.error_code() == Some(ErrorCode::NoAuth) => NO_LOGIN,
            _ => return,
        };
        audit::refused(IncidentKind::Request, user.unwrap_or_default(), &client.address, reason);
    }

    /// Notes it if the nodes don't know the client's user. `error` must be the gate's own reply to a
    /// failure, since a script can return the same.
    pub(super) fn note_unknown_user(&mut self, id: ClientId, error: &Reply) {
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
