//! The basic types of the simulated network: socket owners, network conditions and events.

/// The owner of one side of a connection. Each variant holds a zero-based index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum SocketOwner {
    /// The node process on a host.
    Host(usize),
    /// A client with a connection of its own.
    Client(usize),
    /// A dispatcher, which several clients share.
    Dispatcher(usize),
    /// A gate.
    Gate(usize),
    /// A client or gate that takes part in an overload.
    Load(usize),
    /// A program that holds locks and ephemeral keys.
    Program(usize),
}

/// The latency, bandwidth and fragmentation of the network.
#[derive(Clone, Debug)]
pub(crate) struct NetworkConditions {
    /// The minimum and maximum latency of a segment.
    pub(crate) delay_nanos: (u64, u64),
    /// The share of segments that hit a latency spike.
    pub(crate) spike_permille: u64,
    /// The maximum additional latency during a spike.
    pub(crate) max_spike_nanos: u64,
    /// The transmission time per byte.
    pub(crate) nanos_per_byte: u64,
    /// How many bytes in one direction may be in flight or unread.
    pub(crate) window_bytes: usize,
    /// The share of writes that are split into two segments.
    pub(crate) split_permille: u64,
}

impl NetworkConditions {
    /// The conditions without the `delays` fault.
    pub(crate) const BASELINE: NetworkConditions = NetworkConditions {
        delay_nanos: (50_000, 150_000),
        spike_permille: 0,
        max_spike_nanos: 1,
        nanos_per_byte: 1,
        window_bytes: 256 << 10,
        split_permille: 20,
    };
}

/// A scheduled network event, named after its TCP equivalent. `side` is 0 for the dialer and 1 for
/// the acceptor, and `direction` is the side that sends.
#[derive(Debug)]
pub(crate) enum NetworkEvent {
    /// The request to open the connection with this id reaches the target.
    Syn(usize),
    /// The acceptance of the connection with this id reaches the dialer.
    SynAck(usize),
    /// A data segment reaches the receiver.
    Data { connection_id: usize, direction: usize, bytes: Box<[u8]>, sent_at: u64 },
    /// The end of the stream reaches the receiver.
    Fin { connection_id: usize, direction: usize, sent_at: u64 },
    /// A host's link has carried a packet of this length.
    Packet { host_id: usize, len: usize },
    /// A connection reset reaches `side`.
    Reset { connection_id: usize, side: usize },
    /// The retransmission timer fires.
    Retransmit { connection_id: usize, direction: usize, backoff: u64 },
}

/// A readiness notification for the owner of a socket.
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
