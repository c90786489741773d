//! The simulated I/O of a node: network, clock, randomness, and the work for its background
//! threads. No threads run: submitted work waits in `SimIo` until the simulation executes it.
//!
//! Hosts, nodes and addresses have separate indexes, because a node can be cloned to another host
//! or move to another address.

use std::cell::{Cell, RefCell};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use raft_model::{LogTime, Time};
use raft_ops::config::Address;
use raft_server::{ConnectionId, DialTarget, DiskWorkers, Io, Job};
use raft_storage::{FileWork, LineageWork, LogWork};
use raft_wire::VersionRange;

use super::clock::SimClock;
use crate::simulation::invariants::tap::{ObservedEvent, TapDirection, WireTap};
use crate::simulation::network::{Network, SocketOwner, socket_addr, to_address_index};
use crate::simulation::random::Random;
use crate::simulation::report::recorder;

/// The network, shared by all owners of a connection.
pub(crate) type SharedNetwork = Rc<RefCell<Network>>;

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct SimStream {
    network: SharedNetwork,
    pub(crate) connection_id: usize,
    /// 0 for the end that dialed, and 1 for the end that accepted.
    side: usize,
    /// Observes the bytes that a node sends from this end.
    outbound_tap: Option<WireTap>,
    /// Observes the bytes that a node receives from another node.
    inbound_tap: Option<WireTap>,
}

impl SimStream {
    /// Dials the host at this address. Returns `None` if there is none. `ack_timeout` is in
    /// nanoseconds.
    pub(crate) fn dial(
        network: &SharedNetwork,
        owner: SocketOwner,
        address_index: usize,
        ack_timeout: u64,
    ) -> Option<SimStream> {
        let connection_id = network.borrow_mut().dial(owner, address_index, ack_timeout)?;
        let (outbound_tap, inbound_tap) = match owner {
            SocketOwner::Host(_) => {
                // The actual peer is known only once the connection attempt has arrived.
                (
                    Some(WireTap::new(TapDirection::ToNode(address_index))),
                    Some(WireTap::new(TapDirection::FromHost(address_index))),
                )
            }
            _ => (None, None),
        };
        Some(SimStream {
            network: Rc::clone(network),
            connection_id,
            side: 0,
            outbound_tap,
            inbound_tap,
        })
    }

    pub(crate) fn has_connected(&self) -> io::Result<bool> {
        self.network.borrow().is_connected(self.connection_id)
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        // The network may still be borrowed during a panic.
        if let Ok(mut network) = self.network.try_borrow_mut() {
            network.close(self.connection_id, self.side);
        }
    }
}

impl Read for SimStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.network.borrow_mut().read(self.connection_id, self.side, buffer);
        let has_failed =
            result.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock);
        if has_failed && self.inbound_tap.is_some() {
            recorder::record_event(ObservedEvent::ReadFailed);
        }
        let read_len = result?;
        if let Some(tap) = &mut self.inbound_tap {
            if let Some(host_id) = self.network.borrow().peer_host(self.connection_id, self.side) {
                tap.update_peer(TapDirection::FromHost(host_id));
            }
            tap.observe(&buffer[..read_len]);
        }
        Ok(read_len)
    }
}

impl Write for SimStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, buffers: &[IoSlice<'_>]) -> io::Result<usize> {
        let written_len =
            self.network.borrow_mut().write(self.connection_id, self.side, buffers)?;
        if let Some(tap) = &mut self.outbound_tap {
            let network = self.network.borrow();
            if let Some(host_id) = network.peer_host(self.connection_id, self.side) {
                tap.update_peer(TapDirection::ToNode(network.hosts[host_id].node_index));
            }
            let mut remaining = written_len;
            for slice in buffers {
                let len = slice.len().min(remaining);
                tap.observe(&slice[..len]);
                remaining -= len;
            }
        }
        Ok(written_len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The I/O environment of one process.
pub(crate) struct SimIo {
    pub(crate) network: SharedNetwork,
    pub(crate) host_id: usize,
    pub(crate) clock: Rc<Cell<SimClock>>,
    pub(crate) rng: Random,
    /// The highest feature level that the process supports.
    pub(crate) feature_levels: VersionRange,
    /// Whether the node uses the code paths for large snapshots and entries even for small ones.
    pub(crate) treats_data_as_large: bool,
    pub(crate) fixed_write_window: Option<(u64, u64)>,
    pub(crate) gathers_writes: bool,
    pub(crate) workers: Option<DiskWorkers>,
    /// The next work for the log thread.
    pub(crate) log_work: Option<LogWork>,
    /// The next work for the file thread.
    pub(crate) file_work: Option<FileWork>,
    /// The next work for the lineage thread.
    pub(crate) lineage_work: Option<LineageWork>,
    /// The next job for the executor thread.
    pub(crate) executor_job: Option<Job>,
    /// The next job for the snapshot thread.
    pub(crate) snapshot_job: Option<Job>,
}

impl Io for SimIo {
    type Stream = SimStream;

    fn now(&self) -> Time {
        self.clock.get().monotonic_time(self.network.borrow().now)
    }

    fn wall_time(&self) -> LogTime {
        self.clock.get().wall_time(self.network.borrow().now)
    }

    fn random(&mut self) -> u128 {
        u128::from(self.rng.next_u64()) << 64 | u128::from(self.rng.next_u64())
    }

    fn feature_levels(&self) -> VersionRange {
        self.feature_levels
    }

    fn fixed_write_window(&self) -> Option<(u64, u64)> {
        self.fixed_write_window
    }

    fn gathers_writes(&self) -> bool {
        self.gathers_writes
    }

    fn treats_data_as_large(&self) -> bool {
        self.treats_data_as_large
    }

    fn resolve(&mut self, _: DialTarget, address: &Address) -> Option<SocketAddr> {
        let host = address.host.parse().ok()?;
        Some(SocketAddr::new(host, address.port))
    }

    /// The simulator has no TLS, so all its clients count as local.
    fn is_this_host(&self, _: IpAddr) -> bool {
        true
    }

    fn connect(
        &mut self,
        address: SocketAddr,
        _: Option<IpAddr>,
        ack_timeout: Duration,
    ) -> io::Result<SimStream> {
        let owner = SocketOwner::Host(self.host_id);
        let ack_timeout = ack_timeout.as_nanos() as u64;
        let stream = SimStream::dial(&self.network, owner, to_address_index(address), ack_timeout);
        stream.ok_or_else(|| ErrorKind::HostUnreachable.into())
    }

    fn is_connected(&mut self, stream: &SimStream) -> io::Result<bool> {
        stream.has_connected()
    }

    fn accept(&mut self) -> io::Result<(SimStream, SocketAddr)> {
        let accepted = self.network.borrow_mut().accept(self.host_id);
        let (connection_id, dialer) = accepted.ok_or(ErrorKind::WouldBlock)?;
        // Each kind of client gets a made-up subnet, and an arbitrary source port.
        let remote_addr = match dialer {
            SocketOwner::Host(host_id) => socket_addr(host_id),
            SocketOwner::Client(client) => SocketAddr::from(([10, 0, 1, client as u8 + 1], 40_000)),
            SocketOwner::Dispatcher(index) => {
                SocketAddr::from(([10, 0, 2, index as u8 + 1], 40_000))
            }
            SocketOwner::Gate(index) => SocketAddr::from(([10, 0, 3, index as u8 + 1], 40_000)),
            SocketOwner::Load(index) => SocketAddr::from(([10, 0, 4, index as u8 + 1], 40_000)),
            SocketOwner::Program(index) => SocketAddr::from(([10, 0, 5, index as u8 + 1], 40_000)),
        };
        let (direction, inbound_tap) = match dialer {
            SocketOwner::Host(host_id) => {
                let node_index = self.network.borrow().hosts[host_id].node_index;
                (
                    TapDirection::ToNode(node_index),
                    Some(WireTap::new(TapDirection::FromHost(host_id))),
                )
            }
            _ => (TapDirection::ToClient, None),
        };
        let outbound_tap = Some(WireTap::new(direction));
        let network = Rc::clone(&self.network);
        Ok((SimStream { network, connection_id, side: 1, outbound_tap, inbound_tap }, remote_addr))
    }

    fn set_ack_timeout(&mut self, stream: &SimStream, ack_timeout: Duration) -> io::Result<()> {
        let ack_timeout = ack_timeout.as_nanos() as u64;
        self.network.borrow_mut().set_ack_timeout(stream.connection_id, stream.side, ack_timeout);
        Ok(())
    }

    fn register(&mut self, stream: &mut SimStream, id: ConnectionId) -> io::Result<()> {
        self.network.borrow_mut().register(stream.connection_id, stream.side, id.0);
        Ok(())
    }

    fn shutdown_write(&mut self, stream: &mut SimStream) -> io::Result<()> {
        self.network.borrow_mut().shutdown_write(stream.connection_id, stream.side);
        Ok(())
    }

    fn deregister(&mut self, _: &mut SimStream) {}

    fn start_disk_threads(&mut self, workers: DiskWorkers) -> io::Result<()> {
        self.workers = Some(workers);
        Ok(())
    }

    fn submit_log_work(&mut self, work: LogWork) {
        assert!(
            self.log_work.replace(work).is_none(),
            "the log thread has one work item at a time"
        );
    }

    fn submit_file_work(&mut self, work: FileWork) {
        assert!(
            self.file_work.replace(work).is_none(),
            "the file thread has one work item at a time"
        );
    }

    fn submit_lineage_work(&mut self, work: LineageWork) {
        assert!(
            self.lineage_work.replace(work).is_none(),
            "the lineage thread has one work item at a time"
        );
    }

    fn submit_executor_job(&mut self, job: Job) {
        assert!(
            self.executor_job.replace(job).is_none(),
            "the executor thread has one job at a time"
        );
    }

    fn submit_snapshot_job(&mut self, job: Job) {
        assert!(
            self.snapshot_job.replace(job).is_none(),
            "the snapshot thread has one job at a time"
        );
    }
}
