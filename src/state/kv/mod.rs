//! The key-value store, with the encodings of its commands, queries and answers. docs/state-machine.md describes them.

mod action;
mod answer;
mod backlog;
mod change;
mod changes;
mod command;
mod condition;
#[doc(hidden)]
mod deprecated;
mod detailed_event;
pub mod effect;
mod event;
pub mod execution;
mod expirations;
mod expired;
mod fields;
mod inspection;
mod inspection_pages;
mod item;
mod lifetime;
pub mod living;
mod lookup;
mod machine;
mod map;
mod operation;
mod query;
mod read;
mod records;
mod requirements;
mod snapshot;
mod state;
mod store;
mod transaction;
mod value;

pub use action::Action;
pub use answer::has_executed_answer;
pub use answer::{Answer, is_newer_answer};
pub use changes::{BatchChanges, Change, ChangeBuffer, ChangeKind};
pub use command::{Command, check_command, level_of_command, sets_values};
pub use condition::{Comparand, Condition, Sign};
#[doc(hidden)]
pub use deprecated::*;
pub use detailed_event::{DetailedEvent, WatchQuery, Written};
pub use event::{Event, EventKind};
pub use fields::{MAX_RANGE_KEYS, MAX_STEPS, TOLD_VALUE_BYTES};
pub use inspection::{
    InspectedKey, InspectedPage, InspectedPart, InspectedSession, Inspection, RangeQuery,
};
pub use inspection_pages::{InspectionPage, InspectionPosition};
pub use item::{Found, Item, PageItem, UNKNOWN_CREATION};
pub use lifetime::{KeyEnd, Lifetime, MAX_TIME_TO_LIVE};
pub use lookup::{KeyState, Lookup};
pub use operation::{Expected, Operation};
pub use query::{MAX_ANSWER_BYTES, Query, Scan};
pub use read::EmptyPage;
pub use read::PageEnd;
pub use snapshot::Loader;
pub use state::{Machine, State};
pub use store::KEY_BYTES;
pub use store::{Prepared, Store};
pub use transaction::{Transaction, TransactionBuilder};
pub use value::Value;
pub use {changes::KeyVersion, expirations::Expiration};
#[doc(hidden)]
pub use {
    effect::{Effect, Executed},
    execution::Execution,
    map::{Fields, MAPS_LEVEL, Map, MapKind},
    store::Typed,
};

pub use crate::machine::apply::{Applied, ApplyError};
pub use crate::machine::checkpoint::{
    Checkpoint, CheckpointReport, FEATURE_LEVEL, FEATURE_LEVEL_SINCE, FeatureLevel,
};
pub use crate::machine::command::{Rejected, SessionId, SessionPart};
pub use crate::machine::fields::{
    MAX_COMMAND_BYTES, MAX_KEY_BYTES, MAX_KEYS, MAX_SESSION_NAME_BYTES,
};
pub use crate::machine::keeper::{CheckpointKeeper, CheckpointVerdict, KEPT_CHECKPOINTS};
pub use crate::machine::sessions::{
    ANSWER_OVERHEAD, CommandRefusal, CommandRefusal as Refusal, MAX_SESSION_KEYS, NumberOutcome,
    SESSION_WINDOW, SessionState,
};
#[doc(hidden)]
pub use crate::machine::sessions::{GATE_SESSION_PREFIX, LEASE_PREFIX};
pub use crate::machine::settings::{Settings, check_settings};
pub use crate::machine::snapshot::{Image, LAYOUT as IMAGE_LAYOUT, LoadError};
#[doc(hidden)]
pub use crate::machine::users::FOREIGN_SESSION_ANSWER;
pub use crate::machine::users::{
    KeyRange, KnownUsers, MAX_NAME_BYTES, MAX_PREFIX_BYTES, MAX_PREFIXES, MAX_ROLES,
    MAX_ROLES_OF_USER, MAX_TOKENS, MAX_USERS, PERMISSIONS_LEVEL, PermissionChange,
    PermissionRefusal, Permissions, Privilege, Right, Role, TokenHash, User, UserCommand,
    UserQuery, is_name,
};

#[cfg(test)]
mod tests;
