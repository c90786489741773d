//! The events of the network, their parties, and their delays.

/// A party that has one end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum SocketOwner {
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
pub(crate) struct NetworkConditions {
    /// The shortest and the longest delay of a piece, in nanoseconds.
    pub(crate) delay_nanos: (u64, u64),
    /// How many of a thousand pieces take far longer.
    pub(crate) spike_permille: u64,
    /// The longest additional delay of these pieces.
    pub(crate) max_spike_nanos: u64,
    /// The time for each byte, in nanoseconds.
    pub(crate) nanos_per_byte: u64,
    /// How many bytes in one direction may be in flight or unread.
    pub(crate) window_bytes: usize,
    /// How many of a thousand writes are sent in two pieces.
    pub(crate) split_permille: u64,
}

impl NetworkConditions {
    /// A network without the fault `delays`.
    pub(crate) const BASELINE: NetworkConditions = NetworkConditions {
        delay_nanos: (50_000, 150_000),
        spike_permille: 0,
        max_spike_nanos: 1,
        nanos_per_byte: 1,
        window_bytes: 256 << 10,
        split_permille: 20,
    };
}

/// An event in the network.
#[derive(Debug)]
pub(crate) enum NetworkEvent {
    /// A request to open this connection arrives.
    Syn(usize),
    /// The answer to that request arrives.
    SynAck(usize),
    /// Bytes arrive at the other end.
    Data { connection_id: usize, direction: usize, bytes: Box<[u8]>, sent_at: u64 },
    /// The output in this direction ends.
    Fin { connection_id: usize, direction: usize, sent_at: u64 },
    /// This end learns that the other side has reset the connection.
    Reset { connection_id: usize, side: usize },
    /// Bytes that were held back are tried again.
    Retransmit { connection_id: usize, direction: usize, backoff: u64 },
}

/// Something that the owner of an end must be told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReadinessEvent {
    pub(crate) owner: SocketOwner,
    pub(crate) connection_id: usize,
    /// The owner's token for the connection, if it has one.
    pub(crate) token: Option<usize>,
    pub(crate) readable: bool,
    pub(crate) read_closed: bool,
    pub(crate) writable: bool,
}
