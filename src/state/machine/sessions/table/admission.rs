//! Admits the commands of a session: detects retries, and caches responses for them.

use super::{
    Admission, CLOSED_SEQ, CachedResponse, EntryStamp, OpenMode, SessionLookup, SessionTable,
};
use crate::machine::command::SessionHeader;
use crate::machine::sessions::SESSION_WINDOW;
use crate::machine::sessions::rejection::CommandRejection;

impl SessionTable {
    /// Decides whether to execute the command with this header. A rejection changes nothing.
    pub(crate) fn admit(
        &mut self,
        header: &SessionHeader<'_>,
        owner: Option<&str>,
        now: EntryStamp,
    ) -> Result<Admission, CommandRejection> {
        // Sequence number 1 implicitly opens the session.
        let mode = if header.number == 1 { OpenMode::IfFree } else { OpenMode::Never };
        match self.look_up(header.id, mode, now)? {
            SessionLookup::New => {
                self.create(header.id, 1, None, None, owner, now);
                Ok(Admission::FirstAttempt)
            }
            SessionLookup::Existing => self.admit_existing(header, now),
        }
    }

    fn admit_existing(
        &mut self,
        header: &SessionHeader<'_>,
        now: EntryStamp,
    ) -> Result<Admission, CommandRejection> {
        let session = self.by_name.get(header.id.name).expect("the session was just looked up");
        if session.lowest_seq == CLOSED_SEQ {
            return Err(CommandRejection::SessionForgotten);
        }
        if header.number < session.lowest_seq {
            return Err(CommandRejection::NumberForgotten { lowest: session.lowest_seq });
        }
        let lowest_seq = session.lowest_seq.max(header.lowest);
        if header.number - lowest_seq >= SESSION_WINDOW {
            return Err(CommandRejection::AboveWindow { lowest: lowest_seq });
        }
        let cached = session.responses.get(&header.number).cloned();
        self.touch(header.id.name, lowest_seq, now);
        Ok(match cached {
            Some(CachedResponse { id, response }) => Admission::Retry { id, response },
            None => Admission::FirstAttempt,
        })
    }

    /// Caches the response to a command that was just executed. If the cache then exceeds
    /// `max_bytes`, this session evicts its older responses; other sessions are unaffected.
    pub(crate) fn cache_response(
        &mut self,
        header: &SessionHeader<'_>,
        now: EntryStamp,
        response: &[u8],
        max_bytes: u64,
    ) {
        let cached = CachedResponse { id: now.id, response: response.into() };
        self.insert_response(header.id.name, header.number, cached);
        if self.cached_response_bytes > max_bytes {
            self.evict_responses(header, self.cached_response_bytes - max_bytes, now);
        }
    }

    /// Evicts the session's responses below the sequence number of `header`, lowest first, until
    /// `excess_bytes` are freed or none remain.
    fn evict_responses(&mut self, header: &SessionHeader<'_>, excess_bytes: u64, now: EntryStamp) {
        let session = self.by_name.get(header.id.name).expect("the session just cached a response");
        let (mut lowest_seq, mut freed_bytes) = (session.lowest_seq, 0);
        for (&seq, cached) in session.responses.iter() {
            if seq >= header.number || freed_bytes >= excess_bytes {
                break;
            }
            freed_bytes += cached.charged_bytes();
            lowest_seq = seq + 1;
        }
        self.touch(header.id.name, lowest_seq, now);
    }
}
