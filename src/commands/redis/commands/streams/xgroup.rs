//! `XGROUP`, which creates, changes and deletes consumer groups and their consumers.

use super::group::{Activity, Group, no_such_group};
use super::id::Id;
use super::layout::Progress;
use super::stream::Stream;
use super::subcommand::{Spec, Subcommand};
use crate::redis::commands::arguments::takes_with_value;
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::Class;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Reply, Words};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Create,
    CreateConsumer,
    DeleteConsumer,
    Destroy,
    SetId,
    Help,
}

const SUBCOMMANDS: &[Spec<Action>] = &[
    Spec {
        action: Action::Create,
        name: "create",
        arity: -5,
        usage: "<key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
        summary: "Create a group that delivers the entries after this id.",
    },
    Spec {
        action: Action::CreateConsumer,
        name: "createconsumer",
        arity: 5,
        usage: "<key> <group> <consumer>",
        summary: "Add a consumer to a group.",
    },
    Spec {
        action: Action::DeleteConsumer,
        name: "delconsumer",
        arity: 5,
        usage: "<key> <group> <consumer>",
        summary: "Delete a consumer and its pending entries.",
    },
    Spec {
        action: Action::Destroy,
        name: "destroy",
        arity: 4,
        usage: "<key> <group>",
        summary: "Delete a group.",
    },
    Spec {
        action: Action::SetId,
        name: "setid",
        arity: -5,
        usage: "<key> <group> <id|$> [ENTRIESREAD <count>]",
        summary: "Let a group deliver the entries after this id.",
    },
    Spec { action: Action::Help, name: "help", arity: 2, usage: "", summary: "Print this help." },
];

/// The most words that the options of `CREATE` and `SETID` have if none is repeated.
const MAX_CREATE_OPTION_WORDS: usize = 3;
const MAX_SETID_OPTION_WORDS: usize = 2;

#[derive(Default)]
struct Options {
    /// `MKSTREAM`
    may_create_stream: bool,
    /// `ENTRIESREAD`
    entries_read: Option<i64>,
}

impl Options {
    fn parse(words: &mut Words<'_>, subcommand: &Subcommand<Action>) -> Result<Options> {
        let mut options = Options::default();
        while !words.is_empty() {
            if subcommand.action == Action::Create && words.takes("MKSTREAM") {
                options.may_create_stream = true;
            } else if takes_with_value(words, "ENTRIESREAD") {
                options.entries_read = match words.integer()? {
                    ..-1 => {
                        return Err(Stop::error("value for ENTRIESREAD must be positive or -1"));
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
pub(super) fn xgroup(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let subcommand = Subcommand::parse(words, "xgroup", SUBCOMMANDS)?;
    if subcommand.action == Action::Help {
        return Ok(subcommand.help());
    }
    let key = words.key()?;
    let group_name = words.next()?;
    // An id or the name of a consumer. `DESTROY` has neither.
    let argument = words.next().unwrap_or_default();
    let option_words = words.len();
    let Options { may_create_stream, entries_read } = Options::parse(words, &subcommand)?;

    let stream = Stream::open(keyspace, key)?;
    if !stream.exists && !may_create_stream {
        return Err(Stop::error(
            "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
             MKSTREAM option to create an empty stream automatically.",
        ));
    }
    // The order of the arms is that of Redis' checks.
    match (subcommand.action, Group::find(keyspace, &stream, &group_name)?) {
        (Action::Create, _) if option_words > MAX_CREATE_OPTION_WORDS => {
            Err(subcommand.syntax_error())
        }
        (Action::Create, existing) => {
            let last_delivered_id =
                if argument == "$" { stream.head.last_id } else { Id::parse(&argument)? };
            if existing.is_some() {
                return Ok(Reply::Error("BUSYGROUP Consumer Group name already exists".into()));
            }
            // With `MKSTREAM`, this creates the stream.
            stream.save_head(keyspace)?;
            let progress = Progress { last_delivered_id, entries_read };
            Group::new(&stream, group_name, progress).save(keyspace)?;
            keyspace.notify(Class::Stream, "xgroup-create", &stream.key)?;
            Ok(Reply::OK)
        }
        (Action::Destroy, None) => Ok(Reply::count(0)),
        (Action::Destroy, Some(group)) => {
            group.destroy(keyspace)?;
            keyspace.notify(Class::Stream, "xgroup-destroy", &stream.key)?;
            Ok(Reply::count(1))
        }
        (_, None) => Err(no_such_group(keyspace, &stream, &group_name)),
        (Action::SetId, _) if option_words > MAX_SETID_OPTION_WORDS => {
            Err(subcommand.syntax_error())
        }
        (Action::SetId, Some(mut group)) => {
            let last_delivered_id =
                if argument == "$" { stream.head.last_id } else { Id::parse_bound(&argument, 0)? };
            group.progress = Progress { last_delivered_id, entries_read };
            group.save(keyspace)?;
            keyspace.notify(Class::Stream, "xgroup-setid", &stream.key)?;
            Ok(Reply::OK)
        }
        (Action::CreateConsumer, Some(group)) => {
            let is_new = group.consumer(keyspace, &argument)?.is_none();
            if is_new {
                group.touch_consumer(keyspace, &argument, Activity::Asked)?;
            }
            Ok(Reply::Integer(is_new.into()))
        }
        (Action::DeleteConsumer, Some(group)) => {
            let pending_entries = group.remove_consumer(keyspace, &argument)?;
            Ok(Reply::count(pending_entries))
        }
        (Action::Help, Some(_)) => unreachable!("it was answered above"),
    }
}
