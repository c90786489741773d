//! `XGROUP`, which creates, changes and deletes consumer groups and their consumers.

use super::group::{ConsumerActivity, ConsumerGroup, no_such_group_error};
use super::id::StreamId;
use super::layout::GroupProgress;
use super::stream::StreamHandle;
use super::subcommand::{Subcommand, SubcommandSpec};
use crate::redis::commands::arguments::consume_option_with_value;
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;
use crate::redis::{Args, Reply};

#[derive(Clone, Copy, PartialEq, Eq)]
enum XgroupAction {
    Create,
    CreateConsumer,
    DeleteConsumer,
    Destroy,
    SetId,
    Help,
}

/// An arity includes `XGROUP` and the subcommand's name. As in Redis, `-n` means at least `n`
/// arguments.
const SUBCOMMANDS: &[SubcommandSpec<XgroupAction>] = &[
    SubcommandSpec {
        action: XgroupAction::Create,
        name: "create",
        arity: -5,
        usage: "<key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
        summary: "Create a group that delivers the entries after this id.",
    },
    SubcommandSpec {
        action: XgroupAction::CreateConsumer,
        name: "createconsumer",
        arity: 5,
        usage: "<key> <group> <consumer>",
        summary: "Add a consumer to a group.",
    },
    SubcommandSpec {
        action: XgroupAction::DeleteConsumer,
        name: "delconsumer",
        arity: 5,
        usage: "<key> <group> <consumer>",
        summary: "Delete a consumer and its pending entries.",
    },
    SubcommandSpec {
        action: XgroupAction::Destroy,
        name: "destroy",
        arity: 4,
        usage: "<key> <group>",
        summary: "Delete a group.",
    },
    SubcommandSpec {
        action: XgroupAction::SetId,
        name: "setid",
        arity: -5,
        usage: "<key> <group> <id|$> [ENTRIESREAD <count>]",
        summary: "Set the last delivered id of a group.",
    },
    SubcommandSpec {
        action: XgroupAction::Help,
        name: "help",
        arity: 2,
        usage: "",
        summary: "Print this help.",
    },
];

/// The maximum number of option arguments for `CREATE` and `SETID` if no option is repeated.
const MAX_CREATE_OPTION_ARGS: usize = 3;
const MAX_SETID_OPTION_ARGS: usize = 2;

#[derive(Default)]
struct XgroupOptions {
    /// `MKSTREAM`
    create_stream: bool,
    /// `ENTRIESREAD`
    entries_read: Option<i64>,
}

impl XgroupOptions {
    fn parse(args: &mut Args<'_>, subcommand: &Subcommand<XgroupAction>) -> Result<XgroupOptions> {
        let mut options = XgroupOptions::default();
        while !args.is_empty() {
            if subcommand.action == XgroupAction::Create && args.consume_option("MKSTREAM") {
                options.create_stream = true;
            } else if consume_option_with_value(args, "ENTRIESREAD") {
                options.entries_read = match args.next_integer()? {
                    ..-1 => {
                        return Err(CommandError::generic(
                            "value for ENTRIESREAD must be positive or -1",
                        ));
                    }
                    -1 => None,
                    count => Some(count),
                };
            } else {
                return Err(subcommand.syntax_error());
            }
        }
        Ok(options)
    }
}

/// `XGROUP CREATE|SETID|DESTROY|CREATECONSUMER|DELCONSUMER key group [argument ...]`
pub(super) fn xgroup(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let subcommand = Subcommand::parse(args, "xgroup", SUBCOMMANDS)?;
    if subcommand.action == XgroupAction::Help {
        return Ok(subcommand.help_reply());
    }
    let key = args.next_key()?;
    let group_name = args.next()?;
    // `DESTROY` doesn't have this argument.
    let id_or_consumer = args.next().unwrap_or_default();
    let option_arg_count = args.len();
    let XgroupOptions { create_stream, entries_read } = XgroupOptions::parse(args, &subcommand)?;

    let stream = StreamHandle::open(keyspace, key)?;
    if !stream.exists && !create_stream {
        return Err(CommandError::generic(
            "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want \
             to use the MKSTREAM option to create an empty stream automatically.",
        ));
    }
    // The arms are in the same order as Redis' checks.
    match (subcommand.action, ConsumerGroup::find(keyspace, &stream, &group_name)?) {
        (XgroupAction::Create, _) if option_arg_count > MAX_CREATE_OPTION_ARGS => {
            Err(subcommand.syntax_error())
        }
        (XgroupAction::Create, existing) => {
            let last_delivered_id = if id_or_consumer == "$" {
                stream.meta.last_id
            } else {
                StreamId::parse(&id_or_consumer)?
            };
            if existing.is_some() {
                return Ok(Reply::Error("BUSYGROUP Consumer Group name already exists".into()));
            }
            // With `MKSTREAM`, this creates the stream.
            stream.save_meta(keyspace)?;
            let progress = GroupProgress { last_delivered_id, entries_read };
            ConsumerGroup::new(&stream, group_name, progress).save(keyspace)?;
            keyspace.notify(EventClass::Stream, "xgroup-create", &stream.key)?;
            Ok(Reply::OK)
        }
        (XgroupAction::Destroy, None) => Ok(Reply::count(0)),
        (XgroupAction::Destroy, Some(group)) => {
            group.destroy(keyspace)?;
            keyspace.notify(EventClass::Stream, "xgroup-destroy", &stream.key)?;
            Ok(Reply::count(1))
        }
        (_, None) => Err(no_such_group_error(keyspace, &stream, &group_name)),
        (XgroupAction::SetId, _) if option_arg_count > MAX_SETID_OPTION_ARGS => {
            Err(subcommand.syntax_error())
        }
        (XgroupAction::SetId, Some(mut group)) => {
            let last_delivered_id = if id_or_consumer == "$" {
                stream.meta.last_id
            } else {
                // Unlike `CREATE`, this accepts `-` and `+`. An omitted sequence number is 0.
                StreamId::parse_bound(&id_or_consumer, 0)?
            };
            group.progress = GroupProgress { last_delivered_id, entries_read };
            group.save(keyspace)?;
            keyspace.notify(EventClass::Stream, "xgroup-setid", &stream.key)?;
            Ok(Reply::OK)
        }
        (XgroupAction::CreateConsumer, Some(group)) => {
            let is_new = group.consumer(keyspace, &id_or_consumer)?.is_none();
            if is_new {
                group.touch_consumer(keyspace, &id_or_consumer, ConsumerActivity::Polled)?;
            }
            Ok(Reply::Integer(is_new.into()))
        }
        (XgroupAction::DeleteConsumer, Some(group)) => {
            let pending_count = group.remove_consumer(keyspace, &id_or_consumer)?;
            Ok(Reply::count(pending_count))
        }
        (XgroupAction::Help, Some(_)) => unreachable!("HELP is handled above"),
    }
}
