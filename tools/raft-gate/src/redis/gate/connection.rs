//! Commands about the connection and the server.

use std::collections::HashSet;

use bytes::{Bytes, BytesMut};

use super::clients::Client;
use super::glob;
use super::info::{about, describe};
use super::login::{HELLO_NEEDS_LOGIN, Hello};
use super::program::Source;
use super::requests::Handled;
use super::walk::{Area, Task, pattern};
use super::{Gate, Now};
use crate::redis::command::{
    COMMANDS, Database, Mistake, VERSION, Words, docs, find, help, quoted, subcommand,
};
use crate::redis::resp::{Reader, Reply, Version};
use crate::redis::script::Invocation;

impl Gate {
    /// Carries out a command that isn't about single keys.
    pub(super) fn other(
        &mut self,
        place: usize,
        name: &str,
        words: &mut Words<'_>,
        now: Now,
    ) -> Handled {
        let client = &mut self.clients[place];
        match name {
            "select" => {
                client.database = Database::new(words.integer()?)?;
                Ok(Reply::OK.into())
            }
            "quit" => {
                client.is_ending = true;
                client.input = Reader::default();
                Ok(Reply::OK.into())
            }
            "reset" => {
                self.reset(place);
                Ok(Reply::Status("RESET".into()).into())
            }
            "hello" => self.hello(place, words, now),
            "auth" => match words.rest() {
                [token] => self.log_in(place, None, token, None, now),
                [name, token] => self.log_in(place, Some(name), token, None, now),
                _ => Err(Mistake::Syntax),
            },
            "acl" => match subcommand("acl", words)? {
                "acl|help" => Ok(help("acl").into()),
                _ => Ok(Reply::bulk(self.users[client.user].name.clone()).into()),
            },
            "client" => self.about_client(place, words),
            "command" => about_commands(words),
            "config" => about_settings(words),
            "info" => Ok(self.info(words.rest(), now).into()),
            "raft.metrics" => Ok(Reply::text(self.metrics(now)).into()),
            "multi" => self.multi(place),
            "exec" => self.exec(place, now),
            "discard" => self.discard(place),
            "watch" => self.watch(place, words, now),
            "unwatch" => {
                client.watched.clear();
                Ok(Reply::OK.into())
            }
            "eval" | "evalsha" => match self.invocation(place, name == "eval", words)? {
                Ok(script) => Ok(self.program(place, Source::Script(script))),
                Err(reply) => Ok(reply.into()),
            },
            "script" => self.about_scripts(place, words),
            "raft.once" => self.once(place, words, now),
            "scan" => self.scan(place, words, now),
            "keys" => {
                let area = Area::new(client.database, Some(pattern(words)?));
                let task = Task::Keys { count: 0, found: BytesMut::new() };
                Ok(self.walk(place, task, area, now))
            }
            "dbsize" => {
                let area = Area::new(client.database, None);
                Ok(self.walk(place, Task::Count { count: 0 }, area, now))
            }
            "flushdb" | "flushall" => self.flush(place, name == "flushall", words, now),
            _ => Err(Mistake::Other("this command isn't there yet")),
        }
    }

    fn hello(&mut self, place: usize, words: &mut Words<'_>, now: Now) -> Handled {
        let client = &mut self.clients[place];
        let no_number = Mistake::Other("Protocol version is not an integer or out of range");
        let asked = (!words.is_empty()).then(|| words.integer().map_err(|_| no_number));
        let version = match asked.transpose()? {
            None => client.version,
            Some(2) => Version::Two,
            Some(3) => Version::Three,
            _ => return Ok(Reply::Error("NOPROTO unsupported protocol version".into()).into()),
        };
        let (mut name, mut login) = (None, None);
        while !words.is_empty() {
            let option = words.next()?;
            if option.eq_ignore_ascii_case(b"AUTH") && words.len() >= 2 {
                login = Some((words.next()?, words.next()?));
            } else if option.eq_ignore_ascii_case(b"SETNAME") && !words.is_empty() {
                name = Some(plain_name(words, "Client names")?);
            } else {
                return Err(Mistake::Hello(quoted(&option)));
            }
        }
        let hello = Hello { version, name };
        match login {
            Some((user, token)) => self.log_in(place, Some(&user), &token, Some(hello), now),
            None if client.needs_login => Ok(Reply::Error(HELLO_NEEDS_LOGIN.into()).into()),
            None => Ok(client.greet(hello).into()),
        }
    }

    fn about_client(&mut self, place: usize, words: &mut Words<'_>) -> Handled {
        let subcommand = subcommand("client", words)?;
        let client = &mut self.clients[place];
        match subcommand {
            "client|getname" if client.name.is_empty() => return Ok(Reply::Null.into()),
            "client|getname" => return Ok(Reply::Bulk(client.name.clone()).into()),
            "client|id" => return Ok(Reply::Integer(client.id.number.cast_signed()).into()),
            "client|info" => {
                let user = &self.users[client.user].name;
                return Ok(Reply::text(about(client, user)).into());
            }
            "client|list" => return self.list_clients(words),
            "client|help" => return Ok(help("client").into()),
            "client|setname" => client.name = plain_name(words, "Client names")?,
            "client|setinfo" => set_library(client, words)?,
            // They are about memory that the gate doesn't have: `NO-EVICT` and `NO-TOUCH`.
            _ if !words.takes("ON") && !words.takes("OFF") => return Err(Mistake::Syntax),
            _ => {}
        }
        Ok(Reply::OK.into())
    }

    fn list_clients(&self, words: &mut Words<'_>) -> Handled {
        let (mut has_normal, mut ids) = (true, None);
        if words.takes("TYPE") {
            let kind = words.next()?.to_ascii_lowercase();
            if !matches!(&kind[..], b"normal" | b"master" | b"replica" | b"slave" | b"pubsub") {
                return Err(Mistake::Other("Unknown client type"));
            }
            has_normal = kind == b"normal";
        } else if words.takes("ID") {
            let mut some = HashSet::with_capacity(words.len());
            while !words.is_empty() {
                let id = words.integer().map_err(|_| Mistake::Other("Invalid client ID"))?;
                some.insert(id.cast_unsigned());
            }
            ids = Some(some);
        }
        if !words.is_empty() {
            return Err(Mistake::Syntax);
        }
        let is_wanted = |client: &&Client| {
            has_normal && ids.as_ref().is_none_or(|ids| ids.contains(&client.id.number))
        };
        let clients = self.clients.iter().map(|(_, client)| client).filter(is_wanted);
        let lines = clients.map(|client| about(client, &self.users[client.user].name));
        Ok(Reply::text(lines.collect::<String>()).into())
    }

    /// Reads `EVAL` or `EVALSHA`. The inner error is the reply if there is no such script.
    pub(super) fn invocation(
        &mut self,
        place: usize,
        has_text: bool,
        words: &mut Words<'_>,
    ) -> Result<Result<Invocation, Reply>, Mistake> {
        let script = words.next()?;
        let count = words.integer()?;
        let count = usize::try_from(count)
            .map_err(|_| Mistake::Other("Number of keys can't be negative"))?;
        let Some((names, arguments)) = words.rest().split_at_checked(count) else {
            return Err(Mistake::Other("Number of keys can't be greater than number of args"));
        };
        let database = self.clients[place].database;
        let keys = Words::new(names, database).keys()?;
        let (names, arguments) = (names.to_vec(), arguments.to_vec());
        let script = match has_text {
            true => self.scripts.add(&script),
            false => self.scripts.find(&script).ok_or_else(|| {
                Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into())
            }),
        };
        let seed = rand::random();
        Ok(script.map(|script| Invocation { script, seed, names, keys, arguments, database }))
    }

    fn about_scripts(&mut self, place: usize, words: &mut Words<'_>) -> Handled {
        let reply = match subcommand("script", words)? {
            "script|load" => match self.scripts.load(&words.next()?) {
                Ok(script) => return Ok(self.program(place, Source::Load(script))),
                Err(error) => error,
            },
            "script|exists" => {
                let mut is_known = |digest| i64::from(self.scripts.find(digest).is_some());
                let found = words.rest().iter().map(|digest| Reply::Integer(is_known(digest)));
                Reply::Array(found.collect())
            }
            "script|help" => help("script"),
            _ if takes_mode(words) => {
                self.scripts.flush();
                Reply::OK
            }
            _ => return Err(Mistake::Other("SCRIPT FLUSH only support SYNC|ASYNC option")),
        };
        Ok(reply.into())
    }

    fn scan(&mut self, place: usize, words: &mut Words<'_>, now: Now) -> Handled {
        let page = std::str::from_utf8(&words.next()?).ok().and_then(|text| text.parse().ok());
        let page = page.ok_or(Mistake::Other("invalid cursor"))?;
        let from = self.cursors.key(page);
        let from = from.ok_or(Mistake::Other("invalid cursor; begin again with 0"))?;
        let (mut wanted, mut count, mut has_other_type) = (None, 10, false);
        while !words.is_empty() {
            if words.takes("MATCH") {
                wanted = Some(pattern(words)?);
            } else if words.takes("COUNT") {
                count = u32::try_from(words.integer()?).map_err(|_| Mistake::Syntax)?;
            } else if words.takes("TYPE") {
                has_other_type = !words.next()?.eq_ignore_ascii_case(b"string");
            } else {
                return Err(Mistake::Syntax);
            }
        }
        if count == 0 {
            return Err(Mistake::Syntax);
        }
        if has_other_type {
            return Ok(Reply::Array(vec![Reply::bulk("0"), Reply::Array(Vec::new())]).into());
        }
        let mut area = Area::new(self.clients[place].database, wanted);
        area.from = from;
        Ok(self.walk(place, Task::Scan { count, page }, area, now))
    }

    fn flush(&mut self, place: usize, all: bool, words: &mut Words<'_>, now: Now) -> Handled {
        if !takes_mode(words) {
            return Err(Mistake::Syntax);
        }
        if !self.settings.allows_flush {
            let text =
                "this command deletes all keys and is off; raft-gate --allow-flush turns it on";
            return Err(Mistake::Other(text));
        }
        let database = self.clients[place].database;
        let area = if all { Area::default() } else { Area::new(database, None) };
        Ok(self.walk(place, Task::Flush, area, now))
    }
}

/// Takes how a command deletes, `ASYNC` or `SYNC`, if that is said: here it makes no difference. Returns
/// false if there is anything else.
fn takes_mode(words: &mut Words<'_>) -> bool {
    words.is_empty() || (words.takes("ASYNC") || words.takes("SYNC")) && words.is_empty()
}

fn about_commands(words: &mut Words<'_>) -> Handled {
    let all = || Reply::Array(COMMANDS.iter().map(describe).collect());
    if words.is_empty() {
        return Ok(all().into());
    }
    let reply = match subcommand("command", words)? {
        "command|count" => Reply::Integer(COMMANDS.len() as i64),
        "command|list" => {
            Reply::Array(COMMANDS.iter().map(|entry| Reply::bulk(entry.name)).collect())
        }
        "command|info" if words.is_empty() => all(),
        "command|info" => {
            let found =
                words.rest().iter().map(|name| find(name).map_or(Reply::NullArray, describe));
            Reply::Array(found.collect())
        }
        "command|getkeys" => {
            let entry = find(&words.rest()[0]);
            let entry = entry.ok_or(Mistake::Other("Invalid command specified"))?;
            if !entry.takes(words.len()) {
                return Err(Mistake::Other("Invalid number of arguments specified for command"));
            }
            let keys = entry.keys_of(words.rest());
            if keys.is_empty() {
                return Err(Mistake::Other("The command has no key arguments"));
            }
            Reply::Array(keys.into_iter().map(Reply::Bulk).collect())
        }
        "command|docs" => {
            let wanted = words.rest();
            let is_named = |name: &str| {
                wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name.as_bytes()))
            };
            docs(|name| wanted.is_empty() || is_named(name))
        }
        _ => help("command"),
    };
    Ok(reply.into())
}

/// The settings that clients ask for, with the values of a Redis that keeps data as a cluster does.
const SETTINGS: [(&str, &str); 4] =
    [("appendfsync", "always"), ("appendonly", "yes"), ("databases", "16"), ("save", "")];

fn about_settings(words: &mut Words<'_>) -> Handled {
    if subcommand("config", words)? == "config|help" {
        return Ok(help("config").into());
    }
    let mut patterns = Vec::new();
    while !words.is_empty() {
        patterns.push(pattern(words)?.to_ascii_lowercase());
    }
    let is_wanted = |name: &str| patterns.iter().any(|it| glob::matches(it, name.as_bytes()));
    let found = SETTINGS.into_iter().filter(|(name, _)| is_wanted(name));
    Ok(Reply::map(found.map(|(name, value)| (name, Reply::bulk(value)))).into())
}

/// A name that can be part of a line of `CLIENT LIST`. `what` it names is for the error.
fn plain_name(words: &mut Words<'_>, what: &str) -> Result<Bytes, Mistake> {
    let name = words.next()?;
    let is_plain = name.iter().all(|byte| (b'!'..=b'~').contains(byte));
    // What a client says of itself is kept for as long as it is connected.
    match is_plain && name.len() <= MAX_NAME_BYTES {
        true => Ok(Bytes::copy_from_slice(&name)),
        false => Err(Mistake::Name(what.to_owned())),
    }
}

const MAX_NAME_BYTES: usize = 256;

fn set_library(client: &mut Client, words: &mut Words<'_>) -> Result<(), Mistake> {
    let option = quoted(&words.next()?);
    let place = match option.to_ascii_lowercase().as_str() {
        "lib-name" => &mut client.library.0,
        "lib-ver" => &mut client.library.1,
        _ => return Err(Mistake::Unrecognized(option)),
    };
    *place = plain_name(words, &option)?;
    Ok(())
}

impl Client {
    /// Carries out a `HELLO`, and returns what the gate tells of itself.
    pub(super) fn greet(&mut self, hello: Hello) -> Reply {
        self.version = hello.version;
        self.name = hello.name.unwrap_or(std::mem::take(&mut self.name));
        Reply::map([
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(VERSION)),
            ("proto", Reply::Integer(self.version as i64)),
            ("id", Reply::Integer(self.id.number.cast_signed())),
            ("mode", Reply::bulk("standalone")),
            ("role", Reply::bulk("master")),
            ("modules", Reply::Array(Vec::new())),
        ])
    }
}
