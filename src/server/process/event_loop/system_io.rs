//! Implements the server's I/O interface with the real operating system.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Token};
use raft_model::{LogTime, Time};
use raft_ops::config::Address;
use raft_ops::daemon::get_or_set_log_levels;
use raft_storage::{FileWork, LineageWork, LogWork};
use raft_wire::{AdminRequest, EventPage, SourceAddresses};

use super::{SystemIo, time_since_boot, wall_time};
use crate::connections::connection::{ConnectionId, DialTarget};
use crate::connections::sockets;
use crate::driver::Job;
use crate::io_trait::{DiskWorkers, Io, ThreadTime};
use crate::monitoring::http::format_process_metrics;
use crate::process::threads::{WorkerThreads, look_up_host, resolve_address};

impl Io for SystemIo {
    type Stream = TcpStream;

    fn now(&self) -> Time {
        let elapsed = time_since_boot().saturating_sub(self.origin);
        Time::from_nanos(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX))
    }

    fn wall_time(&self) -> LogTime {
        wall_time()
    }

    fn thread_time(&mut self) -> Option<ThreadTime> {
        if self.schedstat_file.is_none() {
            self.schedstat_file = File::open("/proc/thread-self/schedstat").ok();
        }
        let mut buffer = [0; 64];
        let length = self.schedstat_file.as_ref()?.read_at(&mut buffer, 0).ok()?;
        let mut fields = str::from_utf8(&buffer[..length]).ok()?.split(' ');
        let mut next_duration = || fields.next()?.parse().ok().map(Duration::from_nanos);
        Some(ThreadTime { cpu_time: next_duration()?, run_queue_time: next_duration()? })
    }

    fn idle_time(&self) -> Duration {
        self.idle_time
    }

    fn random(&mut self) -> u128 {
        rand::random()
    }

    fn handle_admin_request(&mut self, request: &AdminRequest) -> Result<Vec<u8>, String> {
        match request {
            AdminRequest::Events { from } => {
                let (range, lines) = self.recorder.page(*from);
                let mut response = Vec::new();
                EventPage { first: range.start, next: range.end, lines: lines.into() }
                    .encode(&mut response);
                Ok(response)
            }
            AdminRequest::LogLevels { set } => {
                get_or_set_log_levels(set.as_deref()).map(String::into_bytes)
            }
            // The server appends the client statistics to this.
            AdminRequest::Clients => Ok(format_process_metrics().into_bytes()),
            _ => unreachable!("the shell or the driver handles all other requests"),
        }
    }

    fn resolve(&mut self, target: DialTarget, address: &Address) -> Option<SocketAddr> {
        resolve_address(target, address, &self.report_sender)
    }

    fn look_up_host(&mut self, name: &str) {
        look_up_host(name, &self.report_sender);
    }

    fn is_this_host(&self, ip: IpAddr) -> bool {
        sockets::is_this_host(ip)
    }

    fn source_addresses(&self, stream: &TcpStream) -> Option<SourceAddresses> {
        sockets::source_addresses(stream)
    }

    fn own_source_ip(&mut self, advertised: &Address, remote: SocketAddr) -> Option<IpAddr> {
        sockets::own_source_ip(&self.listeners, advertised, remote)
    }

    fn connect(
        &mut self,
        address: SocketAddr,
        source: Option<IpAddr>,
        ack_timeout: Duration,
    ) -> io::Result<TcpStream> {
        sockets::connect(address, source, ack_timeout)
    }

    fn is_connected(&mut self, stream: &TcpStream) -> io::Result<bool> {
        match stream.take_error()? {
            Some(error) => Err(error),
            None => Ok(stream.peer_addr().is_ok()),
        }
    }

    fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        for _ in 0..self.listeners.len() {
            // Accept round-robin, so that a busy listener can't starve the others.
            self.listeners.rotate_left(1);
            match self.listeners.last().map(TcpListener::accept) {
                Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {}
                Some(accepted) => return accepted,
                None => break,
            }
        }
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn set_ack_timeout(&mut self, stream: &TcpStream, ack_timeout: Duration) -> io::Result<()> {
        sockets::configure_stream(stream, ack_timeout)
    }

    fn register(&mut self, stream: &mut TcpStream, id: ConnectionId) -> io::Result<()> {
        self.registry.register(stream, Token(id.0), Interest::READABLE | Interest::WRITABLE)
    }

    fn shutdown_write(&mut self, stream: &mut TcpStream) -> io::Result<()> {
        stream.shutdown(Shutdown::Write)
    }

    fn deregister(&mut self, stream: &mut TcpStream) {
        // Closing a socket removes it from the poll anyway, so a failure changes nothing.
        let _ = self.registry.deregister(stream);
    }

    fn start_disk_threads(&mut self, workers: DiskWorkers) -> io::Result<()> {
        self.threads = Some(WorkerThreads::start(workers, &self.report_sender)?);
        Ok(())
    }

    fn submit_log_work(&mut self, work: LogWork) {
        if let Some(threads) = &self.threads {
            let _ = threads.log_tx.send(work);
        }
    }

    fn submit_file_work(&mut self, work: FileWork) {
        if let Some(threads) = &self.threads {
            let _ = threads.file_tx.send(work);
        }
    }

    fn submit_lineage_work(&mut self, work: LineageWork) {
        if let Some(threads) = &self.threads {
            let _ = threads.lineage_tx.send(work);
        }
    }

    fn submit_executor_job(&mut self, job: Job) {
        if let Some(threads) = &self.threads {
            let _ = threads.executor_tx.send(job);
        }
    }

    fn submit_snapshot_job(&mut self, job: Job) {
        if let Some(threads) = &self.threads {
            let _ = threads.snapshot_tx.send(job);
        }
    }
}
