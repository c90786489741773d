//! Newtypes for the protocol's identifiers and counters.

use std::fmt;
use std::num::NonZeroU16;
use std::ops::Add;

/// The id of a node, starting at 1: the `N` of its `NodeN` line in raft.ini.
///
/// An id names a slot in the cluster. Votes and quorums count a [`Member`]: the id together with
/// its [`Incarnation`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(NonZeroU16);

impl NodeId {
    /// Creates a node id. Returns `None` for 0, which is not a valid id.
    ///
    /// ```
    /// # mod raft_node { pub use raft_model as model; }
    /// use raft_node::model::NodeId;
    /// assert_eq!(NodeId::new(3).unwrap().number(), 3);
    /// assert!(NodeId::new(0).is_none());
    /// ```
    #[must_use]
    pub const fn new(number: u16) -> Option<NodeId> {
        match NonZeroU16::new(number) {
            Some(number) => Some(NodeId(number)),
            None => None,
        }
    }

    /// The id as an integer, at least 1.
    #[must_use]
    pub const fn number(self) -> u16 {
        self.0.get()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// Declares a newtype over 128 random bits, formatted as 32 hexadecimal digits.
macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }
    };
}

random_id! {
    /// Identifies a cluster: 128 random bits, chosen once at bootstrap.
    ClusterId
}

random_id! {
    /// Identifies a data directory: 128 random bits, chosen when the directory is formatted.
    ///
    /// A node whose disk is wiped or replaced gets a new incarnation. Promises made from the old
    /// directory, such as votes and acknowledgements, are thus never attributed to the new one.
    Incarnation
}

/// Declares a newtype over `u64` that counts upward from 0.
macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub u64);

        impl $name {
            /// The initial value.
            pub const ZERO: $name = $name(0);

            /// Returns the value plus one.
            ///
            /// # Panics
            ///
            /// At `u64::MAX`. No counter of a running cluster gets that far, and external input is
            /// checked against a smaller limit when it is decoded.
            #[inline]
            #[must_use]
            pub const fn next(self) -> $name {
                match self.0.checked_add(1) {
                    Some(next) => $name(next),
                    None => panic!("counter exhausted"),
                }
            }

            /// Returns the value minus one, saturating at 0.
            #[must_use]
            pub const fn previous(self) -> $name {
                $name(self.0.saturating_sub(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter! {
    /// A term of leadership (paper, section 5.1). 0 is before the first election.
    Term
}

counter! {
    /// The position of an entry in the log. The first entry has index 1; 0 is before it.
    Index
}

counter! {
    /// The sequence number of a write submitted to the log thread. Completion is cumulative: once a
    /// write is durable, so are all earlier ones.
    WriteSeq
}

counter! {
    /// The sequence number of a heartbeat round, with which a leader confirms its leadership.
    Round
}

counter! {
    /// The boot count: how many times a node has started on its data directory. It is durably
    /// incremented before the node sends its first message.
    Boot
}

counter! {
    /// The cluster's generation. It is incremented only when an operator abandons a lost quorum.
    Epoch
}

counter! {
    /// A random nonce chosen at each process start. Two different nonces with the same [`Boot`]
    /// show that a data directory was copied and both copies are running.
    StartNumber
}

impl Add<u64> for Index {
    type Output = Index;

    fn add(self, entry_count: u64) -> Index {
        Index(self.0 + entry_count)
    }
}

/// The id of an entry: its term and its index.
///
/// Ids compare by term first, then by index, which is the order of the fields. That is the rule by
/// which a voter decides whose log is more up-to-date (paper, section 5.4.1).
///
/// ```
/// # mod raft_node { pub use raft_model as model; }
/// use raft_node::model::{Index, LogId, Term};
/// let long = LogId::new(Term(2), Index(90));
/// let new = LogId::new(Term(3), Index(7));
/// assert!(new > long);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogId {
    /// The term in which a leader created the entry.
    pub term: Term,
    /// The entry's position.
    pub index: Index,
}

impl LogId {
    /// The position before the first entry of any log.
    pub const ORIGIN: LogId = LogId { term: Term::ZERO, index: Index::ZERO };

    /// The id of the entry of `term` at `index`.
    #[must_use]
    pub const fn new(term: Term, index: Index) -> LogId {
        LogId { term, index }
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

impl fmt::Debug for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// A member of the cluster: a node id with one of its incarnations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// The node id.
    pub id: NodeId,
    /// Identifies the node's data directory.
    pub incarnation: Incarnation,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.id)
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.id)
    }
}
