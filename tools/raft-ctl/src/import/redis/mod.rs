//! Redis as the source of an import, and as the target of an export.
//!
//! A running Redis is first copied into a temporary RDB file, so there is one parser, and a snapshot that
//! can be read again.

mod feed;
mod file;
mod follow;
mod hold;
mod link;
mod pipe;
pub(crate) mod rdb;
mod resp;
mod runner;
mod snapshot;
mod translate;

use std::fs::File;
use std::io;

use raft_node::kv::KeyRange;
use raft_node::redis::{DATABASES, Database};

use self::feed::Feed;
use self::file::DumpFile;
use self::follow::Replica;
use self::link::{Info, Link, Server};
pub(crate) use self::pipe::Pipe;
pub(crate) use self::rdb::is_dump;
use self::resp::is_refusal;
use self::translate::Translator;
use super::remote::Remote;
use super::source::{Follower, Item, Sink, Source};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;

/// How the names of commands begin that Redis has for its clients, and the cluster doesn't.
const MISSING_COMMANDS: [&str; 8] =
    ["pf", "geo", "fcall", "restore", "swapdb", "hexpire", "hpexpire", "hsetex"];

struct Redis {
    name: String,
    file: DumpFile,
    only: Option<Database>,
    warnings: Vec<String>,
    /// `None` for a file.
    server: Option<Server>,
    /// The changes since the snapshot, until `follow` takes them.
    feed: Option<Feed>,
}

pub(crate) fn open_file(file: File, name: String) -> Result<Box<dyn Source>, CliError> {
    let (file, warnings) = (DumpFile::open(file, None, false)?, Vec::new());
    let (only, server, feed) = (None, None, None);
    Ok(Box::new(Redis { name, file, only, warnings, server, feed }))
}

pub(crate) fn connect(
    remote: Remote,
    follows: bool,
    context: &Context,
) -> Result<Box<dyn Source>, CliError> {
    let database = |path: &str| path.parse().ok().and_then(|number| Database::new(number).ok());
    let only = Some(&remote.path[..]).filter(|path| !path.is_empty()).map(|path| {
        database(path).ok_or_else(|| CliError::usage("the database of the URL must be 0 to 15"))
    });
    let server = Server { remote, timeout: context.timeout() };
    Ok(Box::new(Redis::fetch(server, only.transpose()?, follows)?))
}

impl Redis {
    fn fetch(server: Server, only: Option<Database>, follows: bool) -> Result<Redis, CliError> {
        let failed = |error: io::Error| server.failed(&error);
        let mut link = server.connect().map_err(failed)?;
        let info = link.info("default").map_err(failed)?;
        check_mode(&info, &server)?;
        info.check_primary().map_err(|error| {
            failed(error).hint("it may lack writes: name the primary, or promote this replica")
        })?;
        let mut warnings = Vec::from_iter(missing_commands(&mut link).map_err(failed)?);
        warnings.extend(eviction(&info));
        let (file, feed) = match snapshot::replicate(&mut link, follows) {
            Ok((file, start)) => (file, follows.then(|| Feed::start(server.clone(), link, start))),
            Err(error) if !is_refusal(&error) => return Err(failed(error)),
            Err(error) if follows => {
                return Err(failed(error).hint(
                    "--follow needs the commands PSYNC and REPLCONF; without it, SCAN and DUMP do",
                ));
            }
            Err(error) => {
                warnings.push(format!(
                    "Redis gives no snapshot ({error}), so its keys were read one by one: what \
                     clients wrote meanwhile may be missing"
                ));
                let databases = match only {
                    Some(database) => vec![database.number().into()],
                    None => databases_to_scan(&mut link, &info, &mut warnings).map_err(failed)?,
                };
                let mut link = server.connect().map_err(failed)?;
                (snapshot::scan(&mut link, &info, &databases).map_err(failed)?, None)
            }
        };
        let (name, file) = (server.remote.to_string(), DumpFile::open(file, only, follows)?);
        Ok(Redis { name, file, only, warnings, server: Some(server), feed })
    }
}

fn check_mode(info: &Info, server: &Server) -> Result<(), CliError> {
    let (what, hint) = match info.get("redis_mode").or(info.get("server_mode")) {
        Some("cluster") => (
            "a node of a Redis Cluster, and has only some of the keys",
            "stop the writes, save each primary with `redis-cli --rdb FILE`, and import the files",
        ),
        Some("sentinel") => ("a Sentinel", "name the primary itself"),
        _ => return Ok(()),
    };
    Err(CliError::new(Code::NotImportable, format!("{} is {what}", server.remote)).hint(hint))
}

/// The databases that may have keys. Some proxies and managed servers list none in `INFO`.
fn databases_to_scan(
    link: &mut Link,
    info: &Info,
    warnings: &mut Vec<String>,
) -> io::Result<Vec<u64>> {
    let listed = info.databases();
    if !listed.is_empty() {
        return Ok(listed);
    }
    let count = snapshot::count_databases(link)?;
    warnings.push(format!("INFO lists no database, so only databases below {count} were read"));
    Ok((0..count).collect())
}

/// A warning if Redis is a cache, whose clients may never delete what they write.
fn eviction(info: &Info) -> Option<String> {
    let policy = info.get("maxmemory_policy").filter(|policy| *policy != "noeviction")?;
    let policy = crate::output::quoted_within(policy.as_bytes(), 40);
    (info.get("maxmemory") != Some("0")).then(|| {
        format!(
            "Redis evicts keys when its memory is full (maxmemory-policy {policy}); the cluster \
             evicts none, and refuses writes at MaxMemory"
        )
    })
}

/// A warning if clients have used commands that they will miss.
fn missing_commands(link: &mut Link) -> io::Result<Option<String>> {
    let info = match link.info("commandstats") {
        Err(error) if is_refusal(&error) => return Ok(None),
        info => info?,
    };
    // The commands of modules have a dot.
    let is_missing =
        |name: &&str| name.contains('.') || MISSING_COMMANDS.iter().any(|it| name.starts_with(it));
    let used = info.names().filter_map(|name| name.strip_prefix("cmdstat_"));
    let missing: Vec<_> = used.filter(is_missing).map(str::to_ascii_uppercase).collect();
    let names = crate::output::quoted_within(missing.join(" ").as_bytes(), 200);
    Ok((!missing.is_empty()).then(|| format!("clients have used what the cluster lacks: {names}")))
}

impl Source for Redis {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn read(&mut self, sink: &mut Sink<'_>) -> Result<(), CliError> {
        self.warnings.iter().try_for_each(|warning| sink(Item::Warning(warning.clone())))?;
        self.file.read(sink)
    }

    fn ranges(&self) -> Vec<KeyRange> {
        databases(self.only).into_iter().map(range).collect()
    }

    fn follow(&mut self, context: &Context, follower: &mut dyn Follower) -> Result<(), CliError> {
        let (Some(server), Some(feed)) = (&self.server, self.feed.take()) else {
            return Err(CliError::usage("only a server can be followed"));
        };
        let mut translator = Translator::new(self.only, self.file.dump.stream_database);
        let followed = Replica::new(server, feed, &mut translator, context).run(follower);
        self.file.has_held |= translator.has_held;
        followed.map_err(|error| {
            error.hint("the cluster lacks later writes: keep the clients at Redis, and import again with --follow --replace")
        })
    }

    fn finish(&mut self, context: &Context) -> Result<(), CliError> {
        self.feed = None;
        if !std::mem::take(&mut self.file.has_held) {
            return Ok(());
        }
        hold::release(&databases(self.only), context).map_err(|error| {
            error.detail("keys with a time to live may not expire: import again, with --replace")
        })
    }

    fn refresh(&mut self) -> Result<(), CliError> {
        if let Some(server) = self.server.clone() {
            *self = Redis::fetch(server, self.only, false)?;
        }
        Ok(())
    }
}

/// This one, or all.
fn databases(only: Option<Database>) -> Vec<Database> {
    let all = (0..DATABASES).filter_map(|number| Database::new(number.into()).ok());
    all.filter(|it| only.is_none_or(|only| only == *it)).collect()
}

fn range(database: Database) -> KeyRange {
    match database.number() {
        0 => KeyRange::between(b"", &database.end()),
        _ => KeyRange::prefix(&database.prefix()),
    }
}

fn no_database(number: i64) -> String {
    format!("the cluster has no database {number}, only 0 to {}", DATABASES - 1)
}
