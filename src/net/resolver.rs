//! Resolves host names, and bridges slow or failing DNS. All clients and nodes in a process share
//! the answers.
//!
//! The system resolver can't be cancelled, so each lookup runs on its own thread. A name has at
//! most one lookup at a time. Its answer is kept even if every caller has given up, and stays in use
//! until a later lookup succeeds. An outdated answer is like an outdated address in raft.ini: the
//! handshake checks whom it leads to.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use raft_ops::config::Address;

/// The kind of every error of [`resolve`]. Connecting never fails with it, so it identifies the
/// cause in released types that only have a kind and a message.
pub const LOOKUP_FAILED: io::ErrorKind = io::ErrorKind::NotFound;

/// The minimum time between the end of a lookup and the next lookup of the same name.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// How long a lookup may take before callers use the previous answer instead.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);

/// How long before its deadline a caller stops waiting, at most. Otherwise the caller's own timer
/// could fire first, and report a timeout that doesn't name DNS.
const DEADLINE_MARGIN: Duration = Duration::from_millis(100);

/// Bounds the memory and the threads, since nodes can redirect a client to any name.
const MAX_NAMES: usize = 1024;

static RESOLVER: LazyLock<Arc<Resolver>> = LazyLock::new(|| {
    Resolver::new(LOOKUP_INTERVAL, |host| Ok((host, 0).to_socket_addrs()?.collect()))
});

/// Resolves `address` to IP addresses, in the order in which to try them.
///
/// A name is looked up at most once a second. While DNS is slow or fails, this returns its last
/// answer. A lookup continues after `deadline`, and a later call gets its answer.
///
/// # Errors
///
/// [`io::ErrorKind::NotFound`], if the name hasn't been resolved since the process started.
pub fn resolve(address: &Address, deadline: Instant) -> io::Result<Vec<SocketAddr>> {
    match address.host.parse::<IpAddr>() {
        Ok(ip) => Ok(vec![SocketAddr::new(ip, address.port)]),
        Err(_) => RESOLVER.resolve(address, deadline),
    }
}

type LookupFn = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

struct Resolver {
    lookup: Box<LookupFn>,
    lookup_interval: Duration,
    names: Mutex<BTreeMap<String, NameState>>,
    lookup_ended: Condvar,
}

#[derive(Default)]
struct NameState {
    /// The answer of the last successful lookup, if any.
    addresses: Vec<SocketAddr>,
    /// Why the last unsuccessful lookup failed.
    error: Option<String>,
    /// When the lookup in progress started.
    pending_since: Option<Instant>,
    last_ended_at: Option<Instant>,
}

impl NameState {
    fn record(&mut self, result: io::Result<Vec<SocketAddr>>) {
        (self.pending_since, self.last_ended_at) = (None, Some(Instant::now()));
        match result {
            Ok(addresses) if addresses.is_empty() => self.error = Some("no address".to_owned()),
            Ok(addresses) => self.addresses = addresses,
            Err(error) => self.error = Some(error.to_string()),
        }
    }

    fn answer(&self, address: &Address) -> io::Result<Vec<SocketAddr>> {
        if self.addresses.is_empty() {
            return Err(lookup_error(
                address,
                self.error.as_deref().unwrap_or("no answer in time"),
            ));
        }
        let mut addresses = self.addresses.clone();
        addresses.iter_mut().for_each(|resolved| resolved.set_port(address.port));
        Ok(addresses)
    }
}

impl Resolver {
    fn new(
        lookup_interval: Duration,
        lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Arc<Resolver> {
        let (names, lookup_ended) = Default::default();
        Arc::new(Resolver { lookup: Box::new(lookup), lookup_interval, names, lookup_ended })
    }

    fn resolve(
        self: &Arc<Self>,
        address: &Address,
        deadline: Instant,
    ) -> io::Result<Vec<SocketAddr>> {
        let (host, mut names) = (&address.host, self.lock());
        if !names.contains_key(host) && !make_room(&mut names) {
            return Err(lookup_error(address, "too many other lookups are in progress"));
        }
        let state = names.entry(host.clone()).or_default();
        let is_due = state.last_ended_at.is_none_or(|time| time.elapsed() >= self.lookup_interval);
        if state.pending_since.is_none() && is_due {
            self.start_lookup(host, state);
        }
        let Some(started_at) = state.pending_since else { return state.answer(address) };
        let remaining = deadline.saturating_duration_since(Instant::now());
        let timeout = if state.addresses.is_empty() {
            remaining - DEADLINE_MARGIN.min(remaining / 10)
        } else {
            // Leave time to connect.
            REFRESH_TIMEOUT.saturating_sub(started_at.elapsed()).min(remaining / 2)
        };
        let is_pending = |names: &mut BTreeMap<String, NameState>| {
            names.get(host).is_some_and(|state| state.pending_since == Some(started_at))
        };
        let waited = self.lookup_ended.wait_timeout_while(names, timeout, is_pending);
        let (names, _) = waited.unwrap_or_else(PoisonError::into_inner);
        names.get(host).unwrap_or(&NameState::default()).answer(address)
    }

    fn start_lookup(self: &Arc<Self>, host: &str, state: &mut NameState) {
        let (resolver, host) = (Arc::clone(self), host.to_owned());
        let look_up = move || {
            let result = (resolver.lookup)(&host);
            if let Some(state) = resolver.lock().get_mut(&host) {
                state.record(result);
            }
            resolver.lookup_ended.notify_all();
        };
        state.pending_since = Some(Instant::now());
        if let Err(error) = thread::Builder::new().name("name look-up".to_owned()).spawn(look_up) {
            state.record(Err(error));
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, NameState>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// If the table is full, forgets the name whose last lookup is the oldest. Returns false if all
/// names are being looked up.
fn make_room(names: &mut BTreeMap<String, NameState>) -> bool {
    if names.len() < MAX_NAMES {
        return true;
    }
    let idle = names.iter().filter(|(_, state)| state.pending_since.is_none());
    let oldest = idle.min_by_key(|(_, state)| state.last_ended_at).map(|(host, _)| host.clone());
    oldest.is_some_and(|host| names.remove(&host).is_some())
}

fn lookup_error(address: &Address, reason: &str) -> io::Error {
    io::Error::new(LOOKUP_FAILED, format!("the DNS lookup of {} failed: {reason}", address.host))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    const FOREVER: Duration = Duration::from_secs(600);

    /// A resolver whose lookups each wait for one result from the test.
    struct Fixture {
        resolver: Arc<Resolver>,
        results: Sender<io::Result<Vec<SocketAddr>>>,
    }

    impl Fixture {
        fn new(lookup_interval: Duration) -> Fixture {
            let (results, receiver) = channel();
            let receiver = Mutex::new(receiver);
            let lookup = move |_: &str| receiver.lock().unwrap().recv().unwrap_or(Ok(Vec::new()));
            Fixture { resolver: Resolver::new(lookup_interval, lookup), results }
        }

        fn resolve(&self, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
            let address = Address { host: "db".to_owned(), port: 3111 };
            self.resolver.resolve(&address, Instant::now() + timeout)
        }

        fn pending_since(&self) -> Option<Instant> {
            self.resolver.lock()["db"].pending_since
        }

        /// Ends the lookup in progress.
        fn finish(&self, result: io::Result<Vec<SocketAddr>>) {
            assert!(self.pending_since().is_some());
            self.results.send(result).unwrap();
            let Resolver { lookup_ended, .. } = &*self.resolver;
            let waited = lookup_ended.wait_timeout_while(self.resolver.lock(), FOREVER, |names| {
                names["db"].pending_since.is_some()
            });
            assert!(!waited.unwrap().1.timed_out());
        }
    }

    fn addresses(host: u8, port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([10, 0, 0, host], port))]
    }

    #[test]
    fn callers_share_a_slow_lookup_and_use_its_late_answer() {
        let dns = Fixture::new(FOREVER);
        let error = dns.resolve(Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), LOOKUP_FAILED);
        assert_eq!(error.to_string(), "the DNS lookup of db failed: no answer in time");
        let started_at = dns.pending_since();
        dns.resolve(Duration::from_millis(1)).unwrap_err();
        assert_eq!(dns.pending_since(), started_at);
        dns.finish(Ok(addresses(1, 0)));
        assert_eq!(dns.resolve(Duration::ZERO).unwrap(), addresses(1, 3111));
        assert_eq!(dns.pending_since(), None);
    }

    #[test]
    fn last_answer_is_used_until_a_lookup_succeeds() {
        let dns = Fixture::new(Duration::ZERO);
        dns.results.send(Ok(addresses(1, 0))).unwrap();
        assert_eq!(dns.resolve(FOREVER).unwrap(), addresses(1, 3111));
        for result in [Err(io::Error::other("down")), Ok(Vec::new()), Ok(addresses(2, 0))] {
            // This starts a lookup, which hangs.
            assert_eq!(dns.resolve(FOREVER).unwrap(), addresses(1, 3111));
            dns.finish(result);
        }
        assert_eq!(dns.resolve(Duration::ZERO).unwrap(), addresses(2, 3111));
    }

    #[test]
    fn failed_lookup_is_not_repeated_within_the_interval() {
        let dns = Fixture::new(FOREVER);
        dns.results.send(Err(io::Error::other("down"))).unwrap();
        dns.results.send(Ok(addresses(1, 0))).unwrap();
        for _ in 0..3 {
            let error = dns.resolve(FOREVER).unwrap_err();
            assert_eq!(error.to_string(), "the DNS lookup of db failed: down");
        }
    }

    #[test]
    fn full_table_forgets_only_names_without_a_lookup_in_progress() {
        let pending = || NameState { pending_since: Some(Instant::now()), ..NameState::default() };
        let mut names: BTreeMap<_, _> =
            (0..MAX_NAMES).map(|number| (number.to_string(), pending())).collect();
        assert!(!make_room(&mut names));
        names.get_mut("7").unwrap().record(Ok(addresses(1, 0)));
        assert!(make_room(&mut names) && !names.contains_key("7"));
    }
}
