//! `redis.call`: the commands of a script, carried out on keys that were read.

use bytes::Bytes;
use mlua::Value;

use super::limits::{Limit, MAX_WRITTEN_BYTES};
use super::state::{End, State};
use super::values::{Room, number};
use crate::redis::command::{Command, Database, View, check_offset, execute, find, parse, quoted};
use crate::redis::resp::{Reply, digits};

/// The commands of a script that runs.
pub(super) struct Calls<'a, 'b> {
    pub(super) view: &'a mut View<'b>,
    pub(super) state: &'a State,
    pub(super) database: Database,
    /// Whether the script may change keys.
    pub(super) may_write: bool,
    pub(super) written: usize,
}

impl Calls<'_, '_> {
    /// Carries out a command, or says why the script must end.
    pub(super) fn call(&mut self, values: &[Value]) -> Result<Reply, End> {
        let Some(words) = words(values).map_err(End::Limit)? else {
            let text = "Lua redis lib command arguments must be strings or integers";
            return Ok(Reply::error(text));
        };
        let Some((name, rest)) = words.split_first() else {
            let text = "Please specify at least one argument for this redis lib call";
            return Ok(Reply::error(text));
        };
        let Some(entry) = find(name) else {
            let name = quoted(name);
            let text = format!("Unknown Redis command called from script: '{name}'");
            return Ok(self.refuse(Reply::error(text)));
        };
        if !entry.takes(words.len()) {
            return Ok(Reply::error("Wrong number of args calling Redis command from script"));
        }
        match parse(entry, rest, self.database) {
            Ok(Some(_)) if entry.writes && !self.may_write => {
                Ok(Reply::error("Write commands are not allowed from read-only scripts."))
            }
            Ok(Some(command)) => self.execute(&command, entry.writes),
            Ok(None) if entry.uses_all_keys() => Ok(self.refuse(Reply::error(format_args!(
                "unlike in Redis, a script can't use {}: it would need all keys",
                entry.name.to_uppercase()
            )))),
            Ok(None) => Ok(Reply::error("This Redis command is not allowed from script")),
            Err(mistake) if mistake.is_limit() => Ok(self.refuse(mistake.into())),
            Err(mistake) => Ok(mistake.into()),
        }
    }

    /// The reply to a command that Redis may carry out. The script can do without it, or fail.
    fn refuse(&self, error: Reply) -> Reply {
        self.state.was_refused.set(true);
        error
    }

    fn execute(&mut self, command: &Command, writes: bool) -> Result<Reply, End> {
        if let Some(error) = check_offset(command) {
            return Ok(self.refuse(error));
        }
        if writes {
            let written = match command {
                // The bytes before the offset are made here.
                Command::SetRange { offset, value, .. } => offset.saturating_add(value.len()),
                command => command.size().1,
            };
            self.written = self.written.saturating_add(written);
            if self.written > MAX_WRITTEN_BYTES {
                return Err(End::Limit(Limit::Written));
            }
        }
        let reply = execute(command, self.view);
        if reply.is_err() {
            // It has stopped at the first key that wasn't read. They are all read at once.
            for key in command.keys() {
                let _ = self.view.get(&key);
            }
        }
        reply.map_err(|_| End::Missing)
    }
}

/// The words of a command as the script gives them; `None` if one is neither a string nor a number.
fn words(values: &[Value]) -> Result<Option<Vec<Bytes>>, Limit> {
    let mut room = Room::new();
    let word = |value: &Value| match value {
        Value::String(string) => {
            let bytes = string.as_bytes();
            room.take(bytes.len())?;
            Ok(Some(Bytes::copy_from_slice(&bytes)))
        }
        value => {
            room.take(0)?;
            Ok(number(value).map(|number| digits(number).into()))
        }
    };
    values.iter().map(word).collect()
}
