//! Turns the commands of the replication stream into calls for the cluster.

use bytes::Bytes;
use raft_node::redis::{Call, Database, integer, table};

use super::hold::held;
use super::runner::unfit;
use crate::error::CliError;
use crate::import::source::now_ms;

/// A longer command or `MULTI` block is split, to stay within the limits of a call.
const MAX_WEIGHT: usize = 1 << 20;

/// A word weighs its bytes and this much, since it may be a change.
const WORD_WEIGHT: usize = 50;

type Words = Vec<Bytes>;

#[derive(PartialEq, Debug)]
pub(super) enum Step {
    Run(Call),
    Clear(Database),
}

#[derive(Default)]
pub(super) struct Translator {
    /// The databases that are imported.
    databases: Vec<Database>,
    /// Whether the others are left out on purpose.
    is_partial: bool,
    /// The number of the selected database.
    selected: i64,
    is_in_block: bool,
    block: Option<Block>,
    /// What the commands so far have given.
    pub(super) steps: Vec<Step>,
    /// How many commands came from clients for certain. Redis itself deletes keys that expire.
    pub(super) writes: u64,
    /// Whether a command may have given a key a held deadline.
    pub(super) has_held: bool,
}

/// The commands since `MULTI`.
struct Block {
    call: Call,
    /// The database of the last one.
    database: Database,
    weight: usize,
}

impl Translator {
    pub(super) fn new(only: Option<Database>, selected: i64) -> Translator {
        let (databases, is_partial) = (super::databases(only), only.is_some());
        Translator { databases, is_partial, selected, ..Translator::default() }
    }

    pub(super) fn take(&mut self, words: Words) -> Result<(), CliError> {
        let name = words.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        let number = |at: usize| words.get(at).and_then(|word| integer(word));
        let database = self.imported(self.selected);
        match &name[..] {
            b"ping" | b"replconf" | b"script" | b"publish" | b"spublish" => {}
            b"function" => log::warn!("the functions of Redis have changed; the cluster has none"),
            b"select" => self.selected = number(1).ok_or_else(|| unfit(&words, "it is wrong"))?,
            b"multi" => self.is_in_block = true,
            b"exec" => {
                self.is_in_block = false;
                self.end_block();
            }
            b"flushall" => self.clear(self.databases.clone()),
            b"flushdb" => self.clear(database.into_iter().collect()),
            b"swapdb" => return Err(unfit(&words, "the cluster doesn't have it")),
            _ => {
                let target = match &name[..] {
                    b"move" => number(2),
                    b"copy" => (4..words.len()).find_map(number),
                    _ => None,
                };
                if target.is_some_and(|it| self.imported(it).is_some() != database.is_some()) {
                    return Err(unfit(&words, "one of its databases isn't imported"));
                } else if let Some(database) = database {
                    self.writes += u64::from(!matches!(&name[..], b"del" | b"unlink"));
                    let words = rewrite(&name, words)?;
                    self.has_held |= words.iter().any(|it| it == "PEXPIREAT" || it == "PXAT");
                    split(words).into_iter().for_each(|it| self.run(database, it));
                } else if !self.is_partial {
                    return Err(unfit(&words, super::no_database(self.selected)));
                }
            }
        }
        Ok(())
    }

    fn imported(&self, number: i64) -> Option<Database> {
        Database::new(number).ok().filter(|it| self.databases.contains(it))
    }

    fn clear(&mut self, databases: Vec<Database>) {
        self.end_block();
        self.writes += u64::from(!databases.is_empty());
        self.steps.extend(databases.into_iter().map(Step::Clear));
    }

    fn run(&mut self, database: Database, words: Words) {
        if !self.is_in_block {
            return self.steps.push(Step::Run(Call::one(database, words)));
        }
        if self.block.as_ref().is_some_and(|it| it.weight + weight(&words) > MAX_WEIGHT) {
            self.end_block();
        }
        let block = self.block.get_or_insert_with(|| {
            let call = Call { database, is_transaction: true, ..Call::default() };
            Block { call, database, weight: 0 }
        });
        if std::mem::replace(&mut block.database, database) != database {
            block.call.commands.push(vec!["SELECT".into(), database.number().to_string().into()]);
        }
        block.weight += weight(&words);
        block.call.commands.push(words);
    }

    fn end_block(&mut self) {
        self.steps.extend(self.block.take().map(|block| Step::Run(block.call)));
    }
}

fn weight(words: &[Bytes]) -> usize {
    words.iter().map(|word| word.len() + WORD_WEIGHT).sum()
}

fn is_one_of(word: &[u8], options: &[&str]) -> bool {
    options.iter().any(|option| word.eq_ignore_ascii_case(option.as_bytes()))
}

/// The held deadline for an option of `SET` and its number. Before version 7, Redis passes on times that
/// count from now.
fn deadline(option: &[u8], number: &[u8]) -> Option<Bytes> {
    let (factor, start) = match &option.to_ascii_lowercase()[..] {
        b"ex" => (1000, now_ms()),
        b"px" => (1, now_ms()),
        b"exat" => (1000, 0),
        b"pxat" => (1, 0),
        _ => return None,
    };
    Some(held(integer(number)?.saturating_mul(factor).saturating_add(start)).to_string().into())
}

/// Gives a command held deadlines and no conditions, since those were met, and a form that the cluster has.
fn rewrite(name: &[u8], words: Words) -> Result<Words, CliError> {
    let expire = |option: &[u8], key: &Bytes, time: &[u8]| {
        Some(vec!["PEXPIREAT".into(), key.clone(), deadline(option, time)?])
    };
    let set = |option: &[u8], key: &Bytes, time: &[u8], value: &Bytes| {
        Some(vec!["SET".into(), key.clone(), value.clone(), "PXAT".into(), deadline(option, time)?])
    };
    let rewritten = match (name, words.get(1..).unwrap_or_default()) {
        (b"expire", [key, time, ..]) => expire(b"ex", key, time),
        (b"pexpire", [key, time, ..]) => expire(b"px", key, time),
        (b"expireat", [key, time, ..]) => expire(b"exat", key, time),
        (b"pexpireat", [key, time, ..]) => expire(b"pxat", key, time),
        (b"setex", [key, time, value]) => set(b"ex", key, time, value),
        (b"psetex", [key, time, value]) => set(b"px", key, time, value),
        (b"set", [_, _, _, ..]) => Some(plain_set(&words)),
        (b"xadd" | b"xtrim", _) => Some(exact_trim(&words)),
        // What Redis 8 makes of HINCRBYFLOAT.
        (b"hsetex", [key, keeps, _, _, pairs @ ..]) if is_one_of(keeps, &["keepttl"]) => {
            Some([&["HSET".into(), key.clone()], pairs].concat())
        }
        (b"eval" | b"evalsha", _) => {
            return Err(unfit(&words[..1], "Redis passes on scripts in place of their effects"));
        }
        _ if table::find(name).is_some() => return Ok(words),
        _ => None,
    };
    rewritten.ok_or_else(|| unfit(&words, "the cluster doesn't have it"))
}

fn plain_set(words: &[Bytes]) -> Words {
    let (mut plain, mut options) = (words[..3].to_vec(), words[3..].iter());
    while let Some(option) = options.next() {
        if is_one_of(option, &["keepttl"]) {
            plain.push(option.clone());
        } else if !is_one_of(option, &["nx", "xx", "get"]) {
            let time = options.next().and_then(|value| deadline(option, value));
            plain.extend(time.into_iter().flat_map(|time| ["PXAT".into(), time]));
        }
    }
    plain
}

/// Redis makes a trim with `~` exact, but leaves its `LIMIT` for the replica to ignore.
fn exact_trim(words: &[Bytes]) -> Words {
    let (mut exact, mut at) = (words.to_vec(), 2);
    while let Some(option) = exact.get(at) {
        let has_sign = exact.get(at + 1).is_some_and(|next| is_one_of(next, &["=", "~"]));
        match &option.to_ascii_lowercase()[..] {
            b"nomkstream" => at += 1,
            b"maxlen" | b"minid" => at += 2 + usize::from(has_sign),
            b"limit" => drop(exact.drain(at..exact.len().min(at + 2))),
            // The default of Redis 8.2.
            b"keepref" => drop(exact.remove(at)),
            _ => break,
        }
    }
    exact
}

/// Splits a long command that does the same to many elements or keys.
fn split(words: Words) -> Vec<Words> {
    if weight(&words) <= MAX_WEIGHT {
        return vec![words];
    }
    let is_option = |word: &&Bytes| is_one_of(word, &["nx", "xx", "gt", "lt", "ch"]);
    let (head_words, item_words) = match &words[0].to_ascii_lowercase()[..] {
        b"del" | b"unlink" => (1, 1),
        b"mset" => (1, 2),
        b"sadd" | b"srem" | b"lpush" | b"rpush" | b"hdel" | b"zrem" => (2, 1),
        b"hset" | b"hmset" => (2, 2),
        b"zadd" => (2 + words.iter().skip(2).take_while(is_option).count(), 2),
        b"xack" => (3, 1),
        _ => return vec![words],
    };
    let Some((head, items)) = words.split_at_checked(head_words).filter(|it| !it.1.is_empty())
    else {
        return vec![words];
    };
    let (mut parts, mut room) = (Vec::<Words>::new(), 0);
    for item in items.chunks(item_words) {
        match parts.last_mut().filter(|_| weight(item) <= room) {
            Some(part) => part.extend_from_slice(item),
            None => {
                parts.push([head, item].concat());
                room = MAX_WEIGHT;
            }
        }
        room = room.saturating_sub(weight(item));
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps for some commands: each with its database, and a block in brackets.
    fn steps(only: Option<i64>, commands: &str) -> Result<String, String> {
        let mut translator = Translator::new(only.map(|it| Database::new(it).unwrap()), 0);
        for command in commands.split("; ") {
            let words = command.split(' ').map(|word| word.to_owned().into()).collect();
            translator.take(words).map_err(|error| error.message().to_owned())?;
        }
        let text = |words: &Words| String::from_utf8(words.join(&b' ')).unwrap();
        let shown = translator.steps.iter().map(|step| match step {
            Step::Clear(database) => format!("{}:clear", database.number()),
            Step::Run(Call { database, commands, is_transaction, .. }) => {
                let all = commands.iter().map(text).collect::<Vec<_>>().join(", ");
                let all = if *is_transaction { format!("[{all}]") } else { all };
                format!("{}:{all}", database.number())
            }
        });
        Ok(shown.collect::<Vec<_>>().join("; "))
    }

    #[test]
    fn commands_get_forms_that_the_cluster_has() {
        let late = held(7000);
        for (sent, applied) in [
            ("set k v ifeq px exat 7 get", format!("set k v PXAT {late}")),
            ("SET k v XX KEEPTTL", "SET k v KEEPTTL".into()),
            ("PEXPIREAT k 7000 GT", format!("PEXPIREAT k {late}")),
            ("xadd s maxlen = 5 limit 9 1-1 limit 3", "xadd s maxlen = 5 1-1 limit 3".into()),
            ("HSETEX h KEEPTTL FIELDS 1 f 1.5", "HSET h f 1.5".into()),
        ] {
            assert_eq!(steps(None, sent), Ok(format!("0:{applied}")));
        }
    }

    #[test]
    fn each_held_deadline_is_noticed() {
        for (command, holds) in [
            ("set k v", false),
            ("set k v ex 7", true),
            ("setex k 7 v", true),
            ("expire k 7", true),
        ] {
            let mut translator = Translator::new(None, 0);
            translator.take(command.split(' ').map(Bytes::from).collect()).unwrap();
            assert_eq!(translator.has_held, holds, "{command}");
        }
    }

    #[test]
    fn a_block_is_one_call_once_it_is_complete() {
        let block = "select 2; multi; incr a; ping; select 3; incr b";
        assert_eq!(steps(None, block).unwrap(), "");
        let block = format!("{block}; exec; flushdb");
        assert_eq!(steps(None, &block).unwrap(), "2:[incr a, SELECT 3, incr b]; 3:clear");
        assert_eq!(steps(Some(2), &format!("{block}; flushall")).unwrap(), "2:[incr a]; 2:clear");
    }

    #[test]
    fn what_the_cluster_would_miss_is_an_error() {
        for (only, commands, why) in [
            (None, "pfadd k secret", "\"pfadd\" \"k\" can't be applied: the cluster doesn't"),
            (None, "hsetex h pxat 5 fields 1 f v", "doesn't have it"),
            (None, "select 16; set a b", "database 16"),
            (Some(1), "swapdb 0 1", "doesn't have it"),
            (Some(1), "move k 1", "isn't imported"),
            (Some(0), "copy 5 6 replace db 1", "isn't imported"),
        ] {
            let error = steps(only, commands).unwrap_err();
            assert!(error.contains(why), "{commands}: {error}");
        }
    }
}
