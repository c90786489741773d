//! The events of the network, their parties, and their delays.

/// A party that has one end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Party {
    /// The process on this machine, counted from 0.
    Host(usize),
    /// This client, counted from 0.
    Client(usize),
    /// This dispatcher, which several clients share.
    Dispatcher(usize),
    /// This gate for Redis clients.
    Gate(usize),
}

/// The present quality of the network.
#[derive(Clone, Debug)]
pub(crate) struct Weather {
    /// The shortest and the longest delay of a piece, in nanoseconds.
    pub(crate) delay: (u64, u64),
    /// How many of a thousand pieces take far longer.
    pub(crate) spikes: u64,
    /// The longest additional delay of these pieces.
    pub(crate) spike: u64,
    /// The time for each byte, in nanoseconds.
    pub(crate) byte_time: u64,
    /// How many bytes in one direction may be in flight or unread.
    pub(crate) window: usize,
    /// How many of a thousand writes are sent in two pieces.
    pub(crate) splits: u64,
}

impl Weather {
    /// A network without the fault `delays`.
    pub(crate) const CALM: Weather = Weather {
        delay: (50_000, 150_000),
        spikes: 0,
        spike: 1,
        byte_time: 1,
        window: 256 << 10,
        splits: 20,
    };
}

/// An event in the network.
#[derive(Debug)]
pub(crate) enum Transit {
    /// A request to open this connection arrives.
    Call(usize),
    /// The answer to that request arrives.
    Answer(usize),
    /// Bytes arrive at the other end.
    Piece { connection: usize, direction: usize, bytes: Box<[u8]>, sent_at: u64 },
    /// The output in this direction ends.
    End { connection: usize, direction: usize, sent_at: u64 },
    /// This end learns that the other side has reset the connection.
    Reset { connection: usize, end: usize },
    /// Bytes that were held back are tried again.
    Retry { connection: usize, direction: usize, pause: u64 },
}

/// Something that the owner of an end must be told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Wake {
    pub(crate) party: Party,
    pub(crate) connection: usize,
    /// The owner's token for the connection, if it has one.
    pub(crate) token: Option<usize>,
    pub(crate) readable: bool,
    pub(crate) ended: bool,
    pub(crate) writable: bool,
}
