//! The surroundings of a simulated node: network, clock, randomness, and the work for its disk.

use std::cell::{Cell, RefCell};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use raft_model::{LogTime, Time};
use raft_ops::config::Address;
use raft_server::{Callee, ConnectionId, Job, Outside, Workers};
use raft_storage::{FileWork, LogWork};

use super::clock::Clock;
use super::journal;
use super::network::{Network, Party, address, place_of};
use super::random::Random;
use super::tap::{Heard, Other, Tap};

/// The network, shared by all that have a connection.
pub(crate) type SharedNetwork = Rc<RefCell<Network>>;

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct Stream {
    network: SharedNetwork,
    pub(crate) connection: usize,
    end: usize,
    /// Listens to what a node sends at this end.
    outbound_tap: Option<Tap>,
    /// Listens to what a node receives from another.
    inbound_tap: Option<Tap>,
}

impl Stream {
    /// Calls the machine with the address `place`, if there is one.
    pub(crate) fn call(
        network: &SharedNetwork,
        party: Party,
        place: usize,
        ack_timeout: u64,
    ) -> Option<Stream> {
        let connection = network.borrow_mut().call(party, place, ack_timeout)?;
        let (outbound_tap, inbound_tap) = match party {
            Party::Host(_) => {
                // It is known who answers when the call has arrived.
                (Some(Tap::new(Other::Node(place))), Some(Tap::new(Other::Machine(place))))
            }
            Party::Client(_) | Party::Dispatcher(_) | Party::Gate(_) => (None, None),
        };
        Some(Stream { network: Rc::clone(network), connection, end: 0, outbound_tap, inbound_tap })
    }

    pub(crate) fn has_connected(&self) -> io::Result<bool> {
        self.network.borrow().has_connected(self.connection)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // During a panic the network may be in use.
        if let Ok(mut network) = self.network.try_borrow_mut() {
            network.close(self.connection, self.end);
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.network.borrow_mut().read(self.connection, self.end, buffer);
        let has_failed =
            read.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock);
        if has_failed && self.inbound_tap.is_some() {
            journal::heard(Heard::ReadFailed);
        }
        let count = read?;
        if let Some(tap) = &mut self.inbound_tap {
            if let Some(machine) =
                self.network.borrow().machine_at_other_end(self.connection, self.end)
            {
                tap.correct(Other::Machine(machine));
            }
            tap.hear(&buffer[..count]);
        }
        Ok(count)
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let count = self.network.borrow_mut().write(self.connection, self.end, pieces)?;
        if let Some(tap) = &mut self.outbound_tap {
            let network = self.network.borrow();
            if let Some(machine) = network.machine_at_other_end(self.connection, self.end) {
                tap.correct(Other::Node(network.machines[machine].node));
            }
            let mut rest = count;
            for piece in pieces {
                let taken = piece.len().min(rest);
                tap.hear(&piece[..taken]);
                rest -= taken;
            }
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The surroundings of one process.
pub(crate) struct Surroundings {
    pub(crate) network: SharedNetwork,
    pub(crate) machine: usize,
    pub(crate) clock: Rc<Cell<Clock>>,
    pub(crate) random: Random,
    /// The highest feature level that the process supports.
    pub(crate) feature_level: u32,
    pub(crate) treats_as_large: bool,
    pub(crate) workers: Option<Workers>,
    /// The next work for the log thread.
    pub(crate) log: Option<LogWork>,
    /// The next work for the file thread.
    pub(crate) files: Option<FileWork>,
    /// The next job for the executor thread.
    pub(crate) job: Option<Job>,
    /// The next job for the snapshot thread.
    pub(crate) snapshot_job: Option<Job>,
}

impl Outside for Surroundings {
    type Stream = Stream;

    fn now(&self) -> Time {
        self.clock.get().time(self.network.borrow().now)
    }

    fn wall_time(&self) -> LogTime {
        self.clock.get().wall_time(self.network.borrow().now)
    }

    fn random(&mut self) -> u128 {
        u128::from(self.random.next()) << 64 | u128::from(self.random.next())
    }

    fn feature_level(&self) -> u32 {
        self.feature_level
    }

    fn treats_as_large(&self) -> bool {
        self.treats_as_large
    }

    fn look_up(&mut self, _: Callee, address: &Address) -> Option<SocketAddr> {
        let host = address.host.parse().ok()?;
        Some(SocketAddr::new(host, address.port))
    }

    fn connect(&mut self, address: SocketAddr, ack_timeout: Duration) -> io::Result<Stream> {
        let party = Party::Host(self.machine);
        let ack_timeout = ack_timeout.as_nanos() as u64;
        let stream = Stream::call(&self.network, party, place_of(address), ack_timeout);
        stream.ok_or_else(|| ErrorKind::HostUnreachable.into())
    }

    fn has_connected(&mut self, stream: &Stream) -> io::Result<bool> {
        stream.has_connected()
    }

    fn accept(&mut self) -> io::Result<(Stream, SocketAddr)> {
        let accepted = self.network.borrow_mut().accept(self.machine);
        let (connection, caller) = accepted.ok_or(ErrorKind::WouldBlock)?;
        let remote = match caller {
            Party::Host(machine) => address(machine),
            Party::Client(client) => SocketAddr::from(([10, 0, 1, client as u8 + 1], 40_000)),
            Party::Dispatcher(number) => SocketAddr::from(([10, 0, 2, number as u8 + 1], 40_000)),
            Party::Gate(number) => SocketAddr::from(([10, 0, 3, number as u8 + 1], 40_000)),
        };
        let (other, inbound_tap) = match caller {
            Party::Host(machine) => {
                let node = self.network.borrow().machines[machine].node;
                (Other::Node(node), Some(Tap::new(Other::Machine(machine))))
            }
            Party::Client(_) | Party::Dispatcher(_) | Party::Gate(_) => (Other::Client, None),
        };
        let outbound_tap = Some(Tap::new(other));
        let network = Rc::clone(&self.network);
        Ok((Stream { network, connection, end: 1, outbound_tap, inbound_tap }, remote))
    }

    fn prepare(&mut self, stream: &Stream, ack_timeout: Duration) -> io::Result<()> {
        let ack_timeout = ack_timeout.as_nanos() as u64;
        self.network.borrow_mut().set_ack_timeout(stream.connection, stream.end, ack_timeout);
        Ok(())
    }

    fn register(&mut self, stream: &mut Stream, id: ConnectionId) -> io::Result<()> {
        self.network.borrow_mut().register(stream.connection, stream.end, id.0);
        Ok(())
    }

    fn finish(&mut self, stream: &mut Stream) -> io::Result<()> {
        self.network.borrow_mut().finish(stream.connection, stream.end);
        Ok(())
    }

    fn deregister(&mut self, _: &mut Stream) {}

    fn start_disk(&mut self, workers: Workers) -> io::Result<()> {
        self.workers = Some(workers);
        Ok(())
    }

    fn log(&mut self, work: LogWork) {
        assert!(self.log.replace(work).is_none(), "the log thread has one work at a time");
    }

    fn file(&mut self, work: FileWork) {
        assert!(self.files.replace(work).is_none(), "the file thread has one work at a time");
    }

    fn execute(&mut self, job: Job) {
        assert!(self.job.replace(job).is_none(), "the executor thread has one job at a time");
    }

    fn snapshot_job(&mut self, job: Job) {
        assert!(
            self.snapshot_job.replace(job).is_none(),
            "the snapshot thread has one job at a time"
        );
    }
}
