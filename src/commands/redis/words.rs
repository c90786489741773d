//! The words of a request, read one after the other.

use bytes::Bytes;
use raft_state::kv::MAX_KEY_BYTES;

use super::Reply;

/// How many databases `SELECT` offers, as Redis does.
pub const DATABASES: u8 = 16;

/// The first byte of the keys of all databases but the first one. It never occurs in UTF-8.
const DATABASE_MARK: u8 = 0xff;

/// The length of the shortest key that is too long for the store.
const OVERLONG_BYTES: usize = MAX_KEY_BYTES as usize + 1;

/// Stands for the names of database 0 that begin with the mark, and so would find the keys of other databases.
static MARKED_KEY: [u8; OVERLONG_BYTES] = [DATABASE_MARK; OVERLONG_BYTES];

/// What is wrong with a request.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Mistake {
    #[error("syntax error")]
    Syntax,
    #[error("value is not an integer or out of range")]
    NotAnInteger,
    #[error("increment or decrement would overflow")]
    Overflow,
    #[error("wrong number of arguments for '{0}' command")]
    Count(&'static str),
    #[error("unknown subcommand '{}'. Try {} HELP.", .0, .1.to_uppercase())]
    Subcommand(String, &'static str),
    #[error("Syntax error in HELLO option '{0}'")]
    Hello(String),
    #[error("invalid expire time in '{0}' command")]
    ExpireTime(&'static str),
    #[error("a key has 1 to {MAX_KEY_BYTES} bytes, with those that its database adds")]
    Key,
    #[error("a key can't begin with the byte 0xff: it marks the keys of other databases")]
    MarkedKey,
    #[error("Unsupported option {0}")]
    Option(String),
    #[error("Unrecognized option '{0}'")]
    Unrecognized(String),
    #[error("{0} cannot contain spaces, newlines or special characters.")]
    Name(String),
    #[error("{0}")]
    Other(&'static str),
    #[error("{0}")]
    Text(String),
}

impl Mistake {
    /// Whether the request only breaks a limit of this cluster, and Redis would accept it.
    pub const fn is_limit(&self) -> bool {
        matches!(self, Mistake::Key | Mistake::MarkedKey)
    }
}

impl From<Mistake> for Reply {
    fn from(mistake: Mistake) -> Reply {
        Reply::error(mistake)
    }
}

/// The database that a connection uses. The keys of all but the first one have a prefix in the
/// cluster: the byte 0xff, the database's number in decimal, and a slash.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Database(u8);

impl Database {
    /// The database of this number.
    pub fn new(number: i64) -> Result<Database, Mistake> {
        let number = u8::try_from(number).ok().filter(|number| *number < DATABASES);
        number.map(Database).ok_or(Mistake::Other("DB index is out of range"))
    }

    /// The database of a key of the cluster; `None` if no Redis client can name that key.
    pub fn of(key: &[u8]) -> Option<Database> {
        let is_short = key.len() <= MAX_KEY_BYTES as usize;
        Database::split(key).filter(|_| is_short).map(|(database, _)| database)
    }

    /// The database of a key of the cluster, and the name that clients use for it there.
    pub fn split(key: &[u8]) -> Option<(Database, &[u8])> {
        let (number, name) = match key {
            [DATABASE_MARK, ones @ b'1'..=b'9', b'/', name @ ..] => (ones - b'0', name),
            [DATABASE_MARK, b'1', ones @ b'0'..=b'9', b'/', name @ ..] => (10 + ones - b'0', name),
            [DATABASE_MARK, ..] => return None,
            name => (0, name),
        };
        (number < DATABASES && !name.is_empty()).then_some((Database(number), name))
    }

    pub const fn number(self) -> u8 {
        self.0
    }

    /// What its keys begin with in the cluster.
    pub fn prefix(self) -> Vec<u8> {
        match self.0 {
            0 => Vec::new(),
            number => [&[DATABASE_MARK], number.to_string().as_bytes(), b"/"].concat(),
        }
    }

    /// The exclusive upper bound of its keys in the cluster. Only database 0 needs one, since it has no
    /// prefix. For the others this is empty.
    pub fn end(self) -> Vec<u8> {
        match self.0 {
            0 => vec![DATABASE_MARK],
            _ => Vec::new(),
        }
    }

    /// Strips this database's prefix from a key of the cluster, which gives the name that clients use.
    pub fn name(self, key: &[u8]) -> &[u8] {
        key.get(self.prefix().len()..).unwrap_or_default()
    }

    /// Checks a client's name for a key, and adds this database's prefix, which gives the key in the cluster.
    pub fn key(self, word: &Bytes) -> Result<Bytes, Mistake> {
        let key = self.lookup_key(word);
        check_key(&key)?;
        Ok(key)
    }

    /// Like [`Database::key`], but takes any name. For one that no key can have, the result is empty or too long
    /// for the store, so it is always absent.
    pub fn lookup_key(self, word: &Bytes) -> Bytes {
        match (self.0, word.first()) {
            (_, None) => Bytes::new(),
            (0, Some(&DATABASE_MARK)) => Bytes::from_static(&MARKED_KEY),
            (0, _) => word.clone(),
            _ => [&self.prefix(), word.get(..OVERLONG_BYTES).unwrap_or(word)].concat().into(),
        }
    }
}

/// Checks that the store can hold a result of [`Database::lookup_key`].
pub(super) fn check_key(key: &[u8]) -> Result<(), Mistake> {
    match key.len() {
        1..OVERLONG_BYTES => Ok(()),
        _ if key == MARKED_KEY => Err(Mistake::MarkedKey),
        _ => Err(Mistake::Key),
    }
}

/// The words of a request after the command's name.
#[derive(Debug)]
pub struct Words<'a> {
    rest: &'a [Bytes],
    database: Database,
    checks_keys: bool,
}

impl<'a> Words<'a> {
    pub const fn new(rest: &'a [Bytes], database: Database) -> Words<'a> {
        Words { rest, database, checks_keys: true }
    }

    /// The words for a command's handler. Their keys [may be impossible](Database::lookup_key), since the keyspace
    /// checks a key when it creates it.
    pub(super) const fn with_any_keys(rest: &'a [Bytes], database: Database) -> Words<'a> {
        Words { rest, database, checks_keys: false }
    }

    pub const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub const fn len(&self) -> usize {
        self.rest.len()
    }

    /// The database to which its keys belong.
    pub const fn database(&self) -> Database {
        self.database
    }

    /// The words that are left.
    pub const fn rest(&self) -> &'a [Bytes] {
        self.rest
    }

    #[expect(clippy::should_implement_trait, reason = "a missing word is a mistake, not an end")]
    pub fn next(&mut self) -> Result<Bytes, Mistake> {
        let (first, rest) = self.rest.split_first().ok_or(Mistake::Syntax)?;
        self.rest = rest;
        Ok(first.clone())
    }

    /// The next word, which is a key.
    pub fn key(&mut self) -> Result<Bytes, Mistake> {
        let name = self.rest.split_off_first().ok_or(Mistake::Syntax)?;
        if self.checks_keys { self.database.key(name) } else { Ok(self.database.lookup_key(name)) }
    }

    /// All words that are left, which are keys.
    pub fn keys(&mut self) -> Result<Vec<Bytes>, Mistake> {
        let mut keys = Vec::with_capacity(self.len());
        while !self.is_empty() {
            keys.push(self.key()?);
        }
        Ok(keys)
    }

    /// The next word, which is a number.
    pub fn integer(&mut self) -> Result<i64, Mistake> {
        integer(&self.next()?).ok_or(Mistake::NotAnInteger)
    }

    /// Takes the next word if it is this option, given in upper case.
    pub fn takes(&mut self, option: &str) -> bool {
        let Some((first, rest)) = self.rest.split_first() else { return false };
        let is_next = first.eq_ignore_ascii_case(option.as_bytes());
        if is_next {
            self.rest = rest;
        }
        is_next
    }
}

/// The longest part of a word that is repeated in an error.
pub const QUOTED_BYTES: usize = 128;

/// A word as errors repeat it.
pub fn quoted(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(QUOTED_BYTES)]).into_owned()
}

/// Reads a number as Redis does: decimal, without a plus sign, leading zeros or spaces.
pub fn integer(text: &[u8]) -> Option<i64> {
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
