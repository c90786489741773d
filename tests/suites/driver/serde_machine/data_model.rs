//! Takes and loads snapshots of all types in serde's data model, in all enum representations.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt::{self, Debug};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::thread;

use bytes::BytesMut;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use raft_model::{Index, LogTime};
use raft_state::machine::custom::cbor::lossy;
use raft_state::machine::custom::{
    CustomMachine, SharedMachine, StateMachineAdapter, from_cbor, to_cbor,
};
use raft_state::machine::snapshot::ImageLoader;
use raft_state::machine::state::ReplicatedState;
use raft_state::machine::{Context, Error, SerdeMachine, StateMachine};
use serde::de::{DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Unverified;

trait State: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + 'static {}

impl<T: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + 'static> State for T {}

/// A state machine that holds at most one value.
#[derive(Clone, Serialize, Deserialize)]
struct Holder<T>(Vec<T>);

impl<T> Default for Holder<T> {
    fn default() -> Holder<T> {
        Holder(Vec::new())
    }
}

impl<T: State> SerdeMachine for Holder<T> {
    const NAME: &'static str = "holder";
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: &Context<'_>, (): ()) {}
    fn query(&self, _: &Context<'_>, (): ()) {}
}

fn shared<M: StateMachine>(machine: M) -> Arc<SharedMachine<StateMachineAdapter<M>>> {
    let mut adapter = StateMachineAdapter::<M>::default();
    *adapter.0 = machine;
    Arc::new(SharedMachine::new(adapter))
}

/// Returns the content of a snapshot, or the reason why a node would discard it.
fn take_snapshot<M: StateMachine>(machine: M) -> Result<BytesMut, String> {
    let mut image = ReplicatedState::new(CustomMachine::new(shared(machine))).image();
    let mut content = BytesMut::new();
    while image.next_chunk(&mut content, 1 << 20) {}
    image.failure.map_or(Ok(content), Err)
}

fn take_old_snapshot<T: State>(value: &T) -> BytesMut {
    take_snapshot(Unverified(Holder(vec![value.clone()]))).unwrap()
}

fn load_snapshot<T: State>(content: &[u8]) -> Result<T, Error> {
    let machine = shared(Holder::<T>::default());
    let mut loader = ImageLoader::new(CustomMachine::for_restore(Arc::clone(&machine)));
    loader.feed(content)?;
    loader.finish()?;
    Ok(machine.call("be read", |adapter| Ok(adapter.0.0.remove(0)))?)
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Outcome {
    Restored,
    Discarded,
}

/// Checks that a value is never lost or changed, and that no report of a change is unfounded.
fn snapshot_outcome<T: State>(value: T) -> Outcome {
    let check = move || {
        // A process warns only once, and another test expects that warning.
        lossy::start_recording();
        let old_content = take_old_snapshot(&value);
        let content = match take_snapshot(Holder(vec![value.clone()])) {
            Ok(content) => content,
            Err(error) => {
                if error.contains("that is decoded as") {
                    assert_ne!(load_snapshot::<T>(&old_content).unwrap(), value, "{error}");
                }
                return Outcome::Discarded;
            }
        };
        assert_eq!(content, old_content, "the encoding has changed");
        let restored: T = load_snapshot(&content).unwrap();
        assert_eq!(restored, value);
        let bytes = to_cbor(&value).unwrap();
        if let Ok(old) = from_cbor::<T>(&bytes)
            && to_cbor(&old).unwrap() == bytes
        {
            assert_eq!(restored, old, "the meaning has changed");
        }
        Outcome::Restored
    };
    // Unoptimized code needs a large stack for the deeply nested values.
    thread::Builder::new().stack_size(64 << 20).spawn(check).unwrap().join().unwrap()
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Value {
    Bool(bool),
    Signed(i8, i16, i32, i64),
    Unsigned(u8, u16, u32, u64),
    Wide(i128, u128),
    Float(f32, f64),
    Char(char),
    String(String),
    Bytes(ByteString),
    Unit(()),
    UnitStruct(UnitStruct),
    UnitVariant,
    Option(Option<Box<Value>>),
    NestedOption(Option<Option<u8>>),
    OptionalUnit(Option<Newtype<UnitStruct>>),
    Newtype(Box<Newtype<Value>>),
    Seq(Vec<Value>),
    Tuple(Box<(Value, u8)>),
    TupleStruct(Box<TupleStruct>),
    Map(BTreeMap<(i8, bool), Value>),
    Struct(Box<Sparse>),
    StructVariant {
        field: Box<Value>,
    },
    Internal(Box<Internal<Value>>),
    Adjacent(Box<Adjacent>),
    Untagged(Box<Untagged>),
    Flattened(Box<Flattened<Sparse>>),
    Addresses(IpAddr, SocketAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4),
    /// These have the same encodings as addresses.
    Lookalikes([u8; 4], [u8; 16], (Ipv4Addr, u16), Version),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct UnitStruct;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Newtype<T>(T);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct TupleStruct(Value, bool);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Version {
    V4([u8; 4]),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Sparse {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    values: Vec<Value>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Internal<T> {
    Struct { field: T },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "content")]
enum Adjacent {
    Newtype(Value),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Small(u8),
    Large(u64),
    Struct { field: Value },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flattened<T> {
    id: u8,
    #[serde(flatten)]
    rest: T,
}

/// Uses `deserialize_bytes`, as a type does that needn't own the buffer.
#[derive(Clone, Debug, PartialEq)]
struct ByteString(Vec<u8>);

impl Serialize for ByteString {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for ByteString {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ByteString, D::Error> {
        deserializer.deserialize_bytes(ByteString(Vec::new()))
    }
}

impl Visitor<'_> for ByteString {
    type Value = ByteString;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<ByteString, E> {
        Ok(ByteString(bytes.to_vec()))
    }
}

/// Values whose bytes have all the information that serde needs.
fn faithful_leaf() -> BoxedStrategy<Value> {
    let addresses = |(v4, v6, port, is_v4): ([u8; 4], [u8; 16], u16, bool)| {
        let ip = if is_v4 { IpAddr::from(v4) } else { IpAddr::from(v6) };
        let socket = SocketAddrV4::new(v4.into(), port);
        let addresses = Value::Addresses(ip, (ip, port).into(), v4.into(), v6.into(), socket);
        Value::Seq(vec![addresses, Value::Lookalikes(v4, v6, (v4.into(), port), Version::V4(v4))])
    };
    prop_oneof![
        any::<bool>().prop_map(Value::Bool),
        any::<(i8, i16, i32, i64)>().prop_map(|(a, b, c, d)| Value::Signed(a, b, c, d)),
        any::<(u8, u16, u32, u64)>().prop_map(|(a, b, c, d)| Value::Unsigned(a, b, c, d)),
        any::<(f32, f64)>().prop_map(|(a, b)| Value::Float(a, b)),
        any::<char>().prop_map(Value::Char),
        vec(any::<char>(), 0..9).prop_map(|text| Value::String(text.into_iter().collect())),
        (0..6000_usize).prop_map(|len| Value::Bytes(ByteString(vec![7; len]))),
        Just(Value::Unit(())),
        Just(Value::UnitStruct(UnitStruct)),
        Just(Value::UnitVariant),
        Just(Value::Option(None)),
        any::<u8>().prop_map(|number| Value::NestedOption(Some(Some(number)))),
        any::<([u8; 4], [u8; 16], u16, bool)>().prop_map(addresses),
    ]
    .boxed()
}

fn any_leaf() -> BoxedStrategy<Value> {
    prop_oneof![
        8 => faithful_leaf(),
        1 => any::<(i128, u128)>().prop_map(|(a, b)| Value::Wide(a, b)),
        1 => Just(Value::NestedOption(Some(None))),
        1 => Just(Value::OptionalUnit(Some(Newtype(UnitStruct)))),
        1 => (0..512_u64).prop_map(|number| Value::Untagged(Untagged::Large(number).into())),
    ]
    .boxed()
}

fn nested(leaf: BoxedStrategy<Value>) -> impl Strategy<Value = Value> {
    leaf.prop_recursive(5, 40, 3, |inner| {
        let wrappers: [fn(Value) -> Value; 8] = [
            |value| Value::Option(Some(value.into())),
            |value| Value::Newtype(Newtype(value).into()),
            |value| Value::Tuple((value, 1).into()),
            |value| Value::TupleStruct(TupleStruct(value, true).into()),
            |value| Value::StructVariant { field: value.into() },
            |field| Value::Internal(Internal::Struct { field }.into()),
            |value| Value::Adjacent(Adjacent::Newtype(value).into()),
            |field| Value::Untagged(Untagged::Struct { field }.into()),
        ];
        let sparse = vec(inner.clone(), 0..3).prop_map(|values| Sparse { values });
        prop_oneof![
            8 => (0..8_usize, inner.clone()).prop_map(move |(at, value)| wrappers[at](value)),
            2 => vec(inner.clone(), 0..5).prop_map(Value::Seq),
            1 => btree_map(any::<(i8, bool)>(), inner, 0..3).prop_map(Value::Map),
            1 => sparse.clone().prop_map(|sparse| Value::Struct(sparse.into())),
            2 => sparse.prop_map(|rest| Value::Flattened(Flattened { id: 1, rest }.into())),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn value_is_restored_if_its_bytes_have_the_information(value in nested(faithful_leaf())) {
        prop_assert_eq!(snapshot_outcome(value), Outcome::Restored);
    }

    #[test]
    fn no_value_is_lost_or_changed(value in nested(any_leaf())) {
        snapshot_outcome(value);
    }
}

#[test]
fn values_that_version_0_11_could_not_restore_are_restored() {
    let ip = IpAddr::from([192, 0, 2, 1]);
    let deep = (0..1000).fold(Value::UnitVariant, |value, _| Value::Seq(vec![value]));
    let wide = Value::Wide(i128::MIN, u128::MAX);
    let outcomes = [
        snapshot_outcome(Value::Seq(vec![deep, wide])),
        snapshot_outcome(Flattened { id: 1, rest: BTreeMap::from([(7, 8)]) }),
        snapshot_outcome(Flattened { id: 1, rest: BTreeMap::from([(ip, ip)]) }),
        snapshot_outcome(Flattened { id: 1, rest: BTreeMap::from([("k".repeat(5000), 1)]) }),
        // serde turns an error in a flattened option into `None`.
        snapshot_outcome(Flattened { id: 1, rest: Some(Internal::Struct { field: ip }) }),
    ];
    assert_eq!(outcomes, [Outcome::Restored; 5]);
}

/// One attempt for each of these arrays would exceed the limit of the search for addresses.
#[test]
fn many_addresses_are_told_from_many_similar_arrays() {
    let hosts =
        (0..1000_u32).map(|id| (id, (Ipv4Addr::from(id), id.to_be_bytes(), vec![1_u8; 16])));
    let field: BTreeMap<_, _> = hosts.collect();
    assert_eq!(snapshot_outcome(Internal::Struct { field }), Outcome::Restored);
}

#[test]
fn array_that_could_be_taken_for_text_is_restored() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Peer {
        Name(String),
        Id(Vec<u8>),
    }
    let ip = Internal::Struct { field: Ipv4Addr::LOCALHOST };
    let optional = Flattened { id: 1, rest: Some(Internal::Struct { field: [1_u8; 4] }) };
    assert_eq!(snapshot_outcome((ip, Peer::Id(vec![1; 4]), optional)), Outcome::Restored);
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct WithoutDefault {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    values: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct WriteOnly {
    #[serde(skip_deserializing)]
    value: u8,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "u8")]
struct PanicsOnDecode(u8);

impl From<u8> for PanicsOnDecode {
    fn from(_: u8) -> PanicsOnDecode {
        panic!("a bug in `Deserialize`")
    }
}

#[test]
fn snapshot_is_discarded_unless_it_restores_the_same_bytes() {
    let outcomes = [
        snapshot_outcome(Internal::Struct { field: 1_u128 }),
        snapshot_outcome(Flattened { id: 1, rest: BTreeMap::from([((1, 2), 3)]) }),
        snapshot_outcome(WithoutDefault { values: Vec::new() }),
        snapshot_outcome(WriteOnly { value: 1 }),
        snapshot_outcome(PanicsOnDecode(1)),
        snapshot_outcome((0..100).collect::<HashSet<u8>>()),
    ];
    assert_eq!(outcomes, [Outcome::Discarded; 6]);
}

/// Distinguishes `Some(None)` from `None` by the field's presence.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Patch {
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    limit: Option<Option<u8>>,
}

fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<u8>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

#[test]
fn snapshot_is_discarded_only_if_a_value_changes() {
    assert_eq!(snapshot_outcome(Some(())), Outcome::Discarded);
    assert_eq!(snapshot_outcome(Untagged::Large(1)), Outcome::Discarded);
    assert_eq!(snapshot_outcome(Patch { limit: Some(None) }), Outcome::Restored);
}

#[test]
fn old_snapshot_of_hash_tables_is_restored() {
    let table: HashMap<u8, HashSet<u8>> = (0..50).map(|key| (key, (0..key).collect())).collect();
    let content = take_old_snapshot(&table);
    assert_eq!(load_snapshot::<HashMap<u8, HashSet<u8>>>(&content).unwrap(), table);
    let sorted: BTreeMap<u8, BTreeSet<u8>> = load_snapshot(&content).unwrap();
    assert_eq!(sorted, (0..50).map(|key| (key, (0..key).collect())).collect());
}

#[test]
fn program_that_reorders_fields_cannot_load_the_snapshot() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Before {
        first: u8,
        second: u8,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct After {
        second: u8,
        first: u8,
    }
    let content = take_old_snapshot(&Before { first: 1, second: 2 });
    let error = load_snapshot::<After>(&content).unwrap_err();
    assert!(error.to_string().contains("another order"), "{error}");
}

#[test]
fn malformed_or_endlessly_nested_bytes_are_rejected() {
    let context = Context::for_test(Index(1), LogTime(1));
    let bytes = to_cbor(&[Internal::Struct { field: IpAddr::from([192, 0, 2, 1]) }]).unwrap();
    let nested = [&bytes[..bytes.len() - 12], &[0x81; 100_000]].concat();
    let truncated = (0..bytes.len()).map(|len| bytes[..len].to_vec());
    for chunk in truncated.chain([[&bytes[..], &[0]].concat(), nested]) {
        assert!(Holder::<Internal<IpAddr>>::default().restore(&context, &chunk).is_err());
    }
}
