//! The names that earlier releases used. They keep old programs compiling; new code must not use
//! them.

// Variants can't be imported through a type alias, so enums are re-exported.
pub use super::InstallSnapshotReply as PieceReply;
use super::*;
pub use super::{
    AppendEntries as Append, AppendEntriesReply as AppendReply, AuditActor as Actor,
    AuditKind as IncidentKind, AuditRecord as Incident, DecodeError as Malformed,
    EntryMeta as EntryMark, HistoryId as History, IndexRange as Span, InitialState as Restored,
    InstallSnapshot as Chunk, InstallSnapshotReply as ChunkReply, MemberRole as Standing,
    MessageBody as Body, ReadIndexId as ReadQuestion, SnapshotProgress as Receipt,
    decode_printable as printable,
};

pub type Seat = MemberInfo;
pub type Founding = Bootstrap;
pub type FoundingEntry = BootstrapEntry;
pub type PeerLevel = PeerMatch;
pub type Piece = InstallSnapshot;
pub const MAX_SEATS: u32 = MAX_MEMBERS;
pub const MAX_PIECE_BYTES: usize = MAX_CHUNK_BYTES;

#[doc(hidden)]
impl EntryKind {
    pub const FOUNDING: EntryKind = EntryKind::BOOTSTRAP;
    pub const POINT: EntryKind = EntryKind::CHECKPOINT;
}

#[doc(hidden)]
impl BootstrapEntry {
    pub fn founding(&self) -> &Bootstrap {
        self.bootstrap()
    }
}

#[doc(hidden)]
impl Batch {
    pub fn marks(&self) -> &[EntryMeta] {
        self.metadata()
    }
}

#[doc(hidden)]
impl BatchBuilder {
    pub fn has_room(&self, payload: &[u8]) -> bool {
        self.has_capacity_for(payload)
    }
}

#[doc(hidden)]
impl Configuration {
    pub fn seats(&self) -> &[MemberInfo] {
        self.members()
    }

    pub fn seat(&self, member: Member) -> Option<&MemberInfo> {
        self.member(member)
    }

    pub fn has_seat_for(&self, member: Member) -> bool {
        self.has_slot_for(member)
    }

    pub fn followed_by(&self, new_members: Vec<MemberInfo>) -> Configuration {
        self.transition_to(new_members)
    }

    pub fn has_place_for(&self, member: Member) -> bool {
        self.has_slot_for(member)
    }

    pub fn goal(&self) -> Vec<MemberInfo> {
        self.target_members()
    }
}

#[doc(hidden)]
impl MemberInfo {
    pub fn member(&self) -> Option<Member> {
        self.identity()
    }

    pub fn at_its_goal(&self) -> Option<MemberInfo> {
        self.after_change()
    }
}

#[doc(hidden)]
impl MemberRole {
    pub const fn goal(self) -> Option<MemberRole> {
        self.target_role()
    }
}

#[doc(hidden)]
impl PermissionEntries {
    pub fn cut(&mut self, last_kept: Index) {
        self.truncate(last_kept)
    }

    pub const ENABLING: [u8; 2] = Self::ENABLE_PREFIX;
}

#[doc(hidden)]
impl<'a> ByteReader<'a> {
    pub const fn left(&self) -> usize {
        self.remaining()
    }
}
