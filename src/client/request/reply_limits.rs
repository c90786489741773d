//! What the caller of a request demands of its reply.

use raft_model::Index;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyLimits {
    /// The buffering limit for a multi-part response. Beyond it, the request completes and takes
    /// over the connection to read the rest.
    pub(crate) max_buffered_bytes: usize,
    /// An answer from an older state counts as a rejection. The node isn't told this index.
    pub(crate) min_read_index: Index,
}

impl ReplyLimits {
    pub(crate) const NONE: ReplyLimits =
        ReplyLimits { max_buffered_bytes: usize::MAX, min_read_index: Index::ZERO };
}
