//! Which of Redis' numbered databases an import takes, and where the cluster keeps their keys.

use raft_commands::redis::{DATABASE_COUNT, Database};
use raft_state::kv::KeyRange;

use crate::error::CliError;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum DatabaseFilter {
    #[default]
    All,
    /// The one that the URL names, as in `redis://HOST:PORT/3`.
    Only(Database),
}

impl DatabaseFilter {
    /// `path` is what follows the slash after the port.
    pub(super) fn from_url_path(path: &str) -> Result<DatabaseFilter, CliError> {
        if path.is_empty() {
            return Ok(DatabaseFilter::All);
        }
        match path.parse().map(Database::new) {
            Ok(Ok(database)) => Ok(DatabaseFilter::Only(database)),
            _ => Err(CliError::usage("the database of the URL must be 0 to 15")),
        }
    }

    /// The database with this number, if the cluster has it and the import takes it.
    pub(super) fn get(self, number: i64) -> Option<Database> {
        let database = Database::new(number).ok()?;
        let is_selected = self == DatabaseFilter::All || self == DatabaseFilter::Only(database);
        is_selected.then_some(database)
    }

    pub(super) fn iter(self) -> impl Iterator<Item = Database> {
        (0..DATABASE_COUNT).filter_map(move |number| self.get(number.into()))
    }
}

/// The keys of the cluster that belong to a database.
pub(super) fn key_range(database: Database) -> KeyRange {
    match database.number() {
        // Database 0 has no prefix: it has all keys below those of the other databases.
        0 => KeyRange::between(b"", &database.upper_bound()),
        _ => KeyRange::prefix(&database.prefix()),
    }
}

/// The message for a database that Redis has, and the cluster doesn't.
pub(super) fn no_such_database_message(number: i64) -> String {
    format!("the cluster has no database {number}, only 0 to {}", DATABASE_COUNT - 1)
}
