//! Importing from Redis, and exporting to it.
//!
//! The keys of a running Redis server are first copied into a temporary RDB file, through
//! replication (`replication.rs`) or, failing that, one by one (`scan.rs`). That way a single
//! parser (`rdb/`) serves all cases, and the snapshot can be read repeatedly.
//!
//! With `--follow`, the replication stream is then processed in stages: `feed.rs` receives it,
//! `follow.rs` parses its commands, `translate.rs` adapts them to the cluster, and
//! `guarded_runner.rs` executes them there.

mod aof;
mod connection;
mod databases;
mod dump_file;
mod expiry;
mod feed;
mod follow;
mod guarded_runner;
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
use std::path::Path;
use std::sync::Arc;

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_state::kv::KeyRange;

use self::connection::{RedisConnection, RedisServer, ServerInfo};
use self::databases::DatabaseFilter;
use self::dump_file::DumpFile;
pub(crate) use self::expiry::postpone_expiry;
use self::feed::ReplicationFeed;
use self::follow::RedisReplica;
pub(crate) use self::pipe::PipeEncoder;
pub(crate) use self::rdb::is_dump;
use self::resp::is_error_reply;
use self::translate::CommandTranslator;
use super::guard::WriteGuard;
use super::remote::RemoteServer;
use super::source::{FollowObserver, ImportSource, ItemSink, SourceItem};

/// Which data an import fetches from Redis.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ImportMode {
    /// Only a snapshot.
    Snapshot,
    /// A snapshot and all later writes (`--follow`).
    Follow,
}

/// An import source backed by a Redis snapshot, from a file or from a server.
struct RedisSource {
    name: String,
    file: DumpFile,
    databases: DatabaseFilter,
    /// What concerns the whole source, emitted at the start of each pass over the snapshot.
    notices: Vec<SourceItem>,
    /// `None` for a file.
    server: Option<RedisServer>,
    /// With `--follow`, the stream of writes since the snapshot. `follow` takes ownership of it.
    feed: Option<ReplicationFeed>,
}

pub(super) fn open_file(
    file: File,
    path: &Path,
    name: String,
) -> Result<Box<dyn ImportSource>, CliError> {
    let databases = DatabaseFilter::All;
    let file = DumpFile::open(file, databases, ImportMode::Snapshot)?;
    if let Some(message) = aof::describe_missing_writes(path, file.is_aof_base()) {
        return Err(CliError::new(ErrorCode::NotImportable, message).hint("nothing was written"));
    }
    let notices = Vec::new();
    Ok(Box::new(RedisSource { name, file, databases, notices, server: None, feed: None }))
}

/// Connects to a server, and fetches its snapshot.
pub(super) fn connect(
    remote: RemoteServer,
    mode: ImportMode,
    context: &Context,
) -> Result<Box<dyn ImportSource>, CliError> {
    let databases = DatabaseFilter::from_url_path(&remote.path)?;
    let server = RedisServer { remote, timeout: context.timeout() };
    Ok(Box::new(RedisSource::fetch(server, databases, mode)?))
}

impl RedisSource {
    /// Copies the server's keys into a temporary file. Uses replication, and falls back to copying
    /// key by key if the server rejects it.
    fn fetch(
        server: RedisServer,
        databases: DatabaseFilter,
        mode: ImportMode,
    ) -> Result<RedisSource, CliError> {
        let to_cli_error = |error: io::Error| server.to_cli_error(&error);
        let first_contact_error = |error: io::Error| {
            let hint = "check that Redis listens at this port, and whether it needs rediss://";
            if is_error_reply(&error) {
                to_cli_error(error)
            } else {
                to_cli_error(error).hint(hint)
            }
        };
        let mut connection = server.connect().map_err(first_contact_error)?;
        let info = connection.info("default").map_err(first_contact_error)?;
        preflight::check_role(&info, &server)?;
        let mut warnings =
            preflight::collect_warnings(&info, &mut connection).map_err(to_cli_error)?;

        let mut feed = None;
        let mut scan_notice = None;
        let file = match replication::fetch_snapshot(&mut connection, mode) {
            Ok((file, position)) => {
                if mode == ImportMode::Follow {
                    feed = Some(ReplicationFeed::start(server.clone(), connection, position));
                }
                file
            }
            Err(error) if !is_error_reply(&error) => return Err(to_cli_error(error)),
            Err(rejection) if mode == ImportMode::Follow => {
                let hint = "--follow needs the commands PSYNC and REPLCONF; without it, SCAN and \
                            DUMP are enough";
                return Err(to_cli_error(rejection).hint(hint));
            }
            // Managed servers often forbid replication.
            Err(rejection) => {
                let database_numbers =
                    databases_to_scan(databases, &mut connection, &info, &mut warnings)
                        .map_err(to_cli_error)?;
                // The old connection may no longer have database 0 selected.
                let mut new_connection = server.connect().map_err(to_cli_error)?;
                let before = new_connection.info("default").map_err(to_cli_error)?;
                let file = scan::fetch_keys(&mut new_connection, &info, &database_numbers)
                    .map_err(to_cli_error)?;
                let after = new_connection.info("default").map_err(to_cli_error)?;
                scan_notice = scan::check_for_writes(&before, &after, &rejection);
                file
            }
        };
        let name = server.remote.to_string();
        let file = DumpFile::open(file, databases, mode)?;
        let notices = warnings.into_iter().map(SourceItem::Warning).chain(scan_notice).collect();
        Ok(RedisSource { name, file, databases, notices, server: Some(server), feed })
    }
}

/// Returns the numbers of the selected databases that may contain keys.
fn databases_to_scan(
    databases: DatabaseFilter,
    connection: &mut RedisConnection,
    info: &ServerInfo,
    warnings: &mut Vec<String>,
) -> io::Result<Vec<u64>> {
    if let DatabaseFilter::Only(database) = databases {
        return Ok(vec![database.number().into()]);
    }
    let listed_databases = info.databases();
    if !listed_databases.is_empty() {
        return Ok(listed_databases);
    }
    // Some proxies and managed servers list no database, even if they have keys.
    let count = scan::count_databases(connection)?;
    warnings.push(format!("INFO lists no database, so only databases below {count} were read"));
    Ok((0..count).collect())
}

impl ImportSource for RedisSource {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn read(&mut self, sink: &mut ItemSink<'_>) -> Result<(), CliError> {
        self.notices.iter().cloned().try_for_each(&mut *sink)?;
        self.file.read(sink)
    }

    fn ranges(&self) -> Vec<KeyRange> {
        self.databases.iter().map(databases::key_range).collect()
    }

    fn postpones_ttls(&self) -> bool {
        true
    }

    fn follow(
        &mut self,
        context: &Context,
        guard: &Arc<WriteGuard>,
        observer: &mut dyn FollowObserver,
    ) -> Result<(), CliError> {
        let feed = self.feed.take();
        let (Some(server), Some(feed)) = (&self.server, feed) else {
            return Err(CliError::usage("only a server can be followed"));
        };
        let mut translator = CommandTranslator::new(self.databases, self.file.stream_database());
        let result = RedisReplica::new(server, feed, &mut translator, context, guard).run(observer);
        // Expiry times are postponed during `--follow` (see `expiry.rs`). `finish` must restore
        // them even after a failure.
        self.file.has_postponed_expiries |= translator.has_postponed_expiries;
        result.map_err(|error| {
            error.hint(
                "the cluster lacks later writes: keep the clients at Redis, and import again with \
                 --follow, --replace and its range",
            )
        })
    }

    fn finish(&mut self, context: &Context, guard: &WriteGuard) -> Result<(), CliError> {
        // If `follow` never ran, this stops the thread that receives the stream.
        self.feed = None;
        if !self.file.has_postponed_expiries {
            return Ok(());
        }
        self.file.has_postponed_expiries = false;
        expiry::restore_expiries(self.databases, context, guard).map_err(|error| {
            error.detail("keys with a time to live may not expire: import again, with --overwrite")
        })
    }

    fn refresh(&mut self) -> Result<(), CliError> {
        if let Some(server) = self.server.clone() {
            *self = RedisSource::fetch(server, self.databases, ImportMode::Snapshot)?;
        }
        Ok(())
    }
}
