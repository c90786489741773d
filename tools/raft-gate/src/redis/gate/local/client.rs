//! The subcommands of `CLIENT`.

use std::collections::HashSet;

use bytes::Bytes;
use raft_commands::redis::link::TopicKind;
use raft_commands::redis::{ArgError, Args, Reply, parse_integer, truncate_for_error};

use super::LocalContext;
use crate::redis::command::{help_reply, parse_subcommand};
use crate::redis::gate::blocking::BlockingContext;
use crate::redis::gate::clients::{Client, Clients, ReplyMode};
use crate::redis::gate::types::{ReplyResult, TrackingMode};

/// The maximum length of a client or library name.
const MAX_NAME_BYTES: usize = 256;

impl LocalContext<'_> {
    /// Executes a subcommand of `CLIENT`.
    pub(crate) fn handle_client_command(
        &mut self,
        slot: usize,
        args: &mut Args<'_>,
    ) -> ReplyResult {
        let subcommand = parse_subcommand("client", args)?;
        let client = &mut self.clients[slot];
        match subcommand {
            "client|getname" if client.name.is_empty() => return Ok(Reply::Null),
            "client|getname" => return Ok(Reply::Bulk(client.name.clone())),
            "client|id" => return Ok(Reply::Integer(client.id.serial.cast_signed())),
            "client|info" => {
                return Ok(Reply::verbatim(format_client_line(&self.clients[slot], self.clients)));
            }
            "client|kill" => return kill_clients(slot, args, self.clients),
            "client|list" => return list_clients(slot, args, self.clients),
            "client|unblock" => return self.handle_client_unblock(slot, args),
            "client|caching" => client.set_caching_override(args)?,
            "client|getredir" => return Ok(Reply::Integer(client.redirect_id())),
            "client|trackinginfo" => return Ok(client.tracking_info()),
            // Outside a transaction, `run_local_command` handles these.
            "client|reply" | "client|tracking" => {
                let message = format!("{subcommand} can't be used in a transaction");
                return Err(ArgError::Formatted(message));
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

    /// Executes `CLIENT UNBLOCK id [TIMEOUT | ERROR]`, if the caller may manage the target
    /// connection.
    fn handle_client_unblock(&mut self, slot: usize, args: &mut Args<'_>) -> ReplyResult {
        let serial = args.next_integer()?.cast_unsigned();
        let reply = match args.remaining() {
            [] => Reply::NullArray,
            [_] if args.consume_option("TIMEOUT") => Reply::NullArray,
            [_] if args.consume_option("ERROR") => {
                Reply::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".into())
            }
            [_] => return Err(ArgError::Other("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
            _ => return Err(ArgError::Syntax),
        };
        let LocalContext { clients, registries, outboxes, env, .. } = self;
        let is_target = |other: &Client| {
            other.id.serial == serial && other.blocked.is_some() && clients.can_manage(slot, other)
        };
        let target = clients.iter().find(|(_, client)| is_target(client)).map(|(slot, _)| slot);
        if let Some(target_slot) = target {
            BlockingContext { clients, registries, outboxes, env }.unblock(target_slot, reply);
        }
        Ok(Reply::Integer(target.is_some().into()))
    }
}

/// Executes `CLIENT KILL filter value ...`, or the legacy form `CLIENT KILL address`.
fn kill_clients(slot: usize, args: &mut Args<'_>, clients: &mut Clients) -> ReplyResult {
    let caller_id = clients[slot].id;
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
            && clients.can_manage(slot, client)
            && user.as_ref().is_none_or(|user| *user == clients.users()[client.user].name)
            && !is_skipped
            && id.is_none_or(|id| id.cast_unsigned() == client.id.serial)
            && address.as_ref().is_none_or(|address| *address == client.address)
            && local_address.as_ref().is_none_or(|address| *address == client.local_address)
    };
    let victims = clients.iter().map(|(_, client)| client).filter(matches_filters);
    let victims: Vec<_> = victims.map(|client| client.id).collect();
    for id in &victims {
        if *id == caller_id {
            // The client that kills itself still gets the reply.
            clients[slot].quit();
        } else {
            clients[id.slot].is_killed = true;
        }
        // The event loop closes the connection when it next serves the client.
        clients.wake(*id);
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
fn list_clients(slot: usize, args: &mut Args<'_>, clients: &Clients) -> ReplyResult {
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
            && clients.can_manage(slot, client)
            && ids.as_ref().is_none_or(|ids| ids.contains(&client.id.serial))
    };
    let listed = clients.iter().map(|(_, client)| client).filter(matches_filters);
    let lines = listed.map(|client| format_client_line(client, clients));
    Ok(Reply::verbatim(lines.collect::<String>()))
}

/// Formats a client as a line of `CLIENT LIST`.
fn format_client_line(client: &Client, clients: &Clients) -> String {
    let user = &clients.users()[client.user].name;
    let lossy = String::from_utf8_lossy;
    // The number of queued commands. Redis shows -1 outside a transaction.
    let multi = client.transaction.as_ref().map_or(-1, |transaction| transaction.len() as i64);
    let [sub, psub, ssub] = TopicKind::PUBSUB.map(|kind| client.subscriber.topic_count(kind));
    // Redis' flags: `P` subscribed, `x` inside `MULTI`, `b` blocked, `t` tracking, `R` with a closed
    // `REDIRECT` connection, `B` with `BCAST`, and `N` for none of these.
    let tracker = client.tracker.as_ref();
    let flags = [
        (client.subscriber.is_subscribed(), 'P'),
        (multi >= 0, 'x'),
        (client.blocked.is_some(), 'b'),
        (tracker.is_some(), 't'),
        (tracker.is_some_and(|tracker| tracker.is_redirect_broken), 'R'),
        (tracker.is_some_and(|tracker| tracker.options.mode == TrackingMode::Broadcast), 'B'),
    ];
    let flags: String =
        flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
    format!(
        "id={} addr={} laddr={} name={} flags={} db={} sub={sub} psub={psub} ssub={ssub} multi={multi} \
         watch={} cmd={} user={user} redir={} resp={} lib-name={} lib-ver={}\n",
        client.id.serial,
        client.address,
        client.local_address,
        lossy(&client.name),
        if flags.is_empty() { "N" } else { &flags },
        client.database.number(),
        client.watched.keys.len(),
        client.last_command,
        client.redirect_id(),
        client.version as u8,
        lossy(&client.library_name),
        lossy(&client.library_version),
    )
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
pub(crate) fn set_reply_mode(client: &mut Client, args: &mut Args<'_>) -> ReplyResult {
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
pub(crate) fn parse_name(args: &mut Args<'_>, label: &str) -> Result<Bytes, ArgError> {
    let name = args.next()?;
    let is_printable = name.iter().all(|byte| (b'!'..=b'~').contains(byte));
    // The name is kept for the life of the connection, so it is bounded, and copied out of the input buffer.
    if is_printable && name.len() <= MAX_NAME_BYTES {
        Ok(Bytes::copy_from_slice(&name))
    } else {
        Err(ArgError::InvalidName(label.to_owned()))
    }
}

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
