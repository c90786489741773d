//! Redis as the source of an import, and as the target of an export.
//!
//! The keys of a running Redis are first copied into a temporary RDB file, by replication
//! (`replication.rs`) or else one by one (`scan.rs`). So there is one parser (`rdb/`), and a snapshot
//! that can be read again.
//!
//! With `--follow`, the replication stream then takes this path: `feed.rs` receives it, `follow.rs`
//! reads its commands, `translate.rs` turns them into calls, and `runner.rs` has the cluster execute
//! those.

mod databases;
mod deadlines;
mod feed;
mod file;
mod follow;
mod link;
mod pipe;
mod preflight;
pub mod rdb;
mod replication;
mod resp;
mod rewrite;
mod runner;
mod scan;
mod spool;
mod translate;

use std::fs::File;
use std::io;

use raft_state::kv::KeyRange;

use self::databases::Databases;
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
use crate::context::Context;
use crate::error::CliError;

/// What an import takes from Redis.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Only a snapshot.
    Snapshot,
    /// A snapshot, and all changes after it: `--follow`.
    Follow,
}

/// A snapshot of Redis, from a file or from a server.
struct Redis {
    name: String,
    file: DumpFile,
    databases: Databases,
    /// What the operator should know about the server. Each pass begins with these.
    warnings: Vec<String>,
    /// `None` for a file.
    server: Option<Server>,
    /// With `--follow`: the changes since the snapshot, until `follow` takes them.
    feed: Option<Feed>,
}

pub(super) fn open_file(file: File, name: String) -> Result<Box<dyn Source>, CliError> {
    let databases = Databases::All;
    let file = DumpFile::open(file, databases, Mode::Snapshot)?;
    Ok(Box::new(Redis { name, file, databases, warnings: Vec::new(), server: None, feed: None }))
}

/// Connects to a server, and fetches its snapshot.
pub(super) fn connect(
    remote: Remote,
    mode: Mode,
    context: &Context,
) -> Result<Box<dyn Source>, CliError> {
    let databases = Databases::from_url_path(&remote.path)?;
    let server = Server { remote, timeout: context.timeout() };
    Ok(Box::new(Redis::fetch(server, databases, mode)?))
}

impl Redis {
    /// Copies the server's keys into a temporary file: by replication, or one by one if it refuses
    /// that.
    fn fetch(server: Server, databases: Databases, mode: Mode) -> Result<Redis, CliError> {
        let failed = |error: io::Error| server.explain(&error);
        let mut link = server.connect().map_err(failed)?;
        let info = link.info("default").map_err(failed)?;
        preflight::check_role(&info, &server)?;
        let mut warnings = preflight::warnings(&info, &mut link).map_err(failed)?;

        let mut feed = None;
        let file = match replication::fetch_snapshot(&mut link, mode) {
            Ok((file, position)) => {
                if mode == Mode::Follow {
                    feed = Some(Feed::start(server.clone(), link, position));
                }
                file
            }
            Err(error) if !is_refusal(&error) => return Err(failed(error)),
            Err(refusal) if mode == Mode::Follow => {
                let hint =
                    "--follow needs the commands PSYNC and REPLCONF; without it, SCAN and DUMP do";
                return Err(failed(refusal).hint(hint));
            }
            // Managed servers often forbid replication.
            Err(refusal) => {
                warnings.push(format!(
                    "Redis gives no snapshot ({refusal}), so its keys were read one by one: what \
                     clients wrote meanwhile may be missing"
                ));
                let numbers =
                    numbers_to_scan(databases, &mut link, &info, &mut warnings).map_err(failed)?;
                // The old link may have selected another database than 0 by now.
                let mut new_link = server.connect().map_err(failed)?;
                scan::fetch_keys(&mut new_link, &info, &numbers).map_err(failed)?
            }
        };
        let name = server.remote.to_string();
        let file = DumpFile::open(file, databases, mode)?;
        Ok(Redis { name, file, databases, warnings, server: Some(server), feed })
    }
}

/// The numbers of those of these databases that may have keys.
fn numbers_to_scan(
    databases: Databases,
    link: &mut Link,
    info: &Info,
    warnings: &mut Vec<String>,
) -> io::Result<Vec<u64>> {
    if let Databases::Only(database) = databases {
        return Ok(vec![database.number().into()]);
    }
    let listed = info.databases();
    if !listed.is_empty() {
        return Ok(listed);
    }
    // Some proxies and managed servers list no database, even if they have keys.
    let count = scan::count_databases(link)?;
    warnings.push(format!("INFO lists no database, so only databases below {count} were read"));
    Ok((0..count).collect())
}

impl Source for Redis {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn read(&mut self, sink: &mut Sink<'_>) -> Result<(), CliError> {
        for warning in &self.warnings {
            sink(Item::Warning(warning.clone()))?;
        }
        self.file.read(sink)
    }

    fn ranges(&self) -> Vec<KeyRange> {
        self.databases.iter().map(databases::key_range).collect()
    }

    fn follow(&mut self, context: &Context, follower: &mut dyn Follower) -> Result<(), CliError> {
        let feed = self.feed.take();
        let (Some(server), Some(feed)) = (&self.server, feed) else {
            return Err(CliError::usage("only a server can be followed"));
        };
        let mut translator = Translator::new(self.databases, self.file.stream_database());
        let followed = Replica::new(server, feed, &mut translator, context).run(follower);
        // Also after a failure, `finish` must restore what was postponed until then.
        self.file.has_postponed |= translator.has_postponed;
        followed.map_err(|error| {
            error.hint(
                "the cluster lacks later writes: keep the clients at Redis, and import again with \
                 --follow --replace",
            )
        })
    }

    fn finish(&mut self, context: &Context) -> Result<(), CliError> {
        // If `follow` never ran, this ends the thread that receives the stream.
        self.feed = None;
        if !self.file.has_postponed {
            return Ok(());
        }
        self.file.has_postponed = false;
        deadlines::restore(self.databases, context).map_err(|error| {
            error.detail("keys with a time to live may not expire: import again, with --replace")
        })
    }

    fn refresh(&mut self) -> Result<(), CliError> {
        if let Some(server) = self.server.clone() {
            *self = Redis::fetch(server, self.databases, Mode::Snapshot)?;
        }
        Ok(())
    }
}
