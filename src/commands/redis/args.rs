//! Parses the arguments of a Redis command, and maps a client's key names to *store keys*, which
//! include a database prefix.

use bytes::Bytes;
use raft_state::kv::MAX_KEY_BYTES;

use super::Reply;

/// The number of databases that `SELECT` offers, as in Redis.
pub const DATABASE_COUNT: u8 = 16;

/// The first byte of the store keys of all databases except 0. It never occurs in UTF-8.
const DATABASE_MARKER: u8 = 0xff;

/// The length of the shortest key that is too long for the store.
const OVERLONG_KEY_BYTES: usize = MAX_KEY_BYTES as usize + 1;

/// A placeholder for names in database 0 that start with the marker byte, and would otherwise
/// address keys of other databases. It is too long for the store, so no lookup finds it.
static RESERVED_PREFIX_KEY: [u8; OVERLONG_KEY_BYTES] = [DATABASE_MARKER; OVERLONG_KEY_BYTES];

/// An error in a command's arguments.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ArgError {
    #[error("syntax error")]
    Syntax,
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    #[error("increment or decrement would overflow")]
    Overflow,
    #[error("wrong number of arguments for '{0}' command")]
    WrongArity(&'static str),
    #[error("unknown subcommand '{}'. Try {} HELP.", .0, .1.to_uppercase())]
    UnknownSubcommand(String, &'static str),
    #[error("Syntax error in HELLO option '{0}'")]
    InvalidHelloOption(String),
    #[error("invalid expire time in '{0}' command")]
    InvalidExpireTime(&'static str),
    #[error("a key has 1 to {MAX_KEY_BYTES} bytes, including its database prefix")]
    InvalidKeyLength,
    #[error("a key can't begin with the byte 0xff: it marks the keys of other databases")]
    ReservedKeyPrefix,
    #[error("Unsupported option {0}")]
    UnsupportedOption(String),
    #[error("Unrecognized option '{0}'")]
    UnrecognizedOption(String),
    #[error("{0} cannot contain spaces, newlines or special characters.")]
    InvalidName(String),
    #[error("{0}")]
    Other(&'static str),
    #[error("{0}")]
    Formatted(String),
}

impl ArgError {
    /// Whether the request only violates a limit of this cluster, and Redis would accept it.
    pub const fn is_cluster_limit(&self) -> bool {
        matches!(self, ArgError::InvalidKeyLength | ArgError::ReservedKeyPrefix)
    }
}

impl From<ArgError> for Reply {
    fn from(error: ArgError) -> Reply {
        Reply::error(error)
    }
}

/// The database that a connection uses. In the store, the keys of all databases except 0 have a
/// prefix: the byte 0xff, the database number in decimal, and a slash.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Database(u8);

impl Database {
    /// Returns the database with this number, or an error if it is out of range.
    pub fn new(number: i64) -> Result<Database, ArgError> {
        let number = u8::try_from(number).ok().filter(|number| *number < DATABASE_COUNT);
        number.map(Database).ok_or(ArgError::Other("DB index is out of range"))
    }

    /// Returns the database of a store key, or `None` if no Redis client can access that key.
    pub fn from_key(key: &[u8]) -> Option<Database> {
        let is_valid_length = key.len() <= MAX_KEY_BYTES as usize;
        Database::split_key(key).filter(|_| is_valid_length).map(|(database, _)| database)
    }

    /// Splits a store key into its database and the name that clients use.
    pub fn split_key(key: &[u8]) -> Option<(Database, &[u8])> {
        let (number, name) = match key {
            [DATABASE_MARKER, digit @ b'1'..=b'9', b'/', name @ ..] => (digit - b'0', name),
            [DATABASE_MARKER, b'1', digit @ b'0'..=b'9', b'/', name @ ..] => {
                (10 + digit - b'0', name)
            }
            [DATABASE_MARKER, ..] => return None,
            name => (0, name),
        };
        (number < DATABASE_COUNT && !name.is_empty()).then_some((Database(number), name))
    }

    pub const fn number(self) -> u8 {
        self.0
    }

    /// Returns the prefix of this database's store keys.
    pub fn prefix(self) -> Vec<u8> {
        match self.0 {
            0 => Vec::new(),
            number => [&[DATABASE_MARKER], number.to_string().as_bytes(), b"/"].concat(),
        }
    }

    /// Returns the exclusive upper bound of this database's store keys. Only database 0 needs one,
    /// since it has no prefix. For other databases the bound is empty.
    pub fn upper_bound(self) -> Vec<u8> {
        match self.0 {
            0 => vec![DATABASE_MARKER],
            _ => Vec::new(),
        }
    }

    /// Strips this database's prefix from a store key, leaving the name that clients use.
    pub fn strip_prefix(self, key: &[u8]) -> &[u8] {
        key.get(self.prefix().len()..).unwrap_or_default()
    }

    /// Validates a client's key name, and adds this database's prefix.
    pub fn to_store_key(self, name: &Bytes) -> Result<Bytes, ArgError> {
        let key = self.to_store_key_unchecked(name);
        check_key(&key)?;
        Ok(key)
    }

    /// Like [`Database::to_store_key`], but accepts any name. For an invalid name, the result is empty
    /// or too long for the store, so a lookup never finds it.
    pub fn to_store_key_unchecked(self, name: &Bytes) -> Bytes {
        match (self.0, name.first()) {
            (_, None) => Bytes::new(),
            (0, Some(&DATABASE_MARKER)) => Bytes::from_static(&RESERVED_PREFIX_KEY),
            (0, _) => name.clone(),
            _ => [&self.prefix(), name.get(..OVERLONG_KEY_BYTES).unwrap_or(name)].concat().into(),
        }
    }
}

/// Checks that the store can hold a result of [`Database::to_store_key_unchecked`].
pub(super) fn check_key(key: &[u8]) -> Result<(), ArgError> {
    match key.len() {
        1..OVERLONG_KEY_BYTES => Ok(()),
        _ if key == RESERVED_PREFIX_KEY => Err(ArgError::ReservedKeyPrefix),
        _ => Err(ArgError::InvalidKeyLength),
    }
}

/// A cursor over the arguments after the command name.
#[derive(Debug)]
pub struct Args<'a> {
    remaining: &'a [Bytes],
    database: Database,
    validates_keys: bool,
}

impl<'a> Args<'a> {
    pub const fn new(remaining: &'a [Bytes], database: Database) -> Args<'a> {
        Args { remaining, database, validates_keys: true }
    }

    /// Creates the arguments for a command handler. Their keys [may be
    /// invalid](Database::to_store_key_unchecked), since the keyspace validates a key when it creates it.
    pub(super) const fn with_unchecked_keys(
        remaining: &'a [Bytes],
        database: Database,
    ) -> Args<'a> {
        Args { remaining, database, validates_keys: false }
    }

    pub const fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    pub const fn len(&self) -> usize {
        self.remaining.len()
    }

    /// Returns the database to which the keys belong.
    pub const fn database(&self) -> Database {
        self.database
    }

    /// Returns the arguments that have not been consumed.
    pub const fn remaining(&self) -> &'a [Bytes] {
        self.remaining
    }

    #[expect(clippy::should_implement_trait, reason = "a missing argument is an error")]
    pub fn next(&mut self) -> Result<Bytes, ArgError> {
        let (first, rest) = self.remaining.split_first().ok_or(ArgError::Syntax)?;
        self.remaining = rest;
        Ok(first.clone())
    }

    /// Consumes the next argument, and converts it to a store key.
    pub fn next_key(&mut self) -> Result<Bytes, ArgError> {
        let name = self.remaining.split_off_first().ok_or(ArgError::Syntax)?;
        if self.validates_keys {
            self.database.to_store_key(name)
        } else {
            Ok(self.database.to_store_key_unchecked(name))
        }
    }

    /// Consumes all remaining arguments, and converts them to store keys.
    pub fn take_remaining_keys(&mut self) -> Result<Vec<Bytes>, ArgError> {
        let mut keys = Vec::with_capacity(self.len());
        while !self.is_empty() {
            keys.push(self.next_key()?);
        }
        Ok(keys)
    }

    /// Consumes the next argument, and parses it as an integer.
    pub fn next_integer(&mut self) -> Result<i64, ArgError> {
        parse_integer(&self.next()?).ok_or(ArgError::NotAnInteger)
    }

    /// Consumes the next argument if it equals `option`, ignoring case. Returns whether it did.
    pub fn consume_option(&mut self, option: &str) -> bool {
        let Some((first, rest)) = self.remaining.split_first() else { return false };
        let is_match = first.eq_ignore_ascii_case(option.as_bytes());
        if is_match {
            self.remaining = rest;
        }
        is_match
    }
}

/// The maximum number of bytes of an argument that an error message quotes.
pub const MAX_QUOTED_BYTES: usize = 128;

/// Truncates an argument and converts it to text, for use in an error message.
pub fn truncate_for_error(arg: &[u8]) -> String {
    String::from_utf8_lossy(&arg[..arg.len().min(MAX_QUOTED_BYTES)]).into_owned()
}

/// Parses an integer as Redis does: decimal, without a plus sign, leading zeros or spaces.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    const MAX_DIGITS: usize = i64::MAX.ilog10() as usize + 1;
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_canonical = match digits {
        // "0" is a number, but "-0" isn't.
        [b'0'] => digits.len() == text.len(),
        [first, ..] => (b'1'..=b'9').contains(first),
        [] => false,
    };
    // Checking the length first avoids scanning a long value.
    if !is_canonical || digits.len() > MAX_DIGITS {
        return None;
    }
    str::from_utf8(text).ok()?.parse().ok()
}
