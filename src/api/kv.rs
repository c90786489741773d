//! The key-value store: an ordered map that is changed only by committed entries. It is the
//! [state machine](crate::machine) of `raft`.
//!
//! Commands, queries and responses each have one encoding, described in docs/specs/state-machine.md. The
//! session and user types are here too, although they apply to every state machine.

#[doc(inline)]
pub use raft_state::kv::{
    AccessRight, Action, ApplyError, ApplyResult, CACHED_RESPONSE_OVERHEAD, Checkpoint,
    CheckpointReport, CheckpointVerdict, Command, CommandRejection, Comparand, CompareOp,
    Condition, DetailedEvent, DivergenceDetector, Event, EventKind, ExpectedState, Expiry,
    ExpiryPolicy, FEATURE_LEVEL, FEATURE_LEVEL_SINCE, FeatureLevel, IMAGE_LAYOUT, InspectedKey,
    InspectedPage, InspectedPart, InspectedSession, Inspection, InspectionPosition,
    InspectionProgress, InvalidCommandError, Item, KeyRange, KeyState, LoadError, Loader, Lookup,
    MAX_COMMAND_BYTES, MAX_KEY_BYTES, MAX_KEYS, MAX_NAME_BYTES, MAX_PREFIX_BYTES, MAX_PREFIXES,
    MAX_RANGE_KEYS, MAX_RESPONSE_BYTES, MAX_RETURNED_VALUE_BYTES, MAX_ROLES, MAX_ROLES_PER_USER,
    MAX_SESSION_KEYS, MAX_SESSION_NAME_BYTES, MAX_STEPS, MAX_TIME_TO_LIVE, MAX_TOKENS, MAX_USERS,
    Machine, Operation, PERMISSIONS_LEVEL, PageEnd, PageItem, PermissionChange,
    PermissionRejection, Permissions, PreviousState, Privilege, Query, RETAINED_CHECKPOINTS,
    RangeQuery, Response, Role, SESSION_WINDOW, Scan, SequenceOutcome, SessionHeader, SessionId,
    SessionState, Settings, SnapshotImage, State, TokenHash, Transaction, TransactionBuilder,
    UNKNOWN_CREATION, User, UserCommand, UserQuery, UserQueryResponse, WatchQuery, WriteDetails,
    check_command, check_settings, has_nested_response, is_valid_name, required_feature_level,
    sets_values,
};
