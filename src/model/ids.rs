//! Identifiers and numbers of the protocol, each with its own type.

use std::fmt;
use std::num::NonZeroU16;
use std::ops::Add;

/// The number of a node, from 1: its position `N` in the `NodeN` lines of raft.ini.
///
/// An id names a place in the cluster. Votes and quorums count a [`Member`]: the id together with
/// its [`Incarnation`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(NonZeroU16);

impl NodeId {
    /// The id `number`, or `None` for 0, which names no node.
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

    /// The number, at least 1.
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

/// Declares a newtype over 128 random bits, shown as 32 hexadecimal digits.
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
    /// Identifies a cluster: 128 random bits, chosen once by the founder.
    ClusterId
}

random_id! {
    /// Identifies a data directory: 128 random bits, chosen when the directory is formatted.
    ///
    /// After its disk was wiped or replaced, a node has another incarnation. So the promises of the
    /// old directory, such as votes and acknowledgements, are never taken for promises of the new
    /// one.
    Incarnation
}

/// Declares a newtype over `u64` that counts upward from 0.
macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub u64);

        impl $name {
            /// The number before the first one.
            pub const ZERO: $name = $name(0);

            /// The number after this one.
            ///
            /// # Panics
            ///
            /// At `u64::MAX`. No counter of a running cluster gets there, and numbers from outside
            /// have a lower limit, which is checked when they are read.
            #[must_use]
            pub const fn next(self) -> $name {
                match self.0.checked_add(1) {
                    Some(next) => $name(next),
                    None => panic!("counter exhausted"),
                }
            }

            /// The number before this one; 0 stays 0.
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
    /// The number of a write given to the log thread. Completion is cumulative: when a write is
    /// durable, so are all before it.
    WriteSeq
}

counter! {
    /// The number of a heartbeat round. By a round a leader confirms that it still leads.
    Round
}

counter! {
    /// How many times a data directory was started. The number is raised, durably, before a node
    /// sends its first message.
    Boot
}

counter! {
    /// The cluster's generation. It is raised only when an operator gives up a lost quorum.
    Epoch
}

counter! {
    /// A random number chosen at each start. Two of them with the same [`Boot`] show that a data
    /// directory was copied and runs twice.
    StartNumber
}

impl Add<u64> for Index {
    type Output = Index;

    fn add(self, entries: u64) -> Index {
        Index(self.0 + entries)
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
    /// The term in which a leader made the entry.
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
    /// The node's number.
    pub id: NodeId,
    /// Tells its data directories apart.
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
