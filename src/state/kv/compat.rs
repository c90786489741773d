//! The names that earlier releases used. They keep old programs compiling; new code must not use
//! them.

use std::sync::Arc;

use bytes::BytesMut;
use raft_model::*;

use super::*;
pub use super::{
    AccessRight as Right, ApplyResult as Applied, CACHED_RESPONSE_OVERHEAD as ANSWER_OVERHEAD,
    CheckpointVerdict as PointVerdict, CheckpointVerdict as Verdict,
    CommandRejection as CommandRefusal, CommandRejection as Refusal, CompareOp as Sign,
    DivergenceDetector as CheckpointKeeper, ExecutedCommand as Executed,
    ExecutionResult as Execution, ExpectedState as Expected, Expiry as KeyEnd,
    ExpiryPolicy as Lifetime, FOREIGN_SESSION_RESPONSE as FOREIGN_SESSION_ANSWER,
    InspectionProgress as InspectionPage, InvalidCommandError as Rejected,
    MAX_RESPONSE_BYTES as MAX_ANSWER_BYTES, MAX_RETURNED_VALUE_BYTES as TOLD_VALUE_BYTES,
    MAX_ROLES_PER_USER as MAX_ROLES_OF_USER, PermissionRejection as PermissionRefusal,
    PreviousState as Found, RETAINED_CHECKPOINTS as KEPT_CHECKPOINTS, Response as Answer,
    SequenceOutcome as NumberOutcome, SessionHeader as SessionPart, SnapshotImage as Image,
    TypedValue as Typed, UserQueryResponse as KnownUsers, WriteDetails as Written,
    has_nested_response as is_newer_answer, is_valid_name as is_name,
    required_feature_level as level_of_command,
};

pub type Point = super::Checkpoint;
pub type PointReport = super::CheckpointReport;
pub type PointKeeper = super::DivergenceDetector;
pub const KEPT_POINTS: usize = super::RETAINED_CHECKPOINTS;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Comparison<'a> {
    pub key: &'a [u8],
    pub relation: Relation,
    pub operand: Operand<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Relation {
    Equal = 0,
    NotEqual = 1,
    Less = 2,
    Greater = 3,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operand<'a> {
    Value(&'a [u8]),
    Version(u64),
    ModIndex(Index),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step<'a> {
    Get { key: &'a [u8] },
    Change(Operation<'a>),
}

impl<'a> Comparison<'a> {
    pub const fn absent(key: &'a [u8]) -> Comparison<'a> {
        Comparison { key, relation: Relation::Equal, operand: Operand::Version(0) }
    }

    pub const fn present(key: &'a [u8]) -> Comparison<'a> {
        Comparison { key, relation: Relation::NotEqual, operand: Operand::Version(0) }
    }
}

impl<'a> Step<'a> {
    pub const fn key(&self) -> &'a [u8] {
        match self {
            Step::Get { key } => key,
            Step::Change(operation) => operation.key(),
        }
    }
}

impl<'a> From<Comparison<'a>> for Condition<'a> {
    fn from(Comparison { key, relation, operand }: Comparison<'a>) -> Condition<'a> {
        let operand = match operand {
            Operand::Value(value) => Comparand::Value(value),
            Operand::Version(version) => Comparand::Version(version),
            Operand::ModIndex(index) => Comparand::ModIndex(index),
        };
        // Each `Relation` discriminant is the index of the equivalent operator in `CompareOp::ALL`.
        Condition { key, sign: CompareOp::ALL[relation as usize], operand }
    }
}

impl<'a> From<Step<'a>> for Action<'a> {
    fn from(step: Step<'a>) -> Action<'a> {
        match step {
            Step::Get { key } => Action::Get { key },
            Step::Change(operation) => Action::Change(operation),
        }
    }
}

#[doc(hidden)]
impl<'a> Condition<'a> {
    pub const fn comparison(&self) -> Option<Comparison<'a>> {
        let relation = match self.sign {
            CompareOp::Equal => Relation::Equal,
            CompareOp::NotEqual => Relation::NotEqual,
            CompareOp::Less => Relation::Less,
            CompareOp::Greater => Relation::Greater,
            _ => return None,
        };
        let operand = match self.operand {
            Comparand::Value(value) => Operand::Value(value),
            Comparand::Version(version) => Operand::Version(version),
            Comparand::ModIndex(index) => Operand::ModIndex(index),
            _ => return None,
        };
        Some(Comparison { key: self.key, relation, operand })
    }
}

#[doc(hidden)]
impl<'a> Action<'a> {
    pub const fn step(&self) -> Option<Step<'a>> {
        match self {
            Action::Get { key } => Some(Step::Get { key }),
            Action::Change(operation) => Some(Step::Change(*operation)),
            _ => None,
        }
    }
}

#[doc(hidden)]
impl TransactionBuilder {
    pub fn when(&mut self, comparison: &Comparison<'_>) -> &mut TransactionBuilder {
        self.require(&Condition::from(*comparison))
    }

    pub fn then(&mut self, step: &Step<'_>) -> &mut TransactionBuilder {
        self.then_do(&Action::from(*step))
    }

    pub fn otherwise(&mut self, step: &Step<'_>) -> &mut TransactionBuilder {
        self.otherwise_do(&Action::from(*step))
    }
}

/// These iterators skip the conditions and actions that the deprecated types can't represent.
#[doc(hidden)]
impl<'a> Transaction<'a> {
    pub fn comparisons(&self) -> impl Iterator<Item = Comparison<'a>> + Clone + use<'a> {
        self.conditions().filter_map(|condition| condition.comparison())
    }

    pub fn list(&self, matched: bool) -> impl Iterator<Item = Step<'a>> + Clone + use<'a> {
        self.actions(matched).filter_map(|action| action.step())
    }

    pub fn then(&self) -> impl Iterator<Item = Step<'a>> + Clone + use<'a> {
        self.list(true)
    }

    pub fn otherwise(&self) -> impl Iterator<Item = Step<'a>> + Clone + use<'a> {
        self.list(false)
    }

    pub fn steps(&self) -> impl Iterator<Item = Step<'a>> + Clone + use<'a> {
        self.then().chain(self.otherwise())
    }
}

#[doc(hidden)]
impl CommandRejection {
    pub const fn is_decided(&self) -> bool {
        self.is_final()
    }
}

#[doc(hidden)]
impl DivergenceDetector {
    pub const fn held(&self) -> Option<Index> {
        self.pinned()
    }

    pub fn hear(&mut self, member: Member, report: CheckpointReport) {
        self.record_report(member, report)
    }

    pub const fn hold(&mut self, index: Option<Index>) {
        self.pin(index)
    }

    pub fn forget(&mut self, member: Member) {
        self.remove_member(member)
    }

    pub fn report(&self, member: Member, index: Index) -> Option<u128> {
        self.reported_hash(member, index)
    }
}

#[doc(hidden)]
impl KeyRange {
    pub fn from(&self) -> &[u8] {
        self.start()
    }

    pub fn to(&self) -> Option<&[u8]> {
        self.end()
    }
}

#[doc(hidden)]
impl Loader {
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), LoadError> {
        self.feed(bytes)
    }
}

#[doc(hidden)]
impl Machine {
    pub fn rewritten(&self) -> &[Index] {
        self.creation_indexes()
    }

    pub fn swept(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.range_deleted_keys()
    }
}

#[doc(hidden)]
impl Permissions {
    pub fn roles_of(&self, user: &str) -> Option<Vec<Arc<Role>>> {
        self.user_roles(user)
    }

    pub fn decode_answer(response: &[u8]) -> Result<Permissions, DecodeError> {
        Self::decode_response(response)
    }
}

#[doc(hidden)]
impl Role {
    pub const fn has(&self, privilege: Privilege) -> bool {
        self.has_privilege(privilege)
    }

    pub fn permitted_around(&self, right: AccessRight, key: &[u8]) -> Option<KeyRange> {
        self.permitted_range(right, key)
    }
}

#[doc(hidden)]
impl Settings {
    pub fn decode_first(bytes: &[u8]) -> Result<(Settings, Option<u32>), DecodeError> {
        Self::decode_bootstrap(bytes)
    }
}

#[doc(hidden)]
impl SnapshotImage {
    pub fn next(&mut self, out: &mut BytesMut, max_bytes: usize) -> bool {
        self.next_chunk(out, max_bytes)
    }

    pub fn is_sound(&self) -> bool {
        self.is_intact()
    }
}

#[doc(hidden)]
impl State {
    pub const fn answer_bytes(&self) -> u64 {
        self.cached_response_bytes()
    }

    pub fn due(&self) -> Option<LogTime> {
        self.next_deadline()
    }

    pub fn key_end(&self, key: &[u8]) -> Option<Expiry<'_>> {
        self.expiry(key)
    }

    pub fn key_of_session(&self, name: &[u8], from: &[u8]) -> Option<&[u8]> {
        self.next_session_key(name, from)
    }

    pub fn sessions(&self) -> u64 {
        self.session_count()
    }

    pub fn keys(&self) -> u64 {
        self.key_count()
    }

    pub fn expiring_keys(&self) -> u64 {
        self.expiring_key_count()
    }
}

#[doc(hidden)]
impl TokenHash {
    pub fn of(token: &[u8]) -> TokenHash {
        Self::from_token(token)
    }
}

#[doc(hidden)]
impl UserQuery {
    pub fn is_kind_of(query: &[u8]) -> bool {
        Self::matches_tag(query)
    }

    pub fn answer(&self, client: Option<&str>, permissions: &Permissions, out: &mut impl PutBytes) {
        self.execute(client, permissions, out)
    }
}

#[doc(hidden)]
impl UserQueryResponse {
    pub fn decode_answer(response: &[u8]) -> Result<UserQueryResponse, DecodeError> {
        Self::decode(response)
    }
}

#[doc(hidden)]
impl<'a> DetailedEvent<'a> {
    pub fn add(
        entry: EntryRef<'a>,
        response: &'a [u8],
        creation_indexes: &mut impl Iterator<Item = Index>,
        range_deleted_keys: &mut impl Iterator<Item = &'a [u8]>,
        events: &mut Vec<DetailedEvent<'a>>,
    ) {
        Self::collect_from_entry(entry, response, creation_indexes, range_deleted_keys, events)
    }

    pub fn encoded_bytes(&self) -> usize {
        self.encoded_len()
    }
}

#[doc(hidden)]
impl<'a> Event<'a> {
    pub fn add(entry: EntryRef<'a>, response: &'a [u8], events: &mut Vec<Event<'a>>) {
        Self::collect_from_entry(entry, response, events)
    }

    pub fn encoded_bytes(&self) -> usize {
        self.encoded_len()
    }
}

#[doc(hidden)]
impl<'a> Inspection<'a> {
    pub fn is_kind_of(query: &[u8]) -> bool {
        Self::matches_tag(query)
    }
}

#[doc(hidden)]
impl<'a> PermissionChange<'a> {
    pub fn is_kind_of(command: &[u8]) -> bool {
        Self::matches_tag(command)
    }

    pub fn decode_answer(response: &[u8]) -> Result<Result<(), PermissionRejection>, DecodeError> {
        Self::decode_response(response)
    }
}

#[doc(hidden)]
impl<'a> Scan<'a> {
    pub const fn behind(self, cursor: &'a [u8]) -> Scan<'a> {
        self.next_page(cursor)
    }
}

#[test]
fn legacy_types_build_and_read_the_same_transaction() {
    let mut old_builder = TransactionBuilder::default();
    let mut new_builder = TransactionBuilder::default();
    let key = b"k";
    let less = Comparison { key, relation: Relation::Less, operand: Operand::Value(b"v") };
    let comparisons = [Comparison::absent(key), less];
    let delete = Operation::Delete { key };
    old_builder.when(&comparisons[0]).when(&less);
    old_builder.then(&Step::Get { key }).otherwise(&Step::Change(delete));
    new_builder.require(&Condition::absent(key));
    new_builder.require(&Condition { key, sign: CompareOp::Less, operand: Comparand::Value(b"v") });
    new_builder.then_do(&Action::Get { key }).otherwise_do(&Action::Change(delete));
    assert_eq!(old_builder, new_builder);
    let transaction = new_builder.then_do(&Action::Attempt(delete)).transaction().unwrap();
    assert!(transaction.comparisons().eq(comparisons));
    assert!(transaction.steps().eq([Step::Get { key }, Step::Change(delete)]));
}
