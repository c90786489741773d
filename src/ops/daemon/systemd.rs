//! Tells systemd what the program is doing, with the protocol of sd_notify(3): datagrams to the
//! socket that `NOTIFY_SOCKET` names.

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

/// How long to wait before sending again what systemd had no room for.
const RETRY: Duration = Duration::from_millis(100);

/// The service manager that has started this process. If there is none, its methods do nothing.
pub struct ServiceManager {
    /// Without an address, the socket is connected to the supervisor.
    socket: Option<(UnixDatagram, Option<SocketAddr>)>,
    /// The variables that are still to be sent, each with its latest value.
    unsent: Vec<(&'static str, String)>,
    /// The service is restarted if the watchdog isn't fed for this time.
    watchdog: Option<Duration>,
    is_watching: bool,
    fed: Instant,
}

impl ServiceManager {
    /// Finds the service manager by the variables that it has set in the environment.
    #[must_use]
    pub fn find() -> ServiceManager {
        let watchdog = watchdog(env::var("WATCHDOG_USEC").ok(), env::var("WATCHDOG_PID").ok());
        if supervised::is_supervised() {
            let socket = supervised::socket().ok().map(|socket| (socket, None));
            return ServiceManager::with(socket, watchdog);
        }
        ServiceManager::at(env::var_os("NOTIFY_SOCKET").as_deref(), watchdog)
    }

    pub fn at(socket: Option<&OsStr>, watchdog: Option<Duration>) -> ServiceManager {
        // Whoever sets an address that can't be used sees that the service doesn't get ready.
        let socket = socket.and_then(|name| open(name).ok());
        ServiceManager::with(socket.map(|(socket, address)| (socket, Some(address))), watchdog)
    }

    fn with(
        socket: Option<(UnixDatagram, Option<SocketAddr>)>,
        watchdog: Option<Duration>,
    ) -> ServiceManager {
        let watchdog = watchdog.filter(|_| socket.is_some());
        let (unsent, fed) = (Vec::new(), Instant::now());
        ServiceManager { socket, unsent, watchdog, is_watching: true, fed }
    }

    /// Returns the timeout of the watchdog, and leaves it to a child to feed it.
    pub const fn take_watchdog(&mut self) -> Option<Duration> {
        self.watchdog.take()
    }

    /// Passes on a child's report, except that it is ready or stops: that depends on all children.
    pub fn pass_on(&mut self, report: &str) {
        const PASSED: [&str; 5] =
            ["STATUS", "WATCHDOG", "WATCHDOG_USEC", "RELOADING", "MONOTONIC_USEC"];
        for (name, value) in report.lines().filter_map(|line| line.split_once('=')) {
            if let Some(name) = PASSED.into_iter().find(|passed| *passed == name) {
                self.set(name, value);
            }
        }
        self.send();
    }

    /// Reports that the program has started, or has finished a reload.
    pub fn ready(&mut self) {
        self.notify("READY", "1");
    }

    /// Reports that the program reads its configuration again. [`ServiceManager::ready`] ends that.
    pub fn reloading(&mut self) {
        let now = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
        self.set("MONOTONIC_USEC", &now.as_micros().to_string());
        self.notify("RELOADING", "1");
    }

    /// Reports that the program shuts down.
    pub fn stopping(&mut self) {
        self.notify("STOPPING", "1");
    }

    /// Sets the line that `systemctl status` shows.
    pub fn status(&mut self, text: &str) {
        self.notify("STATUS", text);
    }

    /// Turns the watchdog off for work that may take any time, or on again.
    pub fn watch(&mut self, is_watching: bool) {
        if let Some(timeout) = self.watchdog
            && self.is_watching != is_watching
        {
            (self.is_watching, self.fed) = (is_watching, Instant::now());
            let timeout = if is_watching { timeout } else { Duration::ZERO };
            self.notify("WATCHDOG_USEC", &timeout.as_micros().to_string());
        }
    }

    /// Feeds the watchdog if that is due. The main loop calls this in each turn.
    #[inline]
    pub fn feed(&mut self) {
        if self.feeding_due().is_some_and(|due| due.is_zero()) {
            self.fed = Instant::now();
            self.set("WATCHDOG", "1");
        }
        self.send();
    }

    /// How long the main loop may wait before it calls [`ServiceManager::feed`].
    #[must_use]
    #[inline]
    pub fn max_wait(&self) -> Option<Duration> {
        let retry = (!self.unsent.is_empty()).then_some(RETRY);
        self.feeding_due().into_iter().chain(retry).min()
    }

    /// Feeding twice in each timeout leaves room for a slow turn.
    #[inline]
    fn feeding_due(&self) -> Option<Duration> {
        let timeout = self.watchdog.filter(|_| self.is_watching)?;
        Some((timeout / 2).saturating_sub(self.fed.elapsed()))
    }

    fn notify(&mut self, name: &'static str, value: &str) {
        self.set(name, value);
        self.send();
    }

    fn set(&mut self, name: &'static str, value: &str) {
        self.unsent.retain(|(unsent, _)| *unsent != name);
        self.unsent.push((name, value.to_owned()));
    }

    #[inline]
    fn send(&mut self) {
        if !self.unsent.is_empty() {
            self.send_datagram();
        }
    }

    /// Sends everything in one datagram. If the socket takes nothing at the moment, a later call
    /// tries again: the caller must not wait.
    fn send_datagram(&mut self) {
        let mut text = String::new();
        for (name, value) in &self.unsent {
            writeln!(text, "{name}={value}").expect("a string takes any text");
        }
        let is_sent = match &self.socket {
            Some((socket, Some(address))) => socket.send_to_addr(text.as_bytes(), address).is_ok(),
            Some((socket, None)) => socket.send(text.as_bytes()).is_ok(),
            None => true,
        };
        if is_sent {
            self.unsent.clear();
        }
    }
}

/// A socket, and the address of this name: a path, or `@` and the name of an abstract socket.
fn open(name: &OsStr) -> io::Result<(UnixDatagram, SocketAddr)> {
    let address = match name.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(name),
    }?;
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    Ok((socket, address))
}

/// The timeout of the watchdog, if it watches this process.
fn watchdog(microseconds: Option<String>, pid: Option<String>) -> Option<Duration> {
    let is_meant = pid.is_none_or(|pid| pid == process::id().to_string());
    let timeout = microseconds?.parse().ok().map(Duration::from_micros);
    timeout.filter(|timeout| is_meant && !timeout.is_zero())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A service manager with an abstract socket of this name, and its end of the socket.
    fn managed(name: &str, watchdog: Option<Duration>) -> (ServiceManager, UnixDatagram) {
        let name = format!("raft-test-{name}-{}", process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let listener = UnixDatagram::bind_addr(&address).unwrap();
        listener.set_nonblocking(true).unwrap();
        (ServiceManager::at(Some(OsStr::new(&format!("@{name}"))), watchdog), listener)
    }

    fn heard(listener: &UnixDatagram) -> Option<String> {
        let mut buffer = [0; 4096];
        let length = listener.recv(&mut buffer).ok()?;
        Some(String::from_utf8(buffer[..length].to_vec()).unwrap())
    }

    #[test]
    fn each_report_is_one_datagram() {
        let (mut manager, listener) = managed("reports", None);
        manager.ready();
        assert_eq!(heard(&listener).unwrap(), "READY=1\n");
        manager.status("leader in term 3");
        assert_eq!(heard(&listener).unwrap(), "STATUS=leader in term 3\n");
        manager.reloading();
        let reloading = heard(&listener).unwrap();
        let time = reloading.strip_prefix("MONOTONIC_USEC=").unwrap();
        assert!(time.strip_suffix("\nRELOADING=1\n").unwrap().parse::<u64>().unwrap() > 0);
        manager.stopping();
        assert_eq!(heard(&listener).unwrap(), "STOPPING=1\n");
        manager.feed();
        assert_eq!((heard(&listener), manager.max_wait()), (None, None));
    }

    #[test]
    fn a_socket_may_have_a_path() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let listener = UnixDatagram::bind(&path).unwrap();
        ServiceManager::at(Some(path.as_os_str()), None).ready();
        assert_eq!(heard(&listener).unwrap(), "READY=1\n");
    }

    #[test]
    fn without_a_service_manager_nothing_is_kept_to_be_sent() {
        let mut manager = ServiceManager::at(None, Some(Duration::from_micros(1)));
        manager.ready();
        manager.feed();
        assert_eq!(manager.max_wait(), None);
    }

    #[test]
    fn what_a_full_socket_refuses_is_sent_later_with_its_latest_value() {
        let (mut manager, listener) = managed("full", None);
        let mut sent = 0;
        while manager.max_wait().is_none() {
            sent += 1;
            manager.status(&sent.to_string());
        }
        manager.ready();
        manager.status("the latest");
        assert_eq!(manager.max_wait(), Some(RETRY));
        for number in 1..sent {
            assert_eq!(heard(&listener), Some(format!("STATUS={number}\n")));
        }
        manager.feed();
        assert_eq!(heard(&listener).unwrap(), "READY=1\nSTATUS=the latest\n");
        assert_eq!((heard(&listener), manager.max_wait()), (None, None));
    }

    #[test]
    fn the_watchdog_is_fed_when_half_its_time_has_passed_and_not_while_it_is_off() {
        let hour = Duration::from_secs(3600);
        let (mut manager, listener) = managed("patient", Some(hour));
        manager.feed();
        assert_eq!(heard(&listener), None);
        assert!(manager.max_wait().unwrap() <= hour / 2);

        let (mut manager, listener) = managed("hungry", Some(Duration::from_micros(1)));
        while manager.max_wait() != Some(Duration::ZERO) {}
        manager.feed();
        assert_eq!(heard(&listener).unwrap(), "WATCHDOG=1\n");
        manager.watch(false);
        assert_eq!(heard(&listener).unwrap(), "WATCHDOG_USEC=0\n");
        manager.feed();
        assert_eq!((heard(&listener), manager.max_wait()), (None, None));
        manager.watch(true);
        assert_eq!(heard(&listener).unwrap(), "WATCHDOG_USEC=1\n");
    }

    #[test]
    fn the_watchdog_of_another_process_is_not_fed() {
        let text = |text: &str| Some(text.to_owned());
        let second = Some(Duration::from_secs(1));
        assert_eq!(watchdog(text("1000000"), None), second);
        assert_eq!(watchdog(text("1000000"), Some(process::id().to_string())), second);
        assert_eq!(watchdog(text("1000000"), text("1")), None);
        assert_eq!(watchdog(text("0"), None), None);
        assert_eq!(watchdog(text("soon"), None), None);
        assert_eq!(watchdog(None, None), None);
    }
}
