//! Turns the commands of the replication stream into steps for the cluster. It keeps track of `SELECT`
//! and `MULTI`; `rewrite.rs` adapts each single command.
//!
//! A write outside `MULTI` becomes a step at once. Those between `MULTI` and `EXEC` gather in a
//! [`Block`], which becomes one step at `EXEC`.

use raft_commands::redis::{Call, Database, integer};

use super::databases::{Databases, no_such_database};
use super::rewrite::{MAX_WEIGHT, NO_SUCH_COMMAND, Words, rewrite, split, weight};
use super::runner::cannot_apply;
use crate::error::CliError;

/// Something for the cluster to do.
#[derive(PartialEq, Debug)]
pub(super) enum Step {
    Run(Call),
    /// Delete all keys of the database.
    Clear(Database),
}

#[derive(Default)]
pub(super) struct Translator {
    /// The databases that are imported. Commands for others are dropped.
    databases: Databases,
    /// The number of the stream's last `SELECT`.
    selected: i64,
    /// Whether the stream is between `MULTI` and `EXEC`.
    is_in_multi: bool,
    /// The writes since `MULTI` that aren't a step yet. It is `None` until there is one.
    block: Option<Block>,
    /// The output, which the caller drains.
    pub(super) steps: Vec<Step>,
    /// How many commands have certainly come from clients. `DEL` and `UNLINK` don't count, because
    /// Redis sends those itself when keys expire.
    pub(super) client_writes: u64,
    /// Whether a command may have given a key a postponed deadline: one that `rewrite` has moved
    /// into the future. If so, the import must restore the true deadlines at its end.
    pub(super) has_postponed: bool,
}

/// The commands since `MULTI`, as one transaction.
struct Block {
    call: Call,
    /// The database of the last command.
    database: Database,
    /// The sum of the commands' [`weight`]: about the bytes that they cause in a log entry.
    weight: usize,
}

impl Translator {
    /// `selected` is the database in which the stream begins.
    pub(super) fn new(databases: Databases, selected: i64) -> Translator {
        Translator { databases, selected, ..Translator::default() }
    }

    /// Takes the next command of the stream, and adds to `steps` what it completes.
    pub(super) fn translate(&mut self, command: Words) -> Result<(), CliError> {
        let name = command.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        match &name[..] {
            // These change no keys.
            b"ping" | b"replconf" | b"script" | b"publish" | b"spublish" => {}
            // Redis replicates this read when it caches the count in the value. The cluster needs no cache.
            b"pfcount" => {}
            b"function" => log::warn!("the functions of Redis have changed; the cluster has none"),
            b"select" => match integer_at(&command, 1) {
                Some(number) => self.selected = number,
                None => return Err(cannot_apply(&command, "it is wrong")),
            },
            b"multi" => self.is_in_multi = true,
            b"exec" => {
                self.is_in_multi = false;
                self.end_block();
            }
            b"flushall" => self.clear(self.databases.iter().collect()),
            b"flushdb" => self.clear(Vec::from_iter(self.databases.get(self.selected))),
            b"swapdb" => return Err(cannot_apply(&command, NO_SUCH_COMMAND)),
            _ => self.translate_write(&name, command)?,
        }
        Ok(())
    }

    /// Translates a command that changes keys. `name` is in lower case.
    fn translate_write(&mut self, name: &[u8], command: Words) -> Result<(), CliError> {
        let database = self.databases.get(self.selected);
        // MOVE and COPY can be applied only if both of their databases are imported, or neither is.
        if let Some(number) = destination_database(name, &command) {
            let is_destination_imported = self.databases.get(number).is_some();
            if is_destination_imported != database.is_some() {
                return Err(cannot_apply(&command, "one of its databases isn't imported"));
            }
        }
        let Some(database) = database else {
            return match self.databases {
                Databases::All => Err(cannot_apply(&command, &no_such_database(self.selected))),
                // The operator has left this database out.
                Databases::Only(_) => Ok(()),
            };
        };
        if !matches!(name, b"del" | b"unlink") {
            self.client_writes += 1;
        }
        let command = rewrite(name, command)?;
        // After `rewrite`, each deadline has one of these forms. A false alarm only costs a scan.
        self.has_postponed |= command.iter().any(|word| word == "PEXPIREAT" || word == "PXAT");
        for piece in split(command) {
            if self.is_in_multi {
                self.add_to_block(database, piece);
            } else {
                self.steps.push(Step::Run(Call::one(database, piece)));
            }
        }
        Ok(())
    }

    fn clear(&mut self, databases: Vec<Database>) {
        // Clearing takes several entries of the log, so it can't be part of a transaction.
        self.end_block();
        if !databases.is_empty() {
            self.client_writes += 1;
        }
        self.steps.extend(databases.into_iter().map(Step::Clear));
    }

    /// A block that gets too heavy for one call becomes several transactions.
    fn add_to_block(&mut self, database: Database, command: Words) {
        let command_weight = weight(&command);
        if self.block.as_ref().is_some_and(|block| block.weight + command_weight > MAX_WEIGHT) {
            self.end_block();
        }
        let block = self.block.get_or_insert_with(|| {
            let call = Call { database, is_transaction: true, ..Call::default() };
            Block { call, database, weight: 0 }
        });
        if block.database != database {
            block.call.commands.push(vec!["SELECT".into(), database.number().to_string().into()]);
            block.database = database;
        }
        block.call.commands.push(command);
        block.weight += command_weight;
    }

    fn end_block(&mut self) {
        if let Some(block) = self.block.take() {
            self.steps.push(Step::Run(block.call));
        }
    }
}

/// The number of the other database that a command writes to, if it names one.
fn destination_database(name: &[u8], command: &Words) -> Option<i64> {
    match name {
        // MOVE key database
        b"move" => integer_at(command, 2),
        // COPY source destination [DB database] [REPLACE], with the options in any order. The
        // database is the only number among them, and at the earliest word 4.
        b"copy" => (4..command.len()).find_map(|index| integer_at(command, index)),
        _ => None,
    }
}

fn integer_at(command: &Words, index: usize) -> Option<i64> {
    integer(command.get(index)?)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::deadlines::postponed;
    use super::*;

    /// The steps for some commands: each with its database, and a block in brackets.
    fn steps(only: Option<i64>, commands: &str) -> Result<String, String> {
        let only = only.map(|number| Databases::Only(Database::new(number).unwrap()));
        let mut translator = Translator::new(only.unwrap_or(Databases::All), 0);
        for command in commands.split("; ") {
            let words = command.split(' ').map(|word| word.to_owned().into()).collect();
            translator.translate(words).map_err(|error| error.message().to_owned())?;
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
        let late = postponed(7000);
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
    fn only_the_writes_of_a_hyperloglog_are_applied() {
        let applied = steps(None, "pfadd a x; PFCOUNT a; multi; pfcount a; pfmerge b a; exec");
        assert_eq!(applied.unwrap(), "0:pfadd a x; 0:[pfmerge b a]");
    }

    #[test]
    fn each_postponed_deadline_is_noticed() {
        for (command, postpones) in [
            ("set k v", false),
            ("set k v ex 7", true),
            ("setex k 7 v", true),
            ("expire k 7", true),
        ] {
            let mut translator = Translator::new(Databases::All, 0);
            translator.translate(command.split(' ').map(Bytes::from).collect()).unwrap();
            assert_eq!(translator.has_postponed, postpones, "{command}");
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
            (None, "geoadd k 1 2 secret", "\"geoadd\" \"k\" can't be applied: the cluster doesn't"),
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
