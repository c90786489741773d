//! `XGROUP`, and how far a group has read.

use super::id::Id;
use super::layout::{Group, Stream};
use super::{Form, Subcommand, no_group, takes_valued};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Reply, Words};

#[rustfmt::skip]
const FORMS: &[Form] = &[
    ("create", -5, " <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]", "Create a group that delivers the entries after this id."),
    ("createconsumer", 5, " <key> <group> <consumer>", "Add a consumer to a group."),
    ("delconsumer", 5, " <key> <group> <consumer>", "Delete a consumer and its pending entries."),
    ("destroy", 4, " <key> <group>", "Delete a group."),
    ("setid", -5, " <key> <group> <id|$> [ENTRIESREAD <count>]", "Let a group deliver the entries after this id."),
    ("help", 2, "", "Print this help."),
];

pub(super) fn xgroup(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let subcommand = Subcommand::read(words, "xgroup", FORMS)?;
    if subcommand.name == "help" {
        return Ok(subcommand.help(FORMS));
    }
    // The argument is an id or a consumer.
    let (key, name, argument) = (words.key()?, words.next()?, words.next().unwrap_or_default());
    let option_words = words.len();
    let (may_create, read) = options(words, &subcommand)?;
    let stream = Stream::open(keys, key)?;
    if !stream.exists && !may_create {
        return Err(Stop::error(
            "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
             MKSTREAM option to create an empty stream automatically.",
        ));
    }
    match (subcommand.name, stream.group(keys, &name)?) {
        ("create", _) if option_words > 3 => Err(subcommand.syntax_error()),
        ("create", group) => {
            let last = if argument == "$" { stream.last } else { Id::parse(&argument)? };
            if group.is_some() {
                return Ok(Reply::Error("BUSYGROUP Consumer Group name already exists".into()));
            }
            stream.save(keys)?;
            stream.new_group(name, last, read).save(keys).map(|()| Reply::OK)
        }
        ("destroy", None) => Ok(Reply::count(0)),
        ("destroy", Some(group)) => group.destroy(keys).map(|()| Reply::count(1)),
        (_, None) => Err(no_group(keys.database.name(&stream.key), &name)),
        ("setid", _) if option_words > 2 => Err(subcommand.syntax_error()),
        ("setid", _) => {
            let last = if argument == "$" { stream.last } else { Id::parse_bound(&argument, 0)? };
            stream.new_group(name, last, read).save(keys).map(|()| Reply::OK)
        }
        ("createconsumer", Some(group)) => match group.consumer(keys, &argument)? {
            Some(_) => Ok(Reply::count(0)),
            None => group.see(keys, &argument, false).map(|()| Reply::count(1)),
        },
        (_, Some(group)) => group.remove_consumer(keys, &argument).map(Reply::count),
    }
}

/// Reads `MKSTREAM` and `ENTRIESREAD`.
fn options(words: &mut Words<'_>, subcommand: &Subcommand) -> Result<(bool, Option<i64>)> {
    let (mut may_create, mut read) = (false, None);
    while !words.is_empty() {
        if subcommand.name == "create" && words.takes("MKSTREAM") {
            may_create = true;
        } else if takes_valued(words, "ENTRIESREAD") {
            read = match words.integer()? {
                ..-1 => return Err(Stop::error("value for ENTRIESREAD must be positive or -1")),
                -1 => None,
                count => Some(count),
            };
        } else {
            return Err(subcommand.syntax_error());
        }
    }
    Ok((may_create, read))
}

/// Ranks would always give the exact lag. These are Redis' rules, by which it is sometimes unknown.
impl Group {
    /// Moves past the next entry.
    pub(super) fn advance(&mut self, stream: &Stream, id: Id) {
        let has_skipped = self.last < stream.first || stream.has_gap_from(self.last);
        self.read = match self.read {
            Some(read) if !has_skipped => Some(read.saturating_add(1)),
            _ => stream.added_up_to(id),
        };
        self.last = id;
    }

    /// How many entries it has yet to deliver.
    pub(super) fn lag(&self, stream: &Stream) -> Option<i64> {
        if stream.len == 0 || self.last.max(stream.max_deleted) < stream.first {
            return Some(stream.len as i64);
        }
        let counted = self.read.filter(|_| !stream.has_gap_from(self.last));
        Some(stream.added - counted.or_else(|| stream.added_up_to(self.last))?)
    }
}

impl Stream {
    /// Whether `XDEL` may have deleted an entry with this id or a greater one, after the first entry.
    fn has_gap_from(&self, id: Id) -> bool {
        self.len > 0 && self.max_deleted >= self.first.max(id)
    }

    /// How many entries it has ever had up to this id, if its counters tell.
    fn added_up_to(&self, id: Id) -> Option<i64> {
        if self.added == 0 || id == self.last || (self.len == 0 && id < self.last) {
            return Some(self.added);
        }
        let is_known = id < self.last && id <= self.first && self.max_deleted < self.first;
        is_known.then(|| (self.added - self.len as i64).max(0) + i64::from(id == self.first))
    }
}
