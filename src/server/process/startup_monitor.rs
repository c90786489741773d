//! Reports startup progress before the event loop exists. A thread serves HTTP and logs progress
//! while the node reads or repairs its data. The event loop then takes over the HTTP server and its
//! connections.

use std::fs;
use std::io;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, scope};
use std::time::{Duration, Instant};

use mio::net::TcpListener;
use mio::{Events, Poll, Token, Waker};
use raft_model::Time;
use raft_model::events::{LogEvent, log_event};

use crate::monitoring::http::{HttpServer, MAX_HTTP_CONNECTIONS, respond_during_startup};

/// The token that wakes the monitor thread when the work is done.
const WAKER_TOKEN: Token = Token(0);

/// The interval at which a slow startup logs its progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// The current startup activity. The startup code sets it, and the monitor thread reports it.
#[derive(Debug, Default)]
pub(super) struct StartupActivity {
    is_repairing: AtomicBool,
}

impl StartupActivity {
    pub(super) fn set_reading(&self) {
        self.is_repairing.store(false, Ordering::Relaxed);
    }

    pub(super) fn set_repairing(&self) {
        self.is_repairing.store(true, Ordering::Relaxed);
    }

    fn is_repairing(&self) -> bool {
        self.is_repairing.load(Ordering::Relaxed)
    }
}

/// Wakes the monitor thread on drop, even if the work panics.
struct WakeOnDrop<'a>(&'a Waker);

impl Drop for WakeOnDrop<'_> {
    fn drop(&mut self) {
        self.0.wake().expect("the first write to an open eventfd cannot fail");
    }
}

/// Runs `work` on this thread while another thread serves HTTP on `listeners`. Returns the result
/// of `work` and the HTTP server.
pub(super) fn run_monitored<T>(
    listeners: Vec<TcpListener>,
    work: impl FnOnce(&StartupActivity) -> T,
) -> io::Result<(T, HttpServer)> {
    let poll = Poll::new()?;
    let waker = Waker::new(poll.registry(), WAKER_TOKEN)?;
    let http = HttpServer::new(poll.registry().try_clone()?, listeners)?;
    let activity = StartupActivity::default();
    let monitor =
        StartupMonitor { poll, http, activity: &activity, initial_bytes_read: bytes_read() };
    scope(|threads| {
        let builder = Builder::new().name("raft-start".to_owned());
        let thread = builder.spawn_scoped(threads, || monitor.run())?;
        let wake_guard = WakeOnDrop(&waker);
        let result = work(&activity);
        drop(wake_guard);
        let http = thread.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        Ok((result, http))
    })
}

struct StartupMonitor<'a> {
    poll: Poll,
    http: HttpServer,
    activity: &'a StartupActivity,
    /// The number of bytes that the process had read before the work started.
    initial_bytes_read: Option<u64>,
}

impl StartupMonitor<'_> {
    /// Runs until the work is done.
    fn run(self) -> io::Result<HttpServer> {
        let StartupMonitor { mut poll, mut http, activity, initial_bytes_read } = self;
        let bytes_read_so_far = || Some(bytes_read()?.saturating_sub(initial_bytes_read?));
        let started_at = Instant::now();
        let mut events = Events::with_capacity(MAX_HTTP_CONNECTIONS);
        let mut next_report = Time::ZERO + REPORT_INTERVAL;
        loop {
            let now = Time::ZERO + started_at.elapsed();
            http.run_round(now, |endpoint| {
                respond_during_startup(endpoint, &describe_activity(activity, bytes_read_so_far()))
            });
            if next_report <= now {
                next_report = now + REPORT_INTERVAL;
                // A repair logs its own progress, and may wait for other nodes indefinitely.
                if !activity.is_repairing() {
                    let seconds = started_at.elapsed().as_secs();
                    log_event!(LogEvent::ReadingData; bytes = bytes_read_so_far(), seconds);
                }
            }
            let until_report = next_report.since(now);
            let timeout = http
                .timeout(now)
                .map_or(until_report, |http_timeout| http_timeout.min(until_report));
            if let Err(error) = poll.poll(&mut events, Some(timeout))
                && error.kind() != io::ErrorKind::Interrupted
            {
                return Err(error);
            }
            for event in &events {
                if event.token() == WAKER_TOKEN {
                    return Ok(http);
                }
                http.handle_event(event);
            }
        }
    }
}

/// Describes the activity as a phrase that follows "the node".
fn describe_activity(activity: &StartupActivity, read_bytes: Option<u64>) -> String {
    if activity.is_repairing() {
        return "is repairing its data with the help of the other nodes".to_owned();
    }
    match read_bytes {
        Some(bytes) => format!("is reading its data: {} MiB so far", bytes >> 20),
        None => "is reading its data".to_owned(),
    }
}

/// Returns the number of bytes that the process has read, if the kernel tracks it.
fn bytes_read() -> Option<u64> {
    let counters = fs::read_to_string("/proc/self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpStream};

    use super::*;

    fn http_get(address: SocketAddr, path: &str) -> String {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    #[test]
    fn node_is_live_but_not_ready_while_reading_or_repairing() {
        let listener = TcpListener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let work = |activity: &StartupActivity| {
            let while_reading =
                ["/livez", "/readyz", "/metrics"].map(|path| http_get(address, path));
            activity.set_repairing();
            (while_reading, http_get(address, "/livez"))
        };
        let (([live, ready, metrics], repairing), _) = run_monitored(vec![listener], work).unwrap();
        for (response, status, text) in [
            (live, 200, "the node works, and is reading its data"),
            (ready, 503, "not ready: the node is reading its data"),
            (metrics, 503, "not ready: the node is reading its data"),
            (repairing, 200, "the node works, and is repairing its data"),
        ] {
            let has_status = response.starts_with(&format!("HTTP/1.1 {status} "));
            assert!(has_status && response.contains(text), "{response}");
        }
    }
}
