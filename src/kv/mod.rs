//! The replicated state machine: an ordered map of keys to values, changed only by committed
//! entries.
//!
//! Commands, queries and answers have one encoding each, and this module knows it. Outside it,
//! [`PermissionEntries`](crate::model::PermissionEntries) recognises the command that enables permissions.
//! docs/state-machine.md describes them, the sessions and the state hash.

mod action;
mod activity;
mod answer;
mod change;
mod checkpoint;
mod command;
mod condition;
#[doc(hidden)]
mod deprecated;
mod detailed_event;
mod event;
mod expirations;
mod expired;
mod fields;
mod image;
mod inspection;
mod inspection_pages;
mod item;
mod keeper;
mod key;
mod lease;
mod lifetime;
mod loader;
mod lookup;
mod machine;
mod operation;
mod part;
mod permission_change;
mod permissions;
mod query;
mod range;
mod refusal;
mod requirements;
mod role;
mod session;
mod session_hash;
mod session_state;
mod settings;
mod state;
mod store;
mod token;
mod transaction;
mod tree;
mod user_command;
mod user_query;
mod value;

pub use action::Action;
pub use answer::{Answer, is_newer_answer};
#[cfg(feature = "server")]
pub(crate) use checkpoint::version_of_level;
pub use checkpoint::{
    Checkpoint, CheckpointReport, FEATURE_LEVEL, FEATURE_LEVEL_SINCE, FeatureLevel,
};
pub use command::{
    Command, Rejected, SessionId, SessionPart, check_command, level_of_command, sets_values,
};
pub use condition::{Comparand, Condition, Sign};
#[doc(hidden)]
pub use deprecated::*;
pub use detailed_event::{DetailedEvent, WatchQuery, Written};
pub use event::{Event, EventKind};
pub use fields::{
    MAX_COMMAND_BYTES, MAX_KEY_BYTES, MAX_RANGE_KEYS, MAX_SESSION_NAME_BYTES, MAX_STEPS,
    TOLD_VALUE_BYTES,
};
pub use image::Image;
pub use inspection::{
    InspectedKey, InspectedPage, InspectedPart, InspectedSession, Inspection, RangeQuery,
};
pub use inspection_pages::{InspectionPage, InspectionPosition};
pub use item::{Found, Item, PageItem, UNKNOWN_CREATION};
pub use keeper::{CheckpointKeeper, CheckpointVerdict, KEPT_CHECKPOINTS};
pub use lifetime::{KeyEnd, Lifetime, MAX_SESSION_KEYS, MAX_TIME_TO_LIVE};
pub use loader::{LoadError, Loader};
pub use lookup::{KeyState, Lookup};
pub use machine::{Applied, ApplyError, Machine};
pub use operation::{Expected, Operation};
pub use part::LAYOUT as IMAGE_LAYOUT;
pub use permission_change::{
    MAX_NAME_BYTES, MAX_ROLES, MAX_ROLES_OF_USER, MAX_TOKENS, MAX_USERS, PERMISSIONS_LEVEL,
    PermissionChange, PermissionRefusal, is_name,
};
pub use permissions::{Permissions, User};
pub use query::{MAX_ANSWER_BYTES, MAX_KEYS, Query, Scan};
pub use range::KeyRange;
pub use refusal::{CommandRefusal, CommandRefusal as Refusal};
pub use role::{MAX_PREFIX_BYTES, MAX_PREFIXES, Right, Role};
pub use session_state::{NumberOutcome, SessionState};
pub use settings::{Settings, check_settings};
pub use state::{PageEnd, State};
pub use token::TokenHash;
pub use transaction::{Transaction, TransactionBuilder};
pub use user_command::UserCommand;
#[cfg(any(test, feature = "server"))]
pub(crate) use user_command::{FOREIGN_SESSION_ANSWER, OWNERS_LEVEL};
pub use user_query::{KnownUsers, UserQuery};

/// The size of a session's window. The number of a command must be less than this above the lowest
/// number whose answer the client still waits for.
pub const SESSION_WINDOW: u64 = 1024;

/// The bytes that each remembered answer counts for in addition to its own, see
/// [`Settings::max_answer_bytes`].
pub const ANSWER_OVERHEAD: u64 = 64;

#[cfg(test)]
mod tests;
