//! A state machine trait that uses serde for all encoding.

use std::iter;

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::custom::cbor::lossy::{Fingerprint, ValueKind, decode_request};
use super::custom::cbor::{ElementOrder, decode_response, decode_state};
use super::custom::{UnrestorableError, VerifiedSnapshots, catch_panic, from_cbor, to_cbor};
use super::{Context, Error, SnapshotChunks, StateMachine, default_hash};

/// A [`StateMachine`] whose state, commands and queries implement serde's traits and are encoded as
/// CBOR. The node encodes the whole state for each [hash](StateMachine::hash), so this suits states
/// of up to a few megabytes. Use `BTreeMap` and `BTreeSet`: the iteration order of a `HashMap`
/// differs between nodes.
///
/// The encoding turns `Some(None)` and `Some(())` into `None`, so use an enum for such values. A
/// command, query or answer with one is rejected, and a reply causes a warning. The node keeps its
/// log instead of a snapshot that wouldn't restore the same state.
///
/// ```
/// # mod raft_node { pub use raft_state::machine; }
/// use raft_node::machine::{Context, SerdeMachine};
///
/// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// struct Names(Vec<String>);
///
/// impl SerdeMachine for Names {
///     const NAME: &'static str = "names";
///     type Command = String;
///     type Reply = usize;
///     type Query = usize;
///     type Answer = Option<String>;
///
///     fn apply(&mut self, _: &Context<'_>, name: String) -> usize {
///         self.0.push(name);
///         self.0.len() - 1
///     }
///     fn query(&self, _: &Context<'_>, number: usize) -> Option<String> {
///         self.0.get(number).cloned()
///     }
/// }
/// ```
pub trait SerdeMachine: Clone + Default + Serialize + DeserializeOwned + Send + 'static {
    /// See [`StateMachine::NAME`].
    const NAME: &'static str;

    /// A request that modifies the state.
    type Command: Serialize + DeserializeOwned;
    /// The reply to a command.
    type Reply: Serialize + DeserializeOwned;
    /// A read-only request.
    type Query: Serialize + DeserializeOwned;
    /// The response to a query.
    type Answer: Serialize + DeserializeOwned;

    /// Applies a committed command. It must be deterministic, see [`StateMachine`].
    fn apply(&mut self, context: &Context<'_>, command: Self::Command) -> Self::Reply;

    /// Executes a query.
    fn query(&self, context: &Context<'_>, query: Self::Query) -> Self::Answer;
}

impl<M: SerdeMachine> StateMachine for M {
    const NAME: &'static str = <M as SerdeMachine>::NAME;
    type Command<'a> = <M as SerdeMachine>::Command;

    fn decode(command: &[u8]) -> Result<Self::Command<'_>, Error> {
        decode_request(command)
    }

    fn apply(&mut self, context: &Context<'_>, command: Self::Command<'_>, reply: &mut BytesMut) {
        let encoded =
            ValueKind::Reply.encode(&SerdeMachine::apply(self, context, command), decode_response);
        reply.extend_from_slice(&encoded.expect("a reply can be encoded"));
    }

    fn query(
        &self,
        context: &Context<'_>,
        query: &[u8],
        reply: &mut BytesMut,
    ) -> Result<(), Error> {
        let response = SerdeMachine::query(self, context, decode_request(query)?);
        reply.extend_from_slice(&ValueKind::Answer.encode(&response, decode_response)?);
        Ok(())
    }

    fn snapshot(&self) -> SnapshotChunks {
        let state = self.clone();
        Box::new(iter::once_with(move || to_cbor(&state)))
    }

    fn restore(&mut self, _: &Context<'_>, chunk: &[u8]) -> Result<(), Error> {
        // An application that calls this itself may be converting the state of another version.
        if self.verified_restore(chunk).is_err() {
            *self = from_cbor(chunk)?;
        }
        Ok(())
    }

    /// Equals the default hash, but also checks the state, long before its first snapshot.
    fn hash(&self) -> u128 {
        let chunk = ValueKind::State.encode(self, decode_own_snapshot);
        default_hash::hash_or_store_error(Box::new(iter::once(chunk)))
    }

    const AS_VERIFIED: Option<fn(&mut M) -> &mut dyn VerifiedSnapshots> = Some(|machine| machine);
}

impl<M: SerdeMachine> VerifiedSnapshots for M {
    fn verified_snapshot(&self) -> SnapshotChunks {
        let state = self.clone();
        Box::new(iter::once_with(move || {
            let chunk = to_cbor(&state)?;
            let fingerprint = Fingerprint::of(&state);
            // The decoded copy takes the place of the clone, so verifying needs no third state.
            drop(state);
            let decoded: M = catch_panic("decode its state", || Ok(decode_own_snapshot(&chunk)))
                .unwrap_or_else(|_| Err("`Deserialize` panics".into()))
                .map_err(|error| UnrestorableError(error.to_string()))?;
            fingerprint.compare(ValueKind::State, &decoded).map_err(UnrestorableError)?;
            Ok(chunk)
        }))
    }

    fn verified_restore(&mut self, chunk: &[u8]) -> Result<(), Error> {
        (*self, _) = decode_state(chunk)?;
        Ok(())
    }
}

/// Stricter than a restore, which must make the best of a snapshot whose log is gone.
fn decode_own_snapshot<M: SerdeMachine>(chunk: &[u8]) -> Result<M, Error> {
    match decode_state(chunk)? {
        (state, ElementOrder::Kept) => Ok(state),
        (_, ElementOrder::Changed) => Err("decoding changes the order of a collection; use \
                                           `BTreeMap` and `BTreeSet`, not `HashMap` and `HashSet`"
            .into()),
    }
}
