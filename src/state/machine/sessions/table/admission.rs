//! Admits the commands of a session: detects retries, and caches responses for them.

use super::{Admission, CLOSED_SEQ, EntryStamp, OpenMode, SessionTable};
use crate::machine::command::SessionHeader;
use crate::machine::sessions::SESSION_WINDOW;
use crate::machine::sessions::rejection::CommandRejection;
use crate::machine::snapshot::ResponseRecord;

impl SessionTable {
    /// Decides whether to execute the command with this header. A rejection changes nothing.
    pub(crate) fn admit(
        &mut self,
        header: &SessionHeader<'_>,
        owner: Option<&str>,
        now: EntryStamp,
    ) -> Result<Admission<'_>, CommandRejection> {
        let name = header.id.name;
        let existing = self.by_name.get_mut(name);
        let Some(session) = existing.filter(|session| session.opened_at == header.id.opened_at)
        else {
            // Sequence number 1 implicitly opens the session.
            let mode = if header.number == 1 { OpenMode::IfFree } else { OpenMode::Never };
            self.look_up(header.id, mode, now)?;
            self.create(header.id, 1, None, None, owner, now);
            return Ok(Admission::FirstAttempt);
        };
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
        let is_retry = session.responses.get(header.number).is_some();
        let has_window_moved = lowest_seq > session.lowest_seq;
        if session.active_index.next() == now.id.index && session.active_at == now.time {
            session.mark_active(now);
        } else {
            self.reindex(name, |session| session.mark_active(now));
        }
        if has_window_moved {
            self.advance_window(name, lowest_seq);
        }
        if !is_retry {
            return Ok(Admission::FirstAttempt);
        }
        let cached = self.cached_response(header).expect("the number is within the window");
        Ok(Admission::Retry(cached))
    }

    /// The response to an earlier attempt of the command with this header.
    pub(crate) fn cached_response(&self, header: &SessionHeader<'_>) -> Option<ResponseRecord<'_>> {
        let session = self.by_name.get(header.id.name)?;
        session.responses.get(header.number).filter(|_| session.opened_at == header.id.opened_at)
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
        let record = ResponseRecord { seq: header.number, id: now.id, response };
        self.insert_response(header.id.name, &record);
        if self.cached_response_bytes() > max_bytes {
            self.evict_responses(header, self.cached_response_bytes() - max_bytes);
        }
    }

    /// Evicts the session's responses below the sequence number of `header`, lowest first, until
    /// `excess_bytes` are freed or none remain.
    fn evict_responses(&mut self, header: &SessionHeader<'_>, excess_bytes: u64) {
        let session = self.by_name.get(header.id.name).expect("the session just cached a response");
        let (mut lowest_seq, mut freed_bytes) = (session.lowest_seq, 0);
        for cached in session.responses.iter() {
            if cached.seq >= header.number || freed_bytes >= excess_bytes {
                break;
            }
            freed_bytes += cached.charged_bytes();
            lowest_seq = cached.seq + 1;
        }
        self.advance_window(header.id.name, lowest_seq);
    }
}
