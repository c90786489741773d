//! The names of earlier versions.

// Variants can't be imported through a type alias, so enums are re-exported.
#[deprecated = "use `ChunkReply`"]
pub use super::ChunkReply as PieceReply;
#[deprecated = "use `MemberRole`"]
pub use super::MemberRole as Standing;
use super::*;

#[deprecated = "use `MemberInfo`"]
pub type Seat = MemberInfo;
#[deprecated = "use `Bootstrap`"]
pub type Founding = Bootstrap;
#[deprecated = "use `BootstrapEntry`"]
pub type FoundingEntry = BootstrapEntry;
#[deprecated = "use `PeerMatch`"]
pub type PeerLevel = PeerMatch;
#[deprecated = "use `Chunk`"]
pub type Piece = Chunk;
#[deprecated = "use `MAX_MEMBERS`"]
pub const MAX_SEATS: u32 = MAX_MEMBERS;
#[deprecated = "use `MAX_CHUNK_BYTES`"]
pub const MAX_PIECE_BYTES: usize = MAX_CHUNK_BYTES;

#[doc(hidden)]
impl EntryKind {
    #[deprecated = "use `BOOTSTRAP`"]
    pub const FOUNDING: EntryKind = EntryKind::BOOTSTRAP;
    #[deprecated = "use `CHECKPOINT`"]
    pub const POINT: EntryKind = EntryKind::CHECKPOINT;
}

#[doc(hidden)]
impl BootstrapEntry {
    #[deprecated = "use `bootstrap`"]
    pub fn founding(&self) -> &Bootstrap {
        self.bootstrap()
    }
}

#[doc(hidden)]
impl MemberInfo {
    #[deprecated = "use `identity`"]
    pub fn member(&self) -> Option<Member> {
        self.identity()
    }
}

#[doc(hidden)]
impl Configuration {
    #[deprecated = "use `members`"]
    pub fn seats(&self) -> &[MemberInfo] {
        self.members()
    }

    #[deprecated = "use `member`"]
    pub fn seat(&self, member: Member) -> Option<&MemberInfo> {
        self.member(member)
    }

    #[deprecated = "use `has_place_for`"]
    pub fn has_seat_for(&self, member: Member) -> bool {
        self.has_place_for(member)
    }
}
