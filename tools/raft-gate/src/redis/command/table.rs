//! The commands that the gate knows, as `COMMAND` describes them.

use bytes::Bytes;

use super::words::integer;

/// The version of Redis that clients and scripts are told. Its `SET ... IFEQ` and `DELEX` are here, and
/// clients use them only from this version on.
pub(crate) const VERSION: &str = "8.4.0";

/// The same, with a byte for each part.
pub(crate) const VERSION_NUMBER: u32 = 0x0008_0400;

/// A command that the gate knows.
#[derive(Debug)]
pub(crate) struct Entry {
    /// Its name, in lower case.
    pub(crate) name: &'static str,
    /// How many words a request has, its name included. Negative: at least that many.
    pub(crate) arity: i8,
    /// Whether it changes keys.
    pub(crate) writes: bool,
    /// Which words are keys: the first one, the last one (negative: counted from the end), and the
    /// distance between two. All 0: none.
    pub(crate) keys: (i8, i8, i8),
}

impl Entry {
    /// Whether only the cluster can carry it out.
    pub(crate) fn needs_cluster(&self) -> bool {
        let others = [
            "dbsize",
            "eval",
            "evalsha",
            "exec",
            "flushall",
            "flushdb",
            "keys",
            "raft.once",
            "scan",
        ];
        self.keys != NO || others.contains(&self.name)
    }
}

const ONE: (i8, i8, i8) = (1, 1, 1);
const ALL: (i8, i8, i8) = (1, -1, 1);
const PAIRS: (i8, i8, i8) = (1, -1, 2);
const NO: (i8, i8, i8) = (0, 0, 0);

const fn read(name: &'static str, arity: i8, keys: (i8, i8, i8)) -> Entry {
    Entry { name, arity, writes: false, keys }
}

const fn write(name: &'static str, arity: i8, keys: (i8, i8, i8)) -> Entry {
    Entry { name, arity, writes: true, keys }
}

/// All commands, in the order of their names.
pub(crate) const COMMANDS: &[Entry] = &[
    read("acl", -2, NO),
    write("append", 3, ONE),
    read("auth", -2, NO),
    read("client", -2, NO),
    read("command", -1, NO),
    read("config", -2, NO),
    read("dbsize", 1, NO),
    write("decr", 2, ONE),
    write("decrby", 3, ONE),
    write("del", -2, ALL),
    write("delex", -2, ONE),
    read("discard", 1, NO),
    read("echo", 2, NO),
    write("eval", -3, NO),
    write("evalsha", -3, NO),
    read("exec", 1, NO),
    read("exists", -2, ALL),
    write("expire", -3, ONE),
    write("expireat", -3, ONE),
    read("expiretime", 2, ONE),
    write("flushall", -1, NO),
    write("flushdb", -1, NO),
    read("get", 2, ONE),
    write("getdel", 2, ONE),
    write("getex", -2, ONE),
    read("getrange", 4, ONE),
    write("getset", 3, ONE),
    read("hello", -1, NO),
    write("incr", 2, ONE),
    write("incrby", 3, ONE),
    read("info", -1, NO),
    read("keys", 2, NO),
    read("mget", -2, ALL),
    write("mset", -3, PAIRS),
    write("msetnx", -3, PAIRS),
    read("multi", 1, NO),
    write("persist", 2, ONE),
    write("pexpire", -3, ONE),
    write("pexpireat", -3, ONE),
    read("pexpiretime", 2, ONE),
    read("ping", -1, NO),
    write("psetex", 4, ONE),
    read("pttl", 2, ONE),
    read("quit", -1, NO),
    read("raft.metrics", 1, NO),
    write("raft.once", -4, NO),
    read("raft.token", -2, ONE),
    write("rename", 3, (1, 2, 1)),
    write("renamenx", 3, (1, 2, 1)),
    read("reset", 1, NO),
    read("scan", -2, NO),
    read("script", -2, NO),
    read("select", 2, NO),
    write("set", -3, ONE),
    write("setex", 4, ONE),
    write("setnx", 3, ONE),
    write("setrange", 4, ONE),
    read("strlen", 2, ONE),
    read("substr", 4, ONE),
    read("time", 1, NO),
    read("touch", -2, ALL),
    read("ttl", 2, ONE),
    read("type", 2, ONE),
    write("unlink", -2, ALL),
    read("unwatch", 1, NO),
    read("watch", -2, ALL),
];

const MAX_NAME_BYTES: usize = 16;

/// Finds a command by its name, in upper or lower case.
pub(crate) fn find(name: &[u8]) -> Option<&'static Entry> {
    let mut lower = [0; MAX_NAME_BYTES];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    let at = COMMANDS.binary_search_by(|entry| entry.name.as_bytes().cmp(lower)).ok()?;
    Some(&COMMANDS[at])
}

impl Entry {
    /// Whether a request of this many words, the name included, can be complete.
    pub(crate) const fn takes(&self, words: usize) -> bool {
        fits(self.arity, words)
    }

    /// The keys among the words of a request, its name included.
    pub(crate) fn keys_of(&self, words: &[Bytes]) -> Vec<Bytes> {
        let (first, last, step) = self.keys;
        let (first, last) = match self.name {
            // The word before the keys says how many they are.
            "eval" | "evalsha" => (3, integer(&words[2]).unwrap_or(0).saturating_add(2)),
            _ if last < 0 => (first.into(), words.len() as i64 + i64::from(last)),
            _ => (first.into(), last.into()),
        };
        let places = (first..=last.min(words.len() as i64)).step_by(step.max(1) as usize);
        places.filter(|_| first > 0).filter_map(|at| words.get(at as usize).cloned()).collect()
    }
}

/// Whether a request of so many words can be complete, given [`Entry::arity`].
pub(super) const fn fits(arity: i8, words: usize) -> bool {
    let needed = arity.unsigned_abs() as usize;
    if arity < 0 { words >= needed } else { words == needed }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_sorted_so_that_each_command_is_found() {
        for entry in COMMANDS {
            let upper = entry.name.to_uppercase();
            assert_eq!(find(upper.as_bytes()).unwrap().name, entry.name);
        }
        assert!(find(b"lpush").is_none());
        assert!(find(&[b'a'; 100]).is_none());
        assert!(find(b"").is_none());
    }
}
