//! A shortcut for the most frequent command: a put without a TTL.
//!
//! Decoding and dispatching a general [`Command`] costs more than overwriting a short value. A
//! plain put goes through the same [stages](crate::machine::apply), specialized for it.

use bytes::BytesMut;
use raft_model::{ByteReader, EntryKind, EntryRef, LogId, LogTime};

use super::command::Command;
use super::expiry::Expiry;
use super::item::CREATE_INDEX_FEATURE_LEVEL;
use super::machine::StoreCommand;
use super::operation::{Operation, PUT_TAG};
use super::requirements::CommandRequirements;
use super::response::encode_put_response;
use super::store::Store;
use crate::machine::command::{Envelope, SessionHeader};
use crate::machine::state::ReplicatedState;
use crate::machine::users::{UserCommand, extract_command};
use crate::machine::{Context, RawMachine};

#[derive(Clone, Copy)]
pub(super) struct PlainPut<'a> {
    pub(super) session: Option<SessionHeader<'a>>,
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
}

impl<'a> PlainPut<'a> {
    /// Returns `None` for any other command, and for a malformed one.
    #[inline(always)]
    pub(super) fn decode(command: &'a [u8]) -> Option<PlainPut<'a>> {
        let mut reader = ByteReader::new(command.strip_prefix(&[PUT_TAG])?);
        let session = SessionHeader::decode(&mut reader).ok()?;
        match Operation::decode(PUT_TAG, &mut reader) {
            Ok(Operation::Put { key, value }) if reader.remaining() == 0 => {
                Some(PlainPut { session, key, value })
            }
            _ => None,
        }
    }

    /// The put in an entry, and the user who sent it.
    #[inline(always)]
    pub(super) fn from_entry(
        entry: EntryRef<'a>,
    ) -> Option<(PlainPut<'a>, Option<UserCommand<'a>>)> {
        let put = PlainPut::decode(extract_command(entry)?)?;
        let has_sender = entry.kind() == EntryKind::USER_COMMAND;
        Some((
            put,
            if has_sender { Some(UserCommand::decode(entry.payload()).ok()?) } else { None },
        ))
    }

    /// Equivalent to [`ReplicatedState::apply`] for the entry that holds this put. Returns the entry
    /// that executed it.
    #[inline(always)]
    pub(super) fn apply(
        self,
        state: &mut ReplicatedState<Store>,
        sender: Option<UserCommand<'_>>,
        id: LogId,
        time: LogTime,
        out: &mut BytesMut,
    ) -> LogId {
        let PlainPut { session, key, value } = self;
        state.assert_is_next(id);
        state.start_entry(id, time);
        state.process_command(
            Envelope::Command(session),
            sender,
            false,
            out,
            #[inline(always)]
            |store, context, out| {
                if store.live_view(context.common).has_hidden_keys() {
                    return self.apply_with_backlog(store, context, out);
                }
                store.keeps_create_index =
                    context.common.feature_level >= CREATE_INDEX_FEATURE_LEVEL;
                store.cover_etcd_put(key, context);
                let version = store.put(key, value, Some(Expiry::Never), context.index());
                encode_put_response(version, out);
            },
        )
    }

    /// Takes the general path, which also deletes keys from the [backlog](super::expiry_backlog).
    #[cold]
    fn apply_with_backlog(self, store: &mut Store, context: &Context<'_>, out: &mut BytesMut) {
        let operation = Operation::Put { key: self.key, value: self.value };
        let command = Command::Change { session: self.session, operation };
        store.apply(context, StoreCommand::Plain(command, CommandRequirements::default()), out);
    }
}
