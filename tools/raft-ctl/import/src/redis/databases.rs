//! Selects the Redis databases to import, and maps each to its key range in the cluster.

use raft_commands::redis::{DATABASE_COUNT, Database};
use raft_ctl_core::error::CliError;
use raft_state::kv::KeyRange;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum DatabaseFilter {
    #[default]
    All,
    /// Only the database in the URL, as in `redis://HOST:PORT/3`.
    Only(Database),
}

impl DatabaseFilter {
    /// Parses the part of the URL that follows `HOST:PORT/`.
    pub(super) fn from_url_path(path: &str) -> Result<DatabaseFilter, CliError> {
        if path.is_empty() {
            return Ok(DatabaseFilter::All);
        }
        match path.parse().map(Database::new) {
            Ok(Ok(database)) => Ok(DatabaseFilter::Only(database)),
            _ => Err(CliError::usage("the database of the URL must be 0 to 15")),
        }
    }

    /// Returns the database with this number if the cluster supports it and the filter includes it.
    pub(super) fn get(self, number: i64) -> Option<Database> {
        let database = Database::new(number).ok()?;
        let is_selected = self == DatabaseFilter::All || self == DatabaseFilter::Only(database);
        is_selected.then_some(database)
    }

    pub(super) fn iter(self) -> impl Iterator<Item = Database> {
        (0..DATABASE_COUNT).filter_map(move |number| self.get(number.into()))
    }
}

/// The range of cluster keys that belongs to a database.
pub(super) fn key_range(database: Database) -> KeyRange {
    match database.number() {
        // Database 0 has no prefix: it owns all keys that sort before the other databases.
        0 => KeyRange::between(b"", &database.upper_bound()),
        _ => KeyRange::prefix(&database.prefix()),
    }
}

/// The error message for a Redis database that doesn't exist in the cluster.
pub(super) fn no_such_database_message(number: i64) -> String {
    format!("the cluster has no database {number}, only 0 to {}", DATABASE_COUNT - 1)
}
