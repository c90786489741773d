//! A state machine trait that uses serde for all encoding.

use std::iter;

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::custom::{from_cbor, to_cbor};
use super::{Context, Error, SnapshotChunks, StateMachine};

/// A [`StateMachine`] whose state, commands and queries implement serde's traits and are encoded as
/// CBOR. The node encodes the whole state for each [hash](StateMachine::hash), so this suits states
/// of up to a few megabytes. Use `BTreeMap` and `BTreeSet`: the iteration order of a `HashMap`
/// differs between nodes.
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
        from_cbor(command)
    }

    fn apply(&mut self, context: &Context<'_>, command: Self::Command<'_>, reply: &mut BytesMut) {
        let encoded = to_cbor(&SerdeMachine::apply(self, context, command));
        reply.extend_from_slice(&encoded.expect("a reply can be encoded"));
    }

    fn query(
        &self,
        context: &Context<'_>,
        query: &[u8],
        reply: &mut BytesMut,
    ) -> Result<(), Error> {
        let response = SerdeMachine::query(self, context, from_cbor(query)?);
        reply.extend_from_slice(&to_cbor(&response)?);
        Ok(())
    }

    fn snapshot(&self) -> SnapshotChunks {
        let state = self.clone();
        Box::new(iter::once_with(move || to_cbor(&state)))
    }

    fn restore(&mut self, _: &Context<'_>, chunk: &[u8]) -> Result<(), Error> {
        *self = from_cbor(chunk)?;
        Ok(())
    }
}
