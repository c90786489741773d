//! The key-value store, and the encodings of its commands, queries and responses.
//! docs/specs/state-machine.md specifies the encodings.

mod action;
mod changes;
mod command;
mod condition;
mod defragmenter;
mod detailed_event;
pub mod effect;
mod empty_comparisons;
mod event;
pub mod execution;
mod expiry;
mod expiry_backlog;
mod expiry_checks;
mod expiry_index;
mod inspection;
mod inspection_pages;
mod item;
mod limits;
pub mod live_view;
mod lookup;
mod machine;
mod map;
mod operation;
mod plain_put;
mod query;
mod read;
mod records;
mod requirements;
mod response;
mod snapshot;
mod state;
mod store;
mod transaction;
mod value;
mod write;

pub use action::Action;
pub use changes::{BatchChanges, Change, ChangeBuffer, ChangeKind, KeyVersion};
pub use command::{Command, check_command, required_feature_level, sets_values};
pub use condition::{Comparand, CompareOp, Condition};
pub use defragmenter::Defragmenter;
pub use detailed_event::{DetailedEvent, WatchQuery, WriteDetails};
pub use effect::{Effect, ExecutedCommand};
pub use empty_comparisons::keys_compared_as_empty;
pub use event::{Event, EventKind};
pub use execution::ExecutionResult;
pub use expiry::{Expiry, ExpiryPolicy, MAX_TIME_TO_LIVE};
pub use expiry_index::OwnedExpiry;
pub use inspection::{
    InspectedKey, InspectedPage, InspectedPart, InspectedSession, Inspection, RangeQuery,
};
pub use inspection_pages::{InspectionPosition, InspectionProgress};
pub use item::{Item, PageItem, PreviousState, UNKNOWN_CREATION};
pub use limits::{MAX_RANGE_KEYS, MAX_RETURNED_VALUE_BYTES, MAX_STEPS};
pub use lookup::{KeyState, Lookup};
pub use map::{Fields, MAPS_LEVEL, Map, MapKind};
pub use operation::{ExpectedState, Operation};
pub use query::{MAX_RESPONSE_BYTES, Query, Scan};
pub use read::EmptyPagePolicy;
pub use read::PageEnd;
pub use response::has_executed_response;
pub use response::{Response, has_nested_response};
pub use snapshot::Loader;
pub use state::{Machine, State};
pub use store::{KEY_OVERHEAD_BYTES, PreparedStore, Store, TypedValue};
pub use transaction::{Transaction, TransactionBuilder};
pub use value::Value;

pub use crate::machine::apply::{ApplyError, ApplyResult};
pub use crate::machine::checkpoint::{
    Checkpoint, CheckpointReport, FEATURE_LEVEL, FEATURE_LEVEL_SINCE, FeatureLevel,
};
pub use crate::machine::command::{InvalidCommandError, SessionHeader, SessionId};
pub use crate::machine::divergence::{CheckpointVerdict, DivergenceDetector, RETAINED_CHECKPOINTS};
pub use crate::machine::fields::{
    MAX_COMMAND_BYTES, MAX_KEY_BYTES, MAX_KEYS, MAX_SESSION_NAME_BYTES,
};
pub use crate::machine::sessions::{
    CACHED_RESPONSE_OVERHEAD, CommandRejection, GATE_SESSION_PREFIX, LEASE_PREFIX,
    MAX_SESSION_KEYS, SESSION_WINDOW, SequenceOutcome, SessionState,
};
pub use crate::machine::settings::{Settings, check_settings};
pub use crate::machine::snapshot::{LAYOUT as IMAGE_LAYOUT, LoadError, SnapshotImage};
pub use crate::machine::users::{
    AccessRight, FOREIGN_SESSION_RESPONSE, KeyRange, MAX_NAME_BYTES, MAX_PREFIX_BYTES,
    MAX_PREFIXES, MAX_ROLES, MAX_ROLES_PER_USER, MAX_TOKENS, MAX_USERS, PERMISSIONS_LEVEL,
    PermissionChange, PermissionRejection, Permissions, Privilege, Role, TokenHash, User,
    UserCommand, UserQuery, UserQueryResponse, is_valid_name,
};

#[cfg(test)]
mod tests;
