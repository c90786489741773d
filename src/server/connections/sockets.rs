//! TCP socket setup: name resolution, binding, connecting and socket options.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use mio::net::{TcpListener, TcpStream};
use raft_ops::config::Address;
use raft_wire::SourceAddresses;
use rustix::io::Errno;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

/// How many connections the kernel queues until they are accepted.
const BACKLOG: i32 = 1024;

/// How long a starting node tries to resolve its own host name, and the delay between attempts.
pub(crate) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
const RESOLVE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How often to check for signals while waiting for name resolution.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How much unsent data the kernel holds for a connection. A low limit keeps the rest in the node's
/// own queues, where urgent frames can overtake.
const MAX_UNSENT_BYTES: u32 = 64 << 10;

/// An idle connection is probed this many times within its `ack_timeout`.
///
/// `TCP_KEEPCNT` has no effect when `TCP_USER_TIMEOUT` is set. Instead, the kernel drops an idle
/// connection when a probe is due, the previous probe is unacknowledged, and nothing has been
/// received for the user timeout. So probing must start well before that timeout.
const KEEPALIVE_PROBES: u32 = 3;

/// The kernel measures keepalive intervals in whole seconds.
const MIN_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Leaves time for a second probe if the first one is lost.
const MIN_ACK_TIMEOUT: Duration = Duration::from_millis(2500);

/// Binds `addresses`, which all belong to one host name. No client can connect before [`listen`].
///
/// The first address that belongs to this host must be free. The rest are bound if possible, since
/// a name may resolve to an address family that is disabled here. Returns the bound sockets, and
/// the errors for addresses that are in use.
pub(crate) fn bind(addresses: &[SocketAddr]) -> Result<(Vec<Socket>, Vec<BindError>), BindError> {
    let (mut sockets, mut in_use, mut non_local_error) = (Vec::new(), Vec::new(), None);
    for &address in addresses {
        let error = match bind_one(address, addresses.len() > 1) {
            Ok(socket) => {
                sockets.push(socket);
                continue;
            }
            Err(error) => error,
        };
        let is_local =
            matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied);
        let bind_error = BindError { address, error };
        match (is_local, sockets.is_empty()) {
            (true, true) => return Err(bind_error),
            (true, false) => in_use.push(bind_error),
            (false, _) => non_local_error = non_local_error.or(Some(bind_error)),
        }
    }
    match non_local_error {
        Some(bind_error) if sockets.is_empty() => Err(bind_error),
        _ => Ok((sockets, in_use)),
    }
}

/// An address that couldn't be bound.
#[derive(Debug)]
pub(crate) struct BindError {
    pub(crate) address: SocketAddr,
    pub(crate) error: io::Error,
}

fn bind_one(address: SocketAddr, has_other_addresses: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Allows a restart while connections of the previous process are still closing.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    if address.is_ipv6() && has_other_addresses {
        // Otherwise the IPv6 wildcard address would also take the IPv4 port.
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Starts listening on the bound sockets.
pub(crate) fn listen(sockets: Vec<Socket>) -> Result<Vec<(TcpListener, SocketAddr)>, io::Error> {
    let listen = |socket: Socket| {
        socket.listen(BACKLOG)?;
        let listener = TcpListener::from_std(socket.into());
        let address = listener.local_addr()?;
        Ok((listener, address))
    };
    sockets.into_iter().map(listen).collect()
}

/// Resolves this node's own host name. The network may not be up yet while the host is booting, so
/// the first failure is passed to `on_first_error`, and resolution is retried for
/// [`RESOLVE_TIMEOUT`]. Returns `None` if `is_stop_requested` interrupts the wait.
pub(crate) fn resolve_with_retry(
    address: &Address,
    mut is_stop_requested: impl FnMut() -> bool,
    mut on_first_error: impl FnMut(&io::Error),
) -> Result<Option<Vec<SocketAddr>>, io::Error> {
    if let Ok(ip) = address.host.parse::<IpAddr>() {
        return Ok(Some(vec![SocketAddr::new(ip, address.port)]));
    }
    let (deadline, receiver) = (Instant::now() + RESOLVE_TIMEOUT, spawn_resolver(address.clone())?);
    let mut last_error = None;
    loop {
        match receiver.recv_timeout(SIGNAL_POLL_INTERVAL) {
            Ok(Ok(addresses)) => return Ok(Some(addresses)),
            Ok(Err(error)) => {
                if last_error.is_none() {
                    on_first_error(&error);
                }
                last_error = Some(error);
            }
            Err(_) => {}
        }
        if is_stop_requested() {
            return Ok(None);
        }
        if Instant::now() >= deadline {
            return Err(last_error.unwrap_or_else(|| io::ErrorKind::TimedOut.into()));
        }
    }
}

/// Resolves a host name on a dedicated thread, since a lookup may block for a long time. Retries
/// until it succeeds or the receiver is dropped.
fn spawn_resolver(address: Address) -> io::Result<Receiver<io::Result<Vec<SocketAddr>>>> {
    let (sender, receiver) = channel();
    let resolve_loop = move || loop {
        let result = resolve(&address);
        let is_resolved = result.is_ok();
        if sender.send(result).is_err() || is_resolved {
            return;
        }
        thread::sleep(RESOLVE_RETRY_DELAY);
    };
    thread::Builder::new().name("raft-names".to_owned()).spawn(resolve_loop)?;
    Ok(receiver)
}

/// Resolves a host name to all its addresses, without duplicates.
fn resolve(address: &Address) -> io::Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for socket_addr in (address.host.as_str(), address.port).to_socket_addrs()? {
        if !addresses.contains(&socket_addr) {
            addresses.push(socket_addr);
        }
    }
    if addresses.is_empty() {
        Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"))
    } else {
        Ok(addresses)
    }
}

/// Returns an address of this node from which `remote` can be dialed, unless the kernel would
/// choose one anyway. A node that listens on a wildcard address uses those of its `advertised` host.
pub(crate) fn own_source_ip(
    listeners: &[TcpListener],
    advertised: &Address,
    remote: SocketAddr,
) -> Option<IpAddr> {
    // A connection within this host crosses no network.
    if remote.ip().is_loopback() {
        return None;
    }
    let mut own: Vec<SocketAddr> = listeners.iter().flat_map(TcpListener::local_addr).collect();
    if own.iter().any(|address| address.ip().is_unspecified()) {
        // This deadline never blocks. The answer of a new lookup serves the next dial.
        own = raft_net::resolve(advertised, Instant::now()).ok()?;
    }
    let kernel_ip = default_source_ip(remote);
    let mut own_ips = own.iter().map(SocketAddr::ip).filter(|ip| !ip.is_loopback());
    if own_ips.clone().any(|ip| Some(ip) == kernel_ip) {
        return None;
    }
    own_ips.find(|ip| ip.is_ipv4() == remote.is_ipv4() && routed_source_ip(*ip, remote).is_some())
}

/// Whether `ip` belongs to this host. Binding it would prove nothing with `ip_nonlocal_bind`.
pub(crate) fn is_this_host(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    // The port plays no part, but must not be 0.
    ip.is_loopback() || default_source_ip(SocketAddr::new(ip, 1)) == Some(ip)
}

/// The addresses from which this host reaches the other end of `stream`, unless that is loopback.
pub(crate) fn source_addresses(stream: &TcpStream) -> Option<SourceAddresses> {
    let mut remote = stream.peer_addr().ok()?;
    remote.set_ip(remote.ip().to_canonical());
    if remote.ip().is_loopback() {
        return None;
    }
    let connection = stream.local_addr().ok()?.ip().to_canonical();
    Some(SourceAddresses { connection, default: default_source_ip(remote)? })
}

/// The source address that the kernel chooses for packets to `remote`.
fn default_source_ip(remote: SocketAddr) -> Option<IpAddr> {
    let any_ip: IpAddr =
        if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    routed_source_ip(any_ip, remote)
}

/// The source address of packets to `remote` from a socket that is bound to `local`. `None` if
/// `local` doesn't belong to this host, as behind NAT, or if there is no route. Nothing is sent.
fn routed_source_ip(local: IpAddr, remote: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((local, 0)).ok()?;
    socket.connect(remote).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Starts connecting, from `source` if given. The socket becomes writable when the attempt succeeds
/// or fails.
pub(crate) fn connect(
    address: SocketAddr,
    source: Option<IpAddr>,
    ack_timeout: Duration,
) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    if let Some(source) = source {
        socket.bind(&SocketAddr::new(source, 0).into())?;
    }
    match socket.connect(&address.into()) {
        Err(error) if Errno::from_io_error(&error) != Some(Errno::INPROGRESS) => return Err(error),
        _ => {}
    }
    let stream = TcpStream::from_std(socket.into());
    configure_stream(&stream, ack_timeout)?;
    Ok(stream)
}

/// Sets the socket options of a connection. The kernel drops the connection if sent data stays
/// unacknowledged for `ack_timeout`, or after about as long if it is idle and keepalive probes go
/// unacknowledged.
pub(crate) fn configure_stream(stream: &TcpStream, ack_timeout: Duration) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    let ack_timeout = ack_timeout.max(MIN_ACK_TIMEOUT);
    let interval = (ack_timeout / KEEPALIVE_PROBES).max(MIN_KEEPALIVE_INTERVAL);
    let keepalive = TcpKeepalive::new().with_time(interval).with_interval(interval);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(ack_timeout))?;
    socket.set_tcp_notsent_lowat(MAX_UNSENT_BYTES)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn listens_on_all_local_addresses() {
        // The second address is from a block that is reserved for documentation.
        let addresses = ["127.0.0.1:0", "192.0.2.1:0", "127.0.0.2:0"];
        let addresses = addresses.map(|address| address.parse().expect("the address is valid"));
        let (sockets, in_use) = bind(&addresses).expect("two addresses are local");
        assert!(in_use.is_empty(), "{in_use:?}");
        let listeners = listen(sockets).expect("the ports are free");
        assert_eq!(listeners.len(), 2);
        for (_, address) in &listeners {
            TcpStream::connect(address).expect("the socket is listening");
        }
    }

    #[test]
    fn connects_from_the_given_source() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let source = IpAddr::from([127, 0, 0, 2]);
        let _stream =
            connect(listener.local_addr().unwrap(), Some(source), Duration::ZERO).unwrap();
        assert_eq!(listener.accept().unwrap().1.ip(), source);
    }

    #[test]
    fn address_in_use_is_fatal_only_if_it_is_first() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let in_use = listener.local_addr().expect("the listener is bound");
        let free = "127.0.0.2:0".parse().expect("the address is valid");
        let bind_error = bind(&[in_use, free]).expect_err("the first address is in use");
        assert_eq!(
            (bind_error.address, bind_error.error.kind()),
            (in_use, io::ErrorKind::AddrInUse)
        );
        let (sockets, errors) = bind(&[free, in_use]).expect("the first address is free");
        assert_eq!((sockets.len(), errors[0].address), (1, in_use));
    }

    #[test]
    fn resolve_failure_is_reported_and_stop_request_ends_retries() {
        let address = Address { host: "no-such-host.invalid".to_owned(), port: 3111 };
        let error_count = std::cell::Cell::new(0);
        let on_first_error = |_: &io::Error| error_count.set(error_count.get() + 1);
        let addresses = resolve_with_retry(&address, || error_count.get() > 0, on_first_error)
            .expect("a stop request is not an error");
        assert_eq!((addresses, error_count.get()), (None, 1));
    }

    /// Returns how many consecutive probes must be lost before the kernel drops an idle connection,
    /// and how long that takes. Mirrors Linux's `tcp_keepalive_timer` with a user timeout set.
    fn simulate_keepalive_timeout(socket: &SockRef<'_>) -> (u32, Duration) {
        let timeout = socket.tcp_user_timeout().unwrap().unwrap();
        let (mut idle_time, mut lost_probes) = (socket.tcp_keepalive_time().unwrap(), 0);
        while lost_probes == 0 || idle_time < timeout {
            idle_time += socket.tcp_keepalive_interval().unwrap();
            lost_probes += 1;
        }
        (lost_probes, idle_time)
    }

    #[test]
    fn keepalive_tolerates_a_lost_probe_and_detects_a_dead_peer_in_time() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let stream = super::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        for seconds in [2, 3, 5, 10, 30] {
            let ack_timeout = Duration::from_secs(seconds);
            configure_stream(&stream, ack_timeout).unwrap();
            let (lost_probes, idle_time) = simulate_keepalive_timeout(&SockRef::from(&stream));
            assert!(
                lost_probes >= 2,
                "dropped after {lost_probes} lost probes with a timeout of {seconds} s"
            );
            assert!(
                idle_time <= ack_timeout * 3 / 2,
                "{idle_time:?} with a timeout of {seconds} s"
            );
        }
    }
}
