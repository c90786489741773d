//! Translates the commands that a Redis server sends to its replicas (the *replication stream*)
//! into steps that replay them on the cluster. This module tracks `SELECT` and `MULTI`;
//! `rewrite.rs` adapts the individual commands.
//!
//! A write outside `MULTI` becomes a step immediately. Writes between `MULTI` and `EXEC` are
//! collected in a [`MultiBlock`], which becomes a single step at `EXEC`.

use raft_commands::redis::{Call, Database, parse_integer};
use raft_ctl_core::error::CliError;

use super::databases::{DatabaseFilter, no_such_database_message};
use super::rewrite::{
    Argv, MAX_ESTIMATED_SIZE, UNSUPPORTED_REASON, estimated_size, rewrite_command, split_command,
};
use super::runner::replay_error;

/// An operation to perform on the cluster.
#[derive(PartialEq, Debug)]
pub(super) enum ReplayStep {
    Execute(Call),
    /// Delete all keys of the database.
    ClearDatabase(Database),
}

#[derive(Default)]
pub(super) struct CommandTranslator {
    /// The databases to import. Commands for other databases are dropped.
    databases: DatabaseFilter,
    /// The database number from the stream's last `SELECT`.
    selected_database: i64,
    /// Whether the stream is between `MULTI` and `EXEC`.
    is_in_multi: bool,
    /// The writes since `MULTI` that haven't been emitted as a step, or `None` if there are none.
    block: Option<MultiBlock>,
    /// The output, which the caller drains.
    pub(super) steps: Vec<ReplayStep>,
    /// The number of commands that certainly came from clients. `DEL` and `UNLINK` aren't counted,
    /// because Redis also sends them when keys expire.
    pub(super) client_write_count: u64,
    /// Whether `rewrite_command` may have postponed the expiry of a key (see `expiry.rs`). If so,
    /// the import must restore the original expiry times when it finishes.
    pub(super) has_postponed_expiries: bool,
}

/// The commands since `MULTI`, as one transaction.
struct MultiBlock {
    call: Call,
    /// The database of the last command.
    database: Database,
    /// The sum of the commands' [`estimated_size`]: roughly their size in a log entry.
    estimated_size: usize,
}

impl CommandTranslator {
    /// `selected_database` is the database in which the stream starts.
    pub(super) fn new(databases: DatabaseFilter, selected_database: i64) -> CommandTranslator {
        CommandTranslator { databases, selected_database, ..CommandTranslator::default() }
    }

    /// Processes the next command of the stream, and appends any completed steps to `steps`.
    pub(super) fn translate(&mut self, command: Argv) -> Result<(), CliError> {
        let name = command.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        match &name[..] {
            // These change no keys.
            b"ping" | b"replconf" | b"script" | b"publish" | b"spublish" => {}
            // Redis replicates this read when it caches the count in the value. The cluster needs
            // no cache.
            b"pfcount" => {}
            b"function" => log::warn!("the functions of Redis have changed; the cluster has none"),
            b"select" => match integer_at(&command, 1) {
                Some(number) => self.selected_database = number,
                None => return Err(replay_error(&command, "its database number is invalid")),
            },
            b"multi" => self.is_in_multi = true,
            b"exec" => {
                self.is_in_multi = false;
                self.finish_block();
            }
            b"flushall" => self.clear_databases(self.databases.iter().collect()),
            b"flushdb" => {
                self.clear_databases(Vec::from_iter(self.databases.get(self.selected_database)))
            }
            b"swapdb" => return Err(replay_error(&command, UNSUPPORTED_REASON)),
            _ => self.translate_write(&name, command)?,
        }
        Ok(())
    }

    /// Translates a command that changes keys. `name` is in lower case.
    fn translate_write(&mut self, name: &[u8], command: Argv) -> Result<(), CliError> {
        let database = self.databases.get(self.selected_database);
        // MOVE and COPY can be applied only if both of their databases are imported, or neither is.
        if let Some(number) = destination_database(name, &command) {
            let is_destination_imported = self.databases.get(number).is_some();
            if is_destination_imported != database.is_some() {
                return Err(replay_error(&command, "one of its databases isn't imported"));
            }
        }
        let Some(database) = database else {
            return match self.databases {
                DatabaseFilter::All => {
                    Err(replay_error(&command, &no_such_database_message(self.selected_database)))
                }
                // The operator excluded this database.
                DatabaseFilter::Only(_) => Ok(()),
            };
        };
        if !matches!(name, b"del" | b"unlink") {
            self.client_write_count += 1;
        }
        let command = rewrite_command(name, command)?;
        // After `rewrite_command`, each expiry has one of these forms. A false positive only costs
        // a scan.
        self.has_postponed_expiries |=
            command.iter().any(|arg| arg == "PEXPIREAT" || arg == "PXAT");
        for chunk in split_command(command) {
            if self.is_in_multi {
                self.add_to_block(database, chunk);
            } else {
                self.steps.push(ReplayStep::Execute(Call::single(database, chunk)));
            }
        }
        Ok(())
    }

    fn clear_databases(&mut self, databases: Vec<Database>) {
        // Clearing takes several log entries, so it can't be part of a transaction.
        self.finish_block();
        if !databases.is_empty() {
            self.client_write_count += 1;
        }
        self.steps.extend(databases.into_iter().map(ReplayStep::ClearDatabase));
    }

    /// Adds a command to the open block. A block that gets too large for one call is split into
    /// several transactions.
    fn add_to_block(&mut self, database: Database, command: Argv) {
        let command_size = estimated_size(&command);
        if self
            .block
            .as_ref()
            .is_some_and(|block| block.estimated_size + command_size > MAX_ESTIMATED_SIZE)
        {
            self.finish_block();
        }
        let block = self.block.get_or_insert_with(|| {
            let call = Call { database, is_transaction: true, ..Call::default() };
            MultiBlock { call, database, estimated_size: 0 }
        });
        if block.database != database {
            block.call.commands.push(vec!["SELECT".into(), database.number().to_string().into()]);
            block.database = database;
        }
        block.call.commands.push(command);
        block.estimated_size += command_size;
    }

    fn finish_block(&mut self) {
        if let Some(block) = self.block.take() {
            self.steps.push(ReplayStep::Execute(block.call));
        }
    }
}

/// The number of the other database that a command writes to, if it names one.
pub(super) fn destination_database(name: &[u8], command: &Argv) -> Option<i64> {
    match name {
        // MOVE key database
        b"move" => integer_at(command, 2),
        // COPY source destination [DB database] [REPLACE], with the options in any order. The
        // database is the only number among the options, and its index is at least 4.
        b"copy" => (4..command.len()).find_map(|index| integer_at(command, index)),
        _ => None,
    }
}

fn integer_at(command: &Argv, index: usize) -> Option<i64> {
    parse_integer(command.get(index)?)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::expiry::postpone_expiry;
    use super::*;

    /// Translates `commands` and formats the steps. Each is prefixed with its database, and
    /// transactions are in brackets.
    fn translate_all(only_database: Option<i64>, commands: &str) -> Result<String, String> {
        let only_database =
            only_database.map(|number| DatabaseFilter::Only(Database::new(number).unwrap()));
        let mut translator =
            CommandTranslator::new(only_database.unwrap_or(DatabaseFilter::All), 0);
        for command in commands.split("; ") {
            let args = command.split(' ').map(|arg| arg.to_owned().into()).collect();
            translator.translate(args).map_err(|error| error.message().to_owned())?;
        }
        let format_command = |args: &Argv| String::from_utf8(args.join(&b' ')).unwrap();
        let formatted = translator.steps.iter().map(|step| match step {
            ReplayStep::ClearDatabase(database) => format!("{}:clear", database.number()),
            ReplayStep::Execute(Call { database, commands, is_transaction, .. }) => {
                let joined = commands.iter().map(format_command).collect::<Vec<_>>().join(", ");
                let joined = if *is_transaction { format!("[{joined}]") } else { joined };
                format!("{}:{joined}", database.number())
            }
        });
        Ok(formatted.collect::<Vec<_>>().join("; "))
    }

    #[test]
    fn commands_are_rewritten_to_supported_forms() {
        let postponed_ms = postpone_expiry(7000);
        for (command, expected) in [
            ("set k v ifeq px exat 7 get", format!("set k v PXAT {postponed_ms}")),
            ("SET k v XX KEEPTTL", "SET k v KEEPTTL".into()),
            ("PEXPIREAT k 7000 GT", format!("PEXPIREAT k {postponed_ms}")),
            ("xadd s maxlen = 5 limit 9 1-1 limit 3", "xadd s maxlen = 5 1-1 limit 3".into()),
            ("HSETEX h KEEPTTL FIELDS 1 f 1.5", "HSET h f 1.5".into()),
        ] {
            assert_eq!(translate_all(None, command), Ok(format!("0:{expected}")));
        }
    }

    #[test]
    fn hyperloglog_reads_are_dropped() {
        let steps =
            translate_all(None, "pfadd a x; PFCOUNT a; multi; pfcount a; pfmerge b a; exec");
        assert_eq!(steps.unwrap(), "0:pfadd a x; 0:[pfmerge b a]");
    }

    #[test]
    fn postponed_expiries_are_detected() {
        for (command, is_postponed) in [
            ("set k v", false),
            ("set k v ex 7", true),
            ("setex k 7 v", true),
            ("expire k 7", true),
        ] {
            let mut translator = CommandTranslator::new(DatabaseFilter::All, 0);
            translator.translate(command.split(' ').map(Bytes::from).collect()).unwrap();
            assert_eq!(translator.has_postponed_expiries, is_postponed, "{command}");
        }
    }

    #[test]
    fn multi_block_becomes_one_call_at_exec() {
        let block = "select 2; multi; incr a; ping; select 3; incr b";
        assert_eq!(translate_all(None, block).unwrap(), "");
        let block = format!("{block}; exec; flushdb");
        assert_eq!(translate_all(None, &block).unwrap(), "2:[incr a, SELECT 3, incr b]; 3:clear");
        assert_eq!(
            translate_all(Some(2), &format!("{block}; flushall")).unwrap(),
            "2:[incr a]; 2:clear"
        );
    }

    #[test]
    fn unsupported_commands_are_errors() {
        for (only_database, commands, expected) in [
            (None, "geoadd k 1 2 secret", "\"geoadd\" \"k\" can't be applied: the cluster doesn't"),
            (None, "hsetex h pxat 5 fields 1 f v", "doesn't have it"),
            (None, "select 16; set a b", "database 16"),
            (Some(1), "swapdb 0 1", "doesn't have it"),
            (Some(1), "move k 1", "isn't imported"),
            (Some(0), "copy 5 6 replace db 1", "isn't imported"),
        ] {
            let error = translate_all(only_database, commands).unwrap_err();
            assert!(error.contains(expected), "{commands}: {error}");
        }
    }
}
