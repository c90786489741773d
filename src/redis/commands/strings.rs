//! The commands for strings.

use crate::redis::Words;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::Result;
use crate::redis::table::{Entry, ONE, read};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    read("get", 2, ONE, get, ("key", "Reads a value.")),
];

pub(super) const BIT_COMMANDS: &[Entry] = &[];

fn get(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    keys.bulk_or_null(keys.string(&words.key()?)?)
}
