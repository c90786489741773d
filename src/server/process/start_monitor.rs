//! Shows how far the start is, before there is an event loop: a thread answers HTTP and logs the progress while
//! the node reads or repairs its data. The event loop then takes the port over, with its connections.

use std::fs;
use std::io;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, scope};
use std::time::{Duration, Instant};

use mio::net::TcpListener;
use mio::{Events, Poll, Token, Waker};
use raft_model::Time;
use raft_model::log_target;

use crate::monitoring::http::{Http, MAX_CONNECTIONS, answer_while_starting};

/// Wakes the thread when the work is done.
const DONE: Token = Token(0);

/// A start that takes longer is logged at this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// What the starting node does. The work sets it, and the monitor's thread shows it.
#[derive(Debug, Default)]
pub(super) struct Activity {
    is_repairing: AtomicBool,
}

impl Activity {
    pub(super) fn reads(&self) {
        self.is_repairing.store(false, Ordering::Relaxed);
    }

    pub(super) fn repairs(&self) {
        self.is_repairing.store(true, Ordering::Relaxed);
    }

    fn is_repairing(&self) -> bool {
        self.is_repairing.load(Ordering::Relaxed)
    }
}

/// Wakes the thread when it is dropped, so also if the work panics.
struct WakeOnDrop<'a>(&'a Waker);

impl Drop for WakeOnDrop<'_> {
    fn drop(&mut self) {
        self.0.wake().expect("an open eventfd takes its first write");
    }
}

/// Does `work` on this thread, while another one answers HTTP on `listeners`. Returns the result of the work,
/// and the port.
pub(super) fn monitored<T>(
    listeners: Vec<TcpListener>,
    work: impl FnOnce(&Activity) -> T,
) -> io::Result<(T, Http)> {
    let poll = Poll::new()?;
    let waker = Waker::new(poll.registry(), DONE)?;
    let http = Http::new(poll.registry().try_clone()?, listeners)?;
    let activity = Activity::default();
    let monitor = Monitor { poll, http, activity: &activity, read_before: bytes_read() };
    scope(|threads| {
        let builder = Builder::new().name("raft-start".to_owned());
        let thread = builder.spawn_scoped(threads, || monitor.run())?;
        let done = WakeOnDrop(&waker);
        let result = work(&activity);
        drop(done);
        let http = thread.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        Ok((result, http))
    })
}

struct Monitor<'a> {
    poll: Poll,
    http: Http,
    activity: &'a Activity,
    /// How many bytes the process had read before the work began.
    read_before: Option<u64>,
}

impl Monitor<'_> {
    /// Runs until the work is done.
    fn run(self) -> io::Result<Http> {
        let Monitor { mut poll, mut http, activity, read_before } = self;
        let read = || Some(bytes_read()?.saturating_sub(read_before?));
        let began = Instant::now();
        let mut events = Events::with_capacity(MAX_CONNECTIONS);
        let mut report_at = Time::ZERO + REPORT_INTERVAL;
        loop {
            let now = Time::ZERO + began.elapsed();
            http.turn(now, |page| answer_while_starting(page, &describe(activity, read())));
            if report_at <= now {
                report_at = now + REPORT_INTERVAL;
                // A repair logs its own progress, and may wait for other nodes without limit.
                if !activity.is_repairing() {
                    let seconds = began.elapsed().as_secs();
                    log::info!(target: log_target::NODE, bytes = read(), seconds; "reading_data");
                }
            }
            let until_report = report_at.since(now);
            let timeout = http.timeout(now).map_or(until_report, |due| due.min(until_report));
            if let Err(error) = poll.poll(&mut events, Some(timeout))
                && error.kind() != io::ErrorKind::Interrupted
            {
                return Err(error);
            }
            for event in &events {
                if event.token() == DONE {
                    return Ok(http);
                }
                http.note(event);
            }
        }
    }
}

/// What the node does, as the end of a sentence.
fn describe(activity: &Activity, read_bytes: Option<u64>) -> String {
    if activity.is_repairing() {
        return "repairs its data with the help of the other nodes".to_owned();
    }
    match read_bytes {
        Some(bytes) => format!("reads its data: {} MiB so far", bytes >> 20),
        None => "reads its data".to_owned(),
    }
}

/// How many bytes the process has read, if the kernel counts that.
fn bytes_read() -> Option<u64> {
    let counters = fs::read_to_string("/proc/self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpStream};

    use super::*;

    fn get(address: SocketAddr, page: &str) -> String {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        write!(stream, "GET {page} HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    #[test]
    fn a_node_is_alive_and_not_ready_while_it_reads_or_repairs_its_data() {
        let listener = TcpListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let work = |activity: &Activity| {
            let while_reading = ["/livez", "/readyz", "/metrics"].map(|page| get(address, page));
            activity.repairs();
            (while_reading, get(address, "/livez"))
        };
        let (([live, ready, metrics], repairing), _) = monitored(vec![listener], work).unwrap();
        for (response, status, text) in [
            (live, 200, "the node works, and reads its data"),
            (ready, 503, "not ready: the node reads its data"),
            (metrics, 503, "not ready: the node reads its data"),
            (repairing, 200, "the node works, and repairs its data"),
        ] {
            let has_status = response.starts_with(&format!("HTTP/1.1 {status} "));
            assert!(has_status && response.contains(text), "{response}");
        }
    }
}
