//! Connection and server commands, such as `HELLO` and `CLIENT`. The gate executes them locally,
//! and replies as Redis does.
//!
//! `slot` is the index in `Gate::clients` of the client that sent the command, and `args` holds the
//! arguments after the command name. Subcommands are named as in Redis, for example `client|kill`.

use std::collections::HashSet;

use bytes::Bytes;
use raft_commands::redis::{
    ArgError, Args, Database, Reply, RespVersion, parse_integer, truncate_for_error,
};

use super::calls::take_flush_mode;
use super::clients::{Client, ReplyMode};
use super::info::format_client_line;
use super::login::{HELLO_NEEDS_LOGIN, HelloOptions};
use super::pubsub::subscription_command;
use super::requests::{Disposition, HandlerResult};
use super::{ClockReading, Gate};
use crate::redis::command::{handle_command_query, help_reply, parse_subcommand};
use crate::redis::resp::RequestReader;
use crate::redis::scripts::ScriptCache;

/// The version in the reply to `HELLO`. redis-py doesn't allow client-side caching with a lower
/// one. `INFO` reports the lower `REDIS_VERSION`, which applications use to choose their commands.
const HELLO_REDIS_VERSION: &str = "7.4.0";

/// The reply to a command, or an argument error to send to the client.
type ReplyResult = Result<Reply, ArgError>;

impl Gate {
    /// Runs a command that the gate implements itself. The client's earlier commands have
    /// completed. Some of these commands need the cluster, and reply later. Most of the rest are
    /// passed on to `execute_immediately`.
    pub(super) fn run_local_command(
        &mut self,
        slot: usize,
        name: &str,
        args: &mut Args<'_>,
        now: ClockReading,
    ) -> HandlerResult {
        match name {
            "quit" => {
                self.clients[slot].quit();
                Ok(Reply::OK.into())
            }
            "reset" => {
                self.reset_connection(slot);
                Ok(Reply::Status("RESET".into()).into())
            }
            "hello" => self.handle_hello(slot, args, now),
            "auth" => match args.remaining() {
                [token] => self.start_login(slot, None, token, None, now),
                [name, token] => self.start_login(slot, Some(name), token, None, now),
                _ => Err(ArgError::Syntax),
            },
            "info" if self.clients[slot].is_on_sentinel_port => {
                Ok(self.sentinel_info(slot, args.remaining()).into())
            }
            "info" => Ok(self.start_info(slot, args.remaining(), now)),
            "config" => match self.start_config(slot, args.remaining(), now)? {
                Some(disposition) => Ok(disposition),
                None => self.execute_immediately(slot, name, args, now).map(Disposition::Reply),
            },
            "client" if args.len() > 1 && args.consume_option("TRACKING") => {
                self.handle_client_tracking(slot, args, now)
            }
            "client" if args.len() == 2 && args.consume_option("REPLY") => {
                set_reply_mode(&mut self.clients[slot], args).map(Disposition::Reply)
            }
            "wait" | "waitaof" if self.defer_wait_if_probing(slot) => Ok(Disposition::Deferred),
            "sentinel" if self.defer_until_refreshed(slot, args.remaining()) => {
                Ok(Disposition::Deferred)
            }
            "raft.once" => self.start_once(slot, args, now),
            _ => match subscription_command(name) {
                Some(command) => self.start_subscription_change(slot, command, args.remaining()),
                None => self.execute_immediately(slot, name, args, now).map(Disposition::Reply),
            },
        }
    }

    /// Executes a command that doesn't need the cluster. `EXEC` also calls this for queued
    /// commands.
    pub(super) fn execute_immediately(
        &mut self,
        slot: usize,
        name: &str,
        args: &mut Args<'_>,
        now: ClockReading,
    ) -> ReplyResult {
        let client = &mut self.clients[slot];
        let raw_args = args.remaining();
        let reply = match name {
            "ping" => self.handle_ping(slot, args)?,
            "role" if client.is_on_sentinel_port => self.sentinel_role(),
            "role" => self.role_reply(),
            "sentinel" => self.handle_sentinel_command(slot, args)?,
            "echo" => Reply::Bulk(args.next()?),
            "time" => {
                let seconds = now.unix_millis / 1000;
                let microseconds = now.unix_millis % 1000 * 1000;
                let parts = [seconds, microseconds];
                Reply::Array(parts.map(|part| Reply::bulk(part.to_string())).into())
            }
            "select" => {
                client.database = Database::new(args.next_integer()?)?;
                Reply::OK
            }
            "unwatch" => {
                client.watched.clear();
                Reply::OK
            }
            "acl" => match parse_subcommand("acl", args)? {
                "acl|help" => help_reply("acl"),
                // `ACL WHOAMI`
                _ => Reply::bulk(self.users[client.user].name.clone()),
            },
            "client" => self.handle_client_command(slot, args)?,
            "command" => handle_command_query(args)?,
            "config" => self.handle_config(args)?,
            "slowlog" => self.slow_log.handle_command(args)?,
            // These are the replies of a Redis whose latency monitor is off. redis_exporter logs any error.
            "latency" => match parse_subcommand("latency", args)? {
                "latency|latest" | "latency|history" => Reply::Array(Vec::new()),
                "latency|reset" => Reply::Integer(0),
                "latency|histogram" => Reply::Map(Vec::new()),
                _ => help_reply("latency"),
            },
            "wait" => self.handle_wait(slot, args)?,
            "waitaof" => self.handle_waitaof(slot, args)?,
            "script" => self.handle_script_command(args)?,
            "info" => self.info_reply(args.remaining(), None, now),
            "raft.metrics" => Reply::verbatim(self.render_metrics(now)),
            _ => return Err(ArgError::Other("this command isn't implemented yet")),
        };
        self.log_untimed_command(slot, name.as_bytes(), raw_args);
        Ok(reply)
    }

    /// Executes `HELLO [version [AUTH user token] [SETNAME name]]`.
    fn handle_hello(
        &mut self,
        slot: usize,
        args: &mut Args<'_>,
        now: ClockReading,
    ) -> HandlerResult {
        let role = self.hello_role();
        let client = &mut self.clients[slot];
        let version_error = ArgError::Other("Protocol version is not an integer or out of range");
        let requested_version =
            (!args.is_empty()).then(|| args.next_integer().map_err(|_| version_error));
        let version = match requested_version.transpose()? {
            None => client.version,
            Some(2) => RespVersion::Resp2,
            Some(3) => RespVersion::Resp3,
            _ => return Ok(Reply::Error("NOPROTO unsupported protocol version".into()).into()),
        };
        let mut name = None;
        let mut credentials = None;
        while !args.is_empty() {
            let option = args.next()?;
            if option.eq_ignore_ascii_case(b"AUTH") && args.len() >= 2 {
                credentials = Some((args.next()?, args.next()?));
            } else if option.eq_ignore_ascii_case(b"SETNAME") && !args.is_empty() {
                name = Some(parse_name(args, "Client names")?);
            } else {
                return Err(ArgError::InvalidHelloOption(truncate_for_error(&option)));
            }
        }
        let hello = HelloOptions { version, name };
        match credentials {
            Some((user, token)) => self.start_login(slot, Some(&user), &token, Some(hello), now),
            None if client.needs_login => Ok(Reply::Error(HELLO_NEEDS_LOGIN.into()).into()),
            None => Ok(client.apply_hello(hello, role).into()),
        }
    }

    /// Executes a subcommand of `CLIENT`.
    fn handle_client_command(&mut self, slot: usize, args: &mut Args<'_>) -> ReplyResult {
        let subcommand = parse_subcommand("client", args)?;
        let client = &mut self.clients[slot];
        match subcommand {
            "client|getname" if client.name.is_empty() => return Ok(Reply::Null),
            "client|getname" => return Ok(Reply::Bulk(client.name.clone())),
            "client|id" => return Ok(Reply::Integer(client.id.serial.cast_signed())),
            "client|info" => {
                return Ok(Reply::verbatim(format_client_line(
                    client,
                    &self.users[client.user].name,
                )));
            }
            "client|kill" => return self.kill_clients(slot, args),
            "client|list" => return self.list_clients(slot, args),
            "client|unblock" => return self.handle_client_unblock(slot, args),
            "client|caching" => client.set_caching_override(args)?,
            "client|getredir" => return Ok(Reply::Integer(client.redirect_id())),
            "client|trackinginfo" => return Ok(client.tracking_info()),
            // Outside a transaction, `run_local_command` handles these.
            "client|reply" | "client|tracking" => {
                return Err(ArgError::Formatted(format!(
                    "{subcommand} can't be used in a transaction"
                )));
            }
            "client|help" => return Ok(help_reply("client")),
            "client|setname" => client.name = parse_name(args, "Client names")?,
            "client|setinfo" => set_library_info(client, args)?,
            // `NO-EVICT` and `NO-TOUCH` are accepted and ignored, since nothing is ever evicted.
            _ => {
                let has_switch = args.consume_option("ON") || args.consume_option("OFF");
                if !has_switch {
                    return Err(ArgError::Syntax);
                }
            }
        }
        Ok(Reply::OK)
    }

    /// Executes `CLIENT KILL filter value ...`, or the legacy form `CLIENT KILL address`.
    fn kill_clients(&mut self, slot: usize, args: &mut Args<'_>) -> ReplyResult {
        let caller_id = self.clients[slot].id;
        let is_legacy_form = args.len() == 1;
        // The filters. A connection must match all that are given.
        let mut id = None;
        let mut address = None;
        let mut local_address = None;
        let mut user = None;
        let mut matches_type = ANY_TYPE;
        let mut skip_caller = !is_legacy_form;
        if is_legacy_form {
            address = Some(args.next()?);
        }
        while !args.is_empty() {
            match &args.next()?.to_ascii_lowercase()[..] {
                b"id" => {
                    let number = parse_integer(&args.next()?).filter(|number| *number > 0);
                    id = Some(number.ok_or(ArgError::Other("client-id should be greater than 0"))?);
                }
                b"addr" => address = Some(args.next()?),
                b"laddr" => local_address = Some(args.next()?),
                b"type" => matches_type = type_filter(&args.next()?)?,
                b"user" => user = Some(args.next()?),
                b"skipme" if args.consume_option("YES") => skip_caller = true,
                b"skipme" if args.consume_option("NO") => skip_caller = false,
                _ => return Err(ArgError::Syntax),
            }
        }
        let matches_filters = |client: &&Client| {
            let is_skipped = client.is_killed || (skip_caller && client.id == caller_id);
            matches_type(client)
                && self.can_manage(slot, client)
                && user.as_ref().is_none_or(|user| *user == self.users[client.user].name)
                && !is_skipped
                && id.is_none_or(|id| id.cast_unsigned() == client.id.serial)
                && address.as_ref().is_none_or(|address| *address == client.address)
                && local_address.as_ref().is_none_or(|address| *address == client.local_address)
        };
        let victims = self.clients.iter().map(|(_, client)| client).filter(matches_filters);
        let victims: Vec<_> = victims.map(|client| client.id).collect();
        for id in &victims {
            if *id == caller_id {
                // The client that kills itself still gets the reply.
                self.clients[slot].quit();
            } else {
                self.clients[id.slot].is_killed = true;
            }
            // The event loop closes the connection when it next serves the client.
            self.wake(*id);
        }
        if !is_legacy_form {
            Ok(Reply::count(victims.len()))
        } else if victims.is_empty() {
            Err(ArgError::Other("No such client"))
        } else {
            Ok(Reply::OK)
        }
    }

    /// Executes `CLIENT LIST [TYPE type | ID id ...]`.
    fn list_clients(&self, slot: usize, args: &mut Args<'_>) -> ReplyResult {
        let mut matches_type = ANY_TYPE;
        let mut ids = None;
        if args.consume_option("TYPE") {
            matches_type = type_filter(&args.next()?)?;
        } else if args.consume_option("ID") {
            let mut requested_ids = HashSet::with_capacity(args.len());
            while !args.is_empty() {
                let id = args.next_integer().map_err(|_| ArgError::Other("Invalid client ID"))?;
                requested_ids.insert(id.cast_unsigned());
            }
            ids = Some(requested_ids);
        }
        if !args.is_empty() {
            return Err(ArgError::Syntax);
        }
        let matches_filters = |client: &&Client| {
            matches_type(client)
                && self.can_manage(slot, client)
                && ids.as_ref().is_none_or(|ids| ids.contains(&client.id.serial))
        };
        let clients = self.clients.iter().map(|(_, client)| client).filter(matches_filters);
        let lines = clients.map(|client| format_client_line(client, &self.users[client.user].name));
        Ok(Reply::verbatim(lines.collect::<String>()))
    }

    /// Executes any subcommand of `SCRIPT` except `LOAD`.
    fn handle_script_command(&mut self, args: &mut Args<'_>) -> ReplyResult {
        match parse_subcommand("script", args)? {
            "script|exists" => {
                let mut is_known = |digest| i64::from(self.scripts.find(digest).is_some());
                let replies =
                    args.remaining().iter().map(|digest| Reply::Integer(is_known(digest)));
                Ok(Reply::Array(replies.collect()))
            }
            "script|help" => Ok(help_reply("script")),
            // `SCRIPT FLUSH`. Queued and in-flight commands hold their own copies of their scripts.
            _ if take_flush_mode(args) => {
                self.scripts = ScriptCache::default();
                Ok(Reply::OK)
            }
            _ => Err(ArgError::Other("SCRIPT FLUSH only support SYNC|ASYNC option")),
        }
    }
}

/// The filter if no `TYPE` is given.
const ANY_TYPE: fn(&Client) -> bool = |_| true;

/// The filter for a `TYPE` of `CLIENT KILL` or `CLIENT LIST`.
fn type_filter(kind: &[u8]) -> Result<fn(&Client) -> bool, ArgError> {
    match &kind.to_ascii_lowercase()[..] {
        b"normal" => Ok(|client| !client.subscriber.is_subscribed()),
        b"pubsub" => Ok(|client| client.subscriber.is_subscribed()),
        b"master" | b"replica" | b"slave" => Ok(|_| false),
        _ => {
            Err(ArgError::Formatted(format!("Unknown client type '{}'", truncate_for_error(kind))))
        }
    }
}

/// Executes `CLIENT REPLY ON|OFF|SKIP`.
fn set_reply_mode(client: &mut Client, args: &mut Args<'_>) -> ReplyResult {
    client.reply_mode = match &args.next()?.to_ascii_lowercase()[..] {
        b"on" => ReplyMode::On,
        // Two replies are skipped: this command's own, and the next one.
        b"skip" if client.reply_mode != ReplyMode::Off => ReplyMode::SkipTwo,
        b"skip" | b"off" => ReplyMode::Off,
        _ => return Err(ArgError::Syntax),
    };
    Ok(Reply::OK)
}

/// Parses a name that can appear in a `CLIENT LIST` line: printable ASCII without spaces. `label`
/// identifies the name in the error message.
fn parse_name(args: &mut Args<'_>, label: &str) -> Result<Bytes, ArgError> {
    let name = args.next()?;
    let is_printable = name.iter().all(|byte| (b'!'..=b'~').contains(byte));
    // The name is kept for the life of the connection, so it is bounded, and copied out of the input buffer.
    if is_printable && name.len() <= MAX_NAME_BYTES {
        Ok(Bytes::copy_from_slice(&name))
    } else {
        Err(ArgError::InvalidName(label.to_owned()))
    }
}

/// The maximum length of a client or library name.
const MAX_NAME_BYTES: usize = 256;

/// Executes `CLIENT SETINFO LIB-NAME name` or `CLIENT SETINFO LIB-VER version`.
fn set_library_info(client: &mut Client, args: &mut Args<'_>) -> Result<(), ArgError> {
    let option = truncate_for_error(&args.next()?);
    let field = match option.to_ascii_lowercase().as_str() {
        "lib-name" => &mut client.library_name,
        "lib-ver" => &mut client.library_version,
        _ => return Err(ArgError::UnrecognizedOption(option)),
    };
    *field = parse_name(args, &option)?;
    Ok(())
}

impl Client {
    /// Closes the connection after the reply to the current command.
    fn quit(&mut self) {
        self.is_closing = true;
        self.input = RequestReader::default();
    }

    /// Applies the options of `HELLO`, and returns the reply, which describes the server.
    pub(super) fn apply_hello(&mut self, hello: HelloOptions, role: &'static str) -> Reply {
        self.version = hello.version;
        if let Some(name) = hello.name {
            self.name = name;
        }
        let mode = if self.is_on_sentinel_port { "sentinel" } else { "standalone" };
        let fields = [
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(HELLO_REDIS_VERSION)),
            ("proto", Reply::Integer(self.version as i64)),
            ("id", Reply::Integer(self.id.serial.cast_signed())),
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
