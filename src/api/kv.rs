//! The key-value store: an ordered map that is changed only by committed entries. It is the
//! [state machine](crate::machine) of `raft`.
//!
//! Commands, queries and answers have one encoding each; docs/state-machine.md describes them. The types of
//! sessions and users are here too, although every machine has them.

#[doc(inline)]
pub use raft_state::kv::{
    ANSWER_OVERHEAD, Action, Answer, Applied, ApplyError, Checkpoint, CheckpointKeeper,
    CheckpointReport, CheckpointVerdict, Command, CommandRefusal, Comparand, Condition,
    DetailedEvent, Event, EventKind, Expected, FEATURE_LEVEL, FEATURE_LEVEL_SINCE, FeatureLevel,
    Found, IMAGE_LAYOUT, Image, InspectedKey, InspectedPage, InspectedPart, InspectedSession,
    Inspection, InspectionPage, InspectionPosition, Item, KEPT_CHECKPOINTS, KeyEnd, KeyRange,
    KeyState, KnownUsers, Lifetime, LoadError, Loader, Lookup, MAX_ANSWER_BYTES, MAX_COMMAND_BYTES,
    MAX_KEY_BYTES, MAX_KEYS, MAX_NAME_BYTES, MAX_PREFIX_BYTES, MAX_PREFIXES, MAX_RANGE_KEYS,
    MAX_ROLES, MAX_ROLES_OF_USER, MAX_SESSION_KEYS, MAX_SESSION_NAME_BYTES, MAX_STEPS,
    MAX_TIME_TO_LIVE, MAX_TOKENS, MAX_USERS, Machine, NumberOutcome, Operation, PERMISSIONS_LEVEL,
    PageEnd, PageItem, PermissionChange, PermissionRefusal, Permissions, Privilege, Query,
    RangeQuery, Refusal, Rejected, Right, Role, SESSION_WINDOW, Scan, SessionId, SessionPart,
    SessionState, Settings, Sign, State, TOLD_VALUE_BYTES, TokenHash, Transaction,
    TransactionBuilder, UNKNOWN_CREATION, User, UserCommand, UserQuery, WatchQuery, Written,
    check_command, check_settings, is_name, is_newer_answer, level_of_command, sets_values,
};
#[doc(hidden)]
pub use raft_state::kv::{
    Comparison, Effect, Executed, Execution, FOREIGN_SESSION_ANSWER, Fields, GATE_SESSION_PREFIX,
    KEPT_POINTS, LEASE_PREFIX, MAPS_LEVEL, Map, MapKind, Operand, Point, PointKeeper, PointReport,
    PointVerdict, Relation, Step, Typed, Verdict,
};
