//! The commands about the connection and the server, such as `HELLO` and `CLIENT`. The gate carries
//! them out itself, and answers as Redis does.
//!
//! `place` is the index in `Gate::clients` of the client that has sent the command, and `words` are the
//! arguments after its name. Subcommands have the names that Redis gives them, such as `client|kill`.

use std::collections::HashSet;

use bytes::Bytes;
use raft_commands::redis::{Database, Mistake, Reply, Version, Words, integer, quoted};

use super::calls::take_flush_mode;
use super::clients::{Client, ReplyMode};
use super::info::client_line;
use super::login::{HELLO_NEEDS_LOGIN, Hello};
use super::pubsub::subscription_command;
use super::requests::{Disposition, Handled};
use super::{Gate, Now};
use crate::redis::command::{about_commands, help, subcommand};
use crate::redis::resp::Reader;
use crate::redis::scripts::Scripts;

/// The version in the reply to `HELLO`. redis-py refuses to cache below it. `INFO` has a
/// [lower one](raft_commands::redis::table::VERSION), by which programs choose their commands.
const HELLO_VERSION: &str = "7.4.0";

/// The reply to a command, or the mistake in it, which the client gets as an error.
type Answered = Result<Reply, Mistake>;

impl Gate {
    /// Carries out a command of the gate itself. The client's earlier commands are done. Some need
    /// the cluster, and then reply later.
    pub(super) fn run_own_command(
        &mut self,
        place: usize,
        name: &str,
        words: &mut Words<'_>,
        now: Now,
    ) -> Handled {
        match name {
            "quit" => {
                self.clients[place].quit();
                Ok(Reply::OK.into())
            }
            "reset" => {
                self.reset(place);
                Ok(Reply::Status("RESET".into()).into())
            }
            "hello" => self.hello(place, words, now),
            "auth" => match words.rest() {
                [token] => self.log_in(place, None, token, None, now),
                [name, token] => self.log_in(place, Some(name), token, None, now),
                _ => Err(Mistake::Syntax),
            },
            "info" if self.clients[place].is_on_sentinel_port => {
                Ok(self.sentinel_info(place, words.rest()).into())
            }
            "info" => Ok(self.begin_info(place, words.rest(), now)),
            "config" => match self.begin_config(place, words.rest(), now)? {
                Some(outcome) => Ok(outcome),
                None => self.answer_at_once(place, name, words, now).map(Disposition::Reply),
            },
            "client" if words.len() > 1 && words.takes("TRACKING") => {
                self.switch_tracking(place, words, now)
            }
            "client" if words.len() == 2 && words.takes("REPLY") => {
                set_reply_mode(&mut self.clients[place], words).map(Disposition::Reply)
            }
            "wait" | "waitaof" if self.defers_wait(place) => Ok(Disposition::Wait),
            "raft.once" => self.once(place, words, now),
            _ => match subscription_command(name) {
                Some(command) => self.subscribe(place, command, words.rest()),
                None => self.answer_at_once(place, name, words, now).map(Disposition::Reply),
            },
        }
    }

    /// Carries out a command that needs nothing of the cluster. `EXEC` also calls this for queued commands.
    pub(super) fn answer_at_once(
        &mut self,
        place: usize,
        name: &str,
        words: &mut Words<'_>,
        now: Now,
    ) -> Answered {
        let client = &mut self.clients[place];
        let arguments = words.rest();
        let reply = match name {
            "ping" => self.ping(place, words)?,
            "role" if client.is_on_sentinel_port => self.sentinel_role(),
            "role" => self.role(),
            "sentinel" => self.about_sentinel(place, words)?,
            "echo" => Reply::Bulk(words.next()?),
            "time" => {
                let seconds = now.wall / 1000;
                let microseconds = now.wall % 1000 * 1000;
                let parts = [seconds, microseconds];
                Reply::Array(parts.map(|part| Reply::bulk(part.to_string())).into())
            }
            "select" => {
                client.database = Database::new(words.integer()?)?;
                Reply::OK
            }
            "unwatch" => {
                client.watched.clear();
                Reply::OK
            }
            "acl" => match subcommand("acl", words)? {
                "acl|help" => help("acl"),
                // `ACL WHOAMI`
                _ => Reply::bulk(self.users[client.user].name.clone()),
            },
            "client" => self.about_client(place, words)?,
            "command" => about_commands(words)?,
            "config" => self.about_config(words)?,
            "slowlog" => self.slow_log.answer(words)?,
            // These are the replies of a Redis whose latency monitor is off. redis_exporter logs any error.
            "latency" => match subcommand("latency", words)? {
                "latency|latest" => Reply::Array(Vec::new()),
                "latency|histogram" => Reply::Map(Vec::new()),
                _ => help("latency"),
            },
            "wait" => self.wait(place, words)?,
            "waitaof" => self.wait_for_sync(place, words)?,
            "script" => self.about_scripts(words)?,
            "info" => self.info(words.rest(), None, now),
            "raft.metrics" => Reply::text(self.metrics(now)),
            _ => return Err(Mistake::Other("this command isn't there yet")),
        };
        self.log_quick_command(place, name.as_bytes(), arguments);
        Ok(reply)
    }

    /// Carries out `HELLO [version [AUTH user token] [SETNAME name]]`.
    fn hello(&mut self, place: usize, words: &mut Words<'_>, now: Now) -> Handled {
        let role = self.hello_role();
        let client = &mut self.clients[place];
        let no_number = Mistake::Other("Protocol version is not an integer or out of range");
        let asked_version = (!words.is_empty()).then(|| words.integer().map_err(|_| no_number));
        let version = match asked_version.transpose()? {
            None => client.version,
            Some(2) => Version::Two,
            Some(3) => Version::Three,
            _ => return Ok(Reply::Error("NOPROTO unsupported protocol version".into()).into()),
        };
        let mut name = None;
        let mut login = None;
        while !words.is_empty() {
            let option = words.next()?;
            if option.eq_ignore_ascii_case(b"AUTH") && words.len() >= 2 {
                login = Some((words.next()?, words.next()?));
            } else if option.eq_ignore_ascii_case(b"SETNAME") && !words.is_empty() {
                name = Some(plain_name(words, "Client names")?);
            } else {
                return Err(Mistake::Hello(quoted(&option)));
            }
        }
        let hello = Hello { version, name };
        match login {
            Some((user, token)) => self.log_in(place, Some(&user), &token, Some(hello), now),
            None if client.needs_login => Ok(Reply::Error(HELLO_NEEDS_LOGIN.into()).into()),
            None => Ok(client.greet(hello, role).into()),
        }
    }

    /// Carries out the subcommands of `CLIENT`.
    fn about_client(&mut self, place: usize, words: &mut Words<'_>) -> Answered {
        let subcommand = subcommand("client", words)?;
        let client = &mut self.clients[place];
        match subcommand {
            "client|getname" if client.name.is_empty() => return Ok(Reply::Null),
            "client|getname" => return Ok(Reply::Bulk(client.name.clone())),
            "client|id" => return Ok(Reply::Integer(client.id.number.cast_signed())),
            "client|info" => {
                return Ok(Reply::text(client_line(client, &self.users[client.user].name)));
            }
            "client|kill" => return self.kill_clients(place, words),
            "client|list" => return self.list_clients(place, words),
            "client|unblock" => return self.unblock_client(place, words),
            "client|caching" => client.make_exception(words)?,
            "client|getredir" => return Ok(Reply::Integer(client.redirect_number())),
            "client|trackinginfo" => return Ok(client.tracking_info()),
            "client|reply" | "client|tracking" => {
                return Err(Mistake::Text(format!("{subcommand} can't be used in a transaction")));
            }
            "client|help" => return Ok(help("client")),
            "client|setname" => client.name = plain_name(words, "Client names")?,
            "client|setinfo" => set_library(client, words)?,
            // `NO-EVICT` and `NO-TOUCH` are accepted and ignored, since nothing is ever evicted.
            _ => {
                let has_switch = words.takes("ON") || words.takes("OFF");
                if !has_switch {
                    return Err(Mistake::Syntax);
                }
            }
        }
        Ok(Reply::OK)
    }

    /// Carries out `CLIENT KILL filter value ...`, or its old form `CLIENT KILL address`.
    fn kill_clients(&mut self, place: usize, words: &mut Words<'_>) -> Answered {
        let own = self.clients[place].id;
        let is_old_form = words.len() == 1;
        // The filters. A connection must match all that are given.
        let mut id = None;
        let mut address = None;
        let mut local_address = None;
        let mut user = None;
        let mut has_type = ANY_TYPE;
        let mut skips_own = !is_old_form;
        if is_old_form {
            address = Some(words.next()?);
        }
        while !words.is_empty() {
            match &words.next()?.to_ascii_lowercase()[..] {
                b"id" => {
                    let number = integer(&words.next()?).filter(|number| *number > 0);
                    id = Some(number.ok_or(Mistake::Other("client-id should be greater than 0"))?);
                }
                b"addr" => address = Some(words.next()?),
                b"laddr" => local_address = Some(words.next()?),
                b"type" => has_type = type_filter(&words.next()?)?,
                b"user" => user = Some(words.next()?),
                b"skipme" if words.takes("YES") => skips_own = true,
                b"skipme" if words.takes("NO") => skips_own = false,
                _ => return Err(Mistake::Syntax),
            }
        }
        let matches_filters = |client: &&Client| {
            let is_skipped = client.is_killed || (skips_own && client.id == own);
            has_type(client)
                && self.may_manage(place, client)
                && user.as_ref().is_none_or(|user| *user == self.users[client.user].name)
                && !is_skipped
                && id.is_none_or(|id| id.cast_unsigned() == client.id.number)
                && address.as_ref().is_none_or(|address| *address == client.address)
                && local_address.as_ref().is_none_or(|address| *address == client.local_address)
        };
        let victims = self.clients.iter().map(|(_, client)| client).filter(matches_filters);
        let victims: Vec<_> = victims.map(|client| client.id).collect();
        for id in &victims {
            if *id == own {
                // The client that kills itself still gets the reply.
                self.clients[place].quit();
            } else {
                self.clients[id.place].is_killed = true;
            }
            // The event loop closes the connection when it next serves the client.
            self.wake(*id);
        }
        match is_old_form {
            true if victims.is_empty() => Err(Mistake::Other("No such client")),
            true => Ok(Reply::OK),
            false => Ok(Reply::count(victims.len())),
        }
    }

    /// Carries out `CLIENT LIST [TYPE type | ID id ...]`.
    fn list_clients(&self, place: usize, words: &mut Words<'_>) -> Answered {
        let mut has_type = ANY_TYPE;
        let mut ids = None;
        if words.takes("TYPE") {
            has_type = type_filter(&words.next()?)?;
        } else if words.takes("ID") {
            let mut listed = HashSet::with_capacity(words.len());
            while !words.is_empty() {
                let id = words.integer().map_err(|_| Mistake::Other("Invalid client ID"))?;
                listed.insert(id.cast_unsigned());
            }
            ids = Some(listed);
        }
        if !words.is_empty() {
            return Err(Mistake::Syntax);
        }
        let is_wanted = |client: &&Client| {
            has_type(client)
                && self.may_manage(place, client)
                && ids.as_ref().is_none_or(|ids| ids.contains(&client.id.number))
        };
        let clients = self.clients.iter().map(|(_, client)| client).filter(is_wanted);
        let lines = clients.map(|client| client_line(client, &self.users[client.user].name));
        Ok(Reply::text(lines.collect::<String>()))
    }

    /// The subcommands of `SCRIPT` but `LOAD`.
    fn about_scripts(&mut self, words: &mut Words<'_>) -> Answered {
        match subcommand("script", words)? {
            "script|exists" => {
                let mut is_known = |digest| i64::from(self.scripts.find(digest).is_some());
                let found = words.rest().iter().map(|digest| Reply::Integer(is_known(digest)));
                Ok(Reply::Array(found.collect()))
            }
            "script|help" => Ok(help("script")),
            // `SCRIPT FLUSH`. Commands that are queued or under way have their own copies of scripts.
            _ if take_flush_mode(words) => {
                self.scripts = Scripts::default();
                Ok(Reply::OK)
            }
            _ => Err(Mistake::Other("SCRIPT FLUSH only support SYNC|ASYNC option")),
        }
    }
}

/// The filter if no `TYPE` is given.
const ANY_TYPE: fn(&Client) -> bool = |_| true;

/// The filter for a `TYPE` of `CLIENT KILL` or `CLIENT LIST`.
fn type_filter(kind: &[u8]) -> Result<fn(&Client) -> bool, Mistake> {
    match &kind.to_ascii_lowercase()[..] {
        b"normal" => Ok(|client| !client.subscriber.is_subscribed()),
        b"pubsub" => Ok(|client| client.subscriber.is_subscribed()),
        b"master" | b"replica" | b"slave" => Ok(|_| false),
        _ => Err(Mistake::Text(format!("Unknown client type '{}'", quoted(kind)))),
    }
}

/// Carries out `CLIENT REPLY ON|OFF|SKIP`.
fn set_reply_mode(client: &mut Client, words: &mut Words<'_>) -> Answered {
    client.reply_mode = match &words.next()?.to_ascii_lowercase()[..] {
        b"on" => ReplyMode::On,
        b"skip" if client.reply_mode != ReplyMode::Off => ReplyMode::SkipTwo,
        b"skip" | b"off" => ReplyMode::Off,
        _ => return Err(Mistake::Syntax),
    };
    Ok(Reply::OK)
}

/// Takes a name that can be part of a line of `CLIENT LIST`: printable ASCII without spaces. The error
/// calls the name `what`.
fn plain_name(words: &mut Words<'_>, what: &str) -> Result<Bytes, Mistake> {
    let name = words.next()?;
    let is_plain = name.iter().all(|byte| (b'!'..=b'~').contains(byte));
    // The name is kept for the life of the connection, so it is bounded, and copied out of the input buffer.
    match is_plain && name.len() <= MAX_NAME_BYTES {
        true => Ok(Bytes::copy_from_slice(&name)),
        false => Err(Mistake::Name(what.to_owned())),
    }
}

/// The longest name of a client or its library.
const MAX_NAME_BYTES: usize = 256;

/// Carries out `CLIENT SETINFO LIB-NAME name` or `CLIENT SETINFO LIB-VER version`.
fn set_library(client: &mut Client, words: &mut Words<'_>) -> Result<(), Mistake> {
    let option = quoted(&words.next()?);
    let field = match option.to_ascii_lowercase().as_str() {
        "lib-name" => &mut client.library_name,
        "lib-ver" => &mut client.library_version,
        _ => return Err(Mistake::Unrecognized(option)),
    };
    *field = plain_name(words, &option)?;
    Ok(())
}

impl Client {
    /// Ends the connection after the reply to this command.
    fn quit(&mut self) {
        self.is_ending = true;
        self.input = Reader::default();
    }

    /// Carries out a `HELLO`, and returns what the gate tells of itself.
    pub(super) fn greet(&mut self, hello: Hello, role: &'static str) -> Reply {
        self.version = hello.version;
        if let Some(name) = hello.name {
            self.name = name;
        }
        let mode = if self.is_on_sentinel_port { "sentinel" } else { "standalone" };
        let fields = [
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(HELLO_VERSION)),
            ("proto", Reply::Integer(self.version as i64)),
            ("id", Reply::Integer(self.id.number.cast_signed())),
            ("mode", Reply::bulk(mode)),
            ("role", Reply::bulk(role)),
            ("modules", Reply::Array(Vec::new())),
        ];
        // A Sentinel has no role.
        Reply::map(
            fields.into_iter().filter(|(name, _)| !(self.is_on_sentinel_port && *name == "role")),
        )
    }
}
