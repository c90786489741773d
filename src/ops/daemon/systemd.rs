//! Reports the program's state to systemd with the sd_notify(3) protocol: datagrams to the socket
//! in `NOTIFY_SOCKET`.

use std::env;
use std::ffi::OsStr;
use std::fmt::Write;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use super::supervised;

/// The delay before resending a notification when systemd's socket is full.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A client for the service manager that started this process. If there is none, all methods are
/// no-ops.
pub struct ServiceManager {
    /// The notification socket and systemd's address. Without an address, the socket is connected
    /// to the supervisor (see `supervised.rs`).
    socket: Option<(UnixDatagram, Option<SocketAddr>)>,
    /// The variables that are still to be sent, each with its latest value.
    pending_variables: Vec<(&'static str, String)>,
    /// The service is restarted if the watchdog isn't fed for this time.
    watchdog_timeout: Option<Duration>,
    watchdog_enabled: bool,
    last_fed_at: Instant,
}

impl ServiceManager {
    /// Locates the service manager through its environment variables.
    #[must_use]
    pub fn from_env() -> ServiceManager {
        let watchdog_timeout =
            parse_watchdog_timeout(env::var("WATCHDOG_USEC").ok(), env::var("WATCHDOG_PID").ok());
        if supervised::is_supervised() {
            let socket = supervised::notify_socket().ok().map(|socket| (socket, None));
            return ServiceManager::from_socket(socket, watchdog_timeout);
        }
        ServiceManager::new(env::var_os("NOTIFY_SOCKET").as_deref(), watchdog_timeout)
    }

    pub fn new(socket_name: Option<&OsStr>, watchdog_timeout: Option<Duration>) -> ServiceManager {
        // An invalid address isn't reported here: it shows up as a service that never becomes
        // ready.
        let socket = socket_name.and_then(|name| open_socket(name).ok());
        ServiceManager::from_socket(
            socket.map(|(socket, address)| (socket, Some(address))),
            watchdog_timeout,
        )
    }

    fn from_socket(
        socket: Option<(UnixDatagram, Option<SocketAddr>)>,
        watchdog_timeout: Option<Duration>,
    ) -> ServiceManager {
        let watchdog_timeout = watchdog_timeout.filter(|_| socket.is_some());
        let (pending_variables, last_fed_at) = (Vec::new(), Instant::now());
        ServiceManager {
            socket,
            pending_variables,
            watchdog_timeout,
            watchdog_enabled: true,
            last_fed_at,
        }
    }

    /// Takes the watchdog timeout, so that a child can feed the watchdog instead.
    pub const fn take_watchdog_timeout(&mut self) -> Option<Duration> {
        self.watchdog_timeout.take()
    }

    /// Forwards a child's notification, except for `READY` and `STOPPING`, which depend on all
    /// children.
    pub fn forward(&mut self, notification: &str) {
        const FORWARDED_VARIABLES: [&str; 5] =
            ["STATUS", "WATCHDOG", "WATCHDOG_USEC", "RELOADING", "MONOTONIC_USEC"];
        for (name, value) in notification.lines().filter_map(|line| line.split_once('=')) {
            if let Some(name) = FORWARDED_VARIABLES.into_iter().find(|forwarded| *forwarded == name)
            {
                self.enqueue(name, value);
            }
        }
        self.send_pending();
    }

    /// Reports that the program has started, or has finished a reload.
    pub fn notify_ready(&mut self) {
        self.notify("READY", "1");
    }

    /// Reports that the program is reloading its configuration. Call
    /// [`ServiceManager::notify_ready`] when the reload is done.
    pub fn notify_reloading(&mut self) {
        let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
        self.enqueue("MONOTONIC_USEC", &now.as_micros().to_string());
        self.notify("RELOADING", "1");
    }

    /// Reports that the program is shutting down.
    pub fn notify_stopping(&mut self) {
        self.notify("STOPPING", "1");
    }

    /// Sets the line that `systemctl status` shows.
    pub fn set_status(&mut self, text: &str) {
        self.notify("STATUS", text);
    }

    /// Disables the watchdog for work of unbounded duration, or enables it again.
    pub fn set_watchdog_enabled(&mut self, enabled: bool) {
        if let Some(timeout) = self.watchdog_timeout
            && self.watchdog_enabled != enabled
        {
            (self.watchdog_enabled, self.last_fed_at) = (enabled, Instant::now());
            let timeout = if enabled { timeout } else { Duration::ZERO };
            self.notify("WATCHDOG_USEC", &timeout.as_micros().to_string());
        }
    }

    /// Feeds the watchdog if necessary, and retries pending notifications. The main loop calls this
    /// in every iteration.
    #[inline]
    pub fn feed_watchdog(&mut self) {
        if self.time_until_feed().is_some_and(|remaining| remaining.is_zero()) {
            self.last_fed_at = Instant::now();
            self.enqueue("WATCHDOG", "1");
        }
        self.send_pending();
    }

    /// How long the main loop may wait before it calls [`ServiceManager::feed_watchdog`].
    #[must_use]
    #[inline]
    pub fn max_wait(&self) -> Option<Duration> {
        let retry_delay = (!self.pending_variables.is_empty()).then_some(RETRY_DELAY);
        self.time_until_feed().into_iter().chain(retry_delay).min()
    }

    /// The watchdog is fed twice per timeout, which leaves slack for a slow loop iteration.
    #[inline]
    fn time_until_feed(&self) -> Option<Duration> {
        let timeout = self.watchdog_timeout.filter(|_| self.watchdog_enabled)?;
        Some((timeout / 2).saturating_sub(self.last_fed_at.elapsed()))
    }

    fn notify(&mut self, name: &'static str, value: &str) {
        self.enqueue(name, value);
        self.send_pending();
    }

    fn enqueue(&mut self, name: &'static str, value: &str) {
        self.pending_variables.retain(|(pending_name, _)| *pending_name != name);
        self.pending_variables.push((name, value.to_owned()));
    }

    #[inline]
    fn send_pending(&mut self) {
        if !self.pending_variables.is_empty() {
            self.send_datagram();
        }
    }

    /// Sends all pending variables in one datagram. If the socket is full, a later call retries,
    /// since the caller must not block.
    fn send_datagram(&mut self) {
        let mut text = String::new();
        for (name, value) in &self.pending_variables {
            writeln!(text, "{name}={value}").expect("writing to a String can't fail");
        }
        let is_sent = match &self.socket {
            Some((socket, Some(address))) => socket.send_to_addr(text.as_bytes(), address).is_ok(),
            Some((socket, None)) => socket.send(text.as_bytes()).is_ok(),
            None => true,
        };
        if is_sent {
            self.pending_variables.clear();
        }
    }
}

/// Creates a socket and parses the address `name`: a path, or `@` followed by an abstract socket
/// name.
fn open_socket(name: &OsStr) -> io::Result<(UnixDatagram, SocketAddr)> {
    let address = match name.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(name),
    }?;
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    Ok((socket, address))
}

/// Returns the watchdog timeout, if the watchdog applies to this process.
fn parse_watchdog_timeout(microseconds: Option<String>, pid: Option<String>) -> Option<Duration> {
    let is_for_this_process = pid.is_none_or(|pid| pid == process::id().to_string());
    let timeout = microseconds?.parse().ok().map(Duration::from_micros);
    timeout.filter(|timeout| is_for_this_process && !timeout.is_zero())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a client, and a listener on an abstract socket that stands in for systemd.
    fn manager_and_listener(
        name: &str,
        watchdog_timeout: Option<Duration>,
    ) -> (ServiceManager, UnixDatagram) {
        let name = format!("raft-test-{name}-{}", process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let listener = UnixDatagram::bind_addr(&address).unwrap();
        listener.set_nonblocking(true).unwrap();
        (ServiceManager::new(Some(OsStr::new(&format!("@{name}"))), watchdog_timeout), listener)
    }

    fn recv_notification(listener: &UnixDatagram) -> Option<String> {
        let mut buffer = [0; 4096];
        let length = listener.recv(&mut buffer).ok()?;
        Some(String::from_utf8(buffer[..length].to_vec()).unwrap())
    }

    #[test]
    fn each_notification_is_one_datagram() {
        let (mut manager, listener) = manager_and_listener("reports", None);
        manager.notify_ready();
        assert_eq!(recv_notification(&listener).unwrap(), "READY=1\n");
        manager.set_status("leader in term 3");
        assert_eq!(recv_notification(&listener).unwrap(), "STATUS=leader in term 3\n");
        manager.notify_reloading();
        let reloading = recv_notification(&listener).unwrap();
        let time = reloading.strip_prefix("MONOTONIC_USEC=").unwrap();
        assert!(time.strip_suffix("\nRELOADING=1\n").unwrap().parse::<u64>().unwrap() > 0);
        manager.notify_stopping();
        assert_eq!(recv_notification(&listener).unwrap(), "STOPPING=1\n");
        manager.feed_watchdog();
        assert_eq!((recv_notification(&listener), manager.max_wait()), (None, None));
    }

    #[test]
    fn notify_socket_can_be_a_path() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let listener = UnixDatagram::bind(&path).unwrap();
        ServiceManager::new(Some(path.as_os_str()), None).notify_ready();
        assert_eq!(recv_notification(&listener).unwrap(), "READY=1\n");
    }

    #[test]
    fn nothing_is_queued_without_service_manager() {
        let mut manager = ServiceManager::new(None, Some(Duration::from_micros(1)));
        manager.notify_ready();
        manager.feed_watchdog();
        assert_eq!(manager.max_wait(), None);
    }

    #[test]
    fn latest_values_are_resent_after_full_socket() {
        let (mut manager, listener) = manager_and_listener("full", None);
        let mut status_count = 0;
        // Send until the socket is full. The last status stays pending.
        while manager.max_wait().is_none() {
            status_count += 1;
            manager.set_status(&status_count.to_string());
        }
        manager.notify_ready();
        manager.set_status("the latest");
        assert_eq!(manager.max_wait(), Some(RETRY_DELAY));
        for number in 1..status_count {
            assert_eq!(recv_notification(&listener), Some(format!("STATUS={number}\n")));
        }
        manager.feed_watchdog();
        assert_eq!(recv_notification(&listener).unwrap(), "READY=1\nSTATUS=the latest\n");
        assert_eq!((recv_notification(&listener), manager.max_wait()), (None, None));
    }

    #[test]
    fn watchdog_is_fed_at_half_timeout_unless_disabled() {
        let hour = Duration::from_secs(3600);
        let (mut manager, listener) = manager_and_listener("patient", Some(hour));
        manager.feed_watchdog();
        assert_eq!(recv_notification(&listener), None);
        assert!(manager.max_wait().unwrap() <= hour / 2);

        let (mut manager, listener) =
            manager_and_listener("hungry", Some(Duration::from_micros(1)));
        while manager.max_wait() != Some(Duration::ZERO) {}
        manager.feed_watchdog();
        assert_eq!(recv_notification(&listener).unwrap(), "WATCHDOG=1\n");
        manager.set_watchdog_enabled(false);
        assert_eq!(recv_notification(&listener).unwrap(), "WATCHDOG_USEC=0\n");
        manager.feed_watchdog();
        assert_eq!((recv_notification(&listener), manager.max_wait()), (None, None));
        manager.set_watchdog_enabled(true);
        assert_eq!(recv_notification(&listener).unwrap(), "WATCHDOG_USEC=1\n");
    }

    #[test]
    fn watchdog_of_another_process_is_ignored() {
        let env_value = |text: &str| Some(text.to_owned());
        let one_second = Some(Duration::from_secs(1));
        assert_eq!(parse_watchdog_timeout(env_value("1000000"), None), one_second);
        assert_eq!(
            parse_watchdog_timeout(env_value("1000000"), Some(process::id().to_string())),
            one_second
        );
        assert_eq!(parse_watchdog_timeout(env_value("1000000"), env_value("1")), None);
        assert_eq!(parse_watchdog_timeout(env_value("0"), None), None);
        assert_eq!(parse_watchdog_timeout(env_value("soon"), None), None);
        assert_eq!(parse_watchdog_timeout(None, None), None);
    }
}
