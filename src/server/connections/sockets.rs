//! Sockets and their options.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use mio::net::{TcpListener, TcpStream};
use raft_ops::config::Address;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

/// How many connections the kernel queues until they are accepted.
const BACKLOG: i32 = 1024;

/// How long a starting node tries to look up its own host, and the pause after a failure.
pub(crate) const LOOK_UP_FOR: Duration = Duration::from_secs(30);
const LOOK_UP_PAUSE: Duration = Duration::from_secs(1);

/// How often a wait for a look-up checks for signals.
const GLANCE: Duration = Duration::from_millis(50);

/// How much unsent data the kernel holds for a connection. A low limit keeps the rest in the node's
/// own queues, where urgent frames can overtake.
const UNSENT_BYTES: u32 = 64 << 10;

/// An idle connection is probed this many times within its `ack_timeout`.
///
/// The count of lost probes that ends a connection, `TCP_KEEPCNT`, has no effect beside
/// `TCP_USER_TIMEOUT`: the kernel ends an idle connection when a probe is due, the one before had no
/// answer, and nothing was heard for the user timeout. So the probes must begin well before that.
const PROBES: u32 = 3;

/// The shortest interval between probes: the kernel counts whole seconds.
const SHORTEST_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest timeout, which leaves time for a second probe where the first one is lost.
const MIN_ACK_TIMEOUT: Duration = Duration::from_millis(2500);

/// Binds `addresses`, which all belong to one host name. No client can connect before [`listen`].
///
/// The first address that belongs to this machine must be free. The others are bound if possible: a
/// name may have addresses of a family that is disabled here. Returns also the addresses that are
/// in use.
pub(crate) fn bind(addresses: &[SocketAddr]) -> Result<(Vec<Socket>, Vec<Unbound>), Unbound> {
    let (mut bound, mut taken, mut elsewhere) = (Vec::new(), Vec::new(), None);
    for &address in addresses {
        let error = match bind_one(address, addresses.len() > 1) {
            Ok(socket) => {
                bound.push(socket);
                continue;
            }
            Err(error) => error,
        };
        let is_ours =
            matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied);
        let unbound = Unbound { address, error };
        match (is_ours, bound.is_empty()) {
            (true, true) => return Err(unbound),
            (true, false) => taken.push(unbound),
            (false, _) => elsewhere = elsewhere.or(Some(unbound)),
        }
    }
    match elsewhere {
        Some(unbound) if bound.is_empty() => Err(unbound),
        _ => Ok((bound, taken)),
    }
}

/// An address that couldn't be bound.
#[derive(Debug)]
pub(crate) struct Unbound {
    pub(crate) address: SocketAddr,
    pub(crate) error: io::Error,
}

fn bind_one(address: SocketAddr, is_one_of_many: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Allows a restart while connections of the previous process are still closing.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    if address.is_ipv6() && is_one_of_many {
        // Otherwise the IPv6 wildcard address would also take the IPv4 port.
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Starts to listen on the bound sockets.
pub(crate) fn listen(bound: Vec<Socket>) -> Result<Vec<(TcpListener, SocketAddr)>, io::Error> {
    let listen = |socket: Socket| {
        socket.listen(BACKLOG)?;
        let listener = TcpListener::from_std(socket.into());
        let address = listener.local_addr()?;
        Ok((listener, address))
    };
    bound.into_iter().map(listen).collect()
}

/// Looks up the addresses of this node's own host. The network of a machine that is booting may not
/// be up yet, so the first failure is reported to `tell`, and the look-up is repeated for
/// [`LOOK_UP_FOR`]. Returns `None` if `is_stop_requested` ends the wait.
pub(crate) fn look_up(
    address: &Address,
    mut is_stop_requested: impl FnMut() -> bool,
    mut tell: impl FnMut(&io::Error),
) -> Result<Option<Vec<SocketAddr>>, io::Error> {
    if let Ok(ip) = address.host.parse::<IpAddr>() {
        return Ok(Some(vec![SocketAddr::new(ip, address.port)]));
    }
    let (deadline, found) = (Instant::now() + LOOK_UP_FOR, spawn_lookup(address.clone())?);
    let mut last_error = None;
    loop {
        match found.recv_timeout(GLANCE) {
            Ok(Ok(addresses)) => return Ok(Some(addresses)),
            Ok(Err(error)) => {
                if last_error.is_none() {
                    tell(&error);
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

/// Looks up a host on a thread of its own, since one look-up may block for long. Repeats it until
/// it succeeds or the receiver is dropped.
fn spawn_lookup(address: Address) -> io::Result<Receiver<io::Result<Vec<SocketAddr>>>> {
    let (sender, found) = channel();
    let look = move || loop {
        let result = resolve(&address);
        let is_done = result.is_ok();
        if sender.send(result).is_err() || is_done {
            return;
        }
        thread::sleep(LOOK_UP_PAUSE);
    };
    thread::Builder::new().name("raft-names".to_owned()).spawn(look)?;
    Ok(found)
}

/// Looks up all addresses of a host, without duplicates.
fn resolve(address: &Address) -> io::Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for found in (address.host.as_str(), address.port).to_socket_addrs()? {
        if !addresses.contains(&found) {
            addresses.push(found);
        }
    }
    match addresses.is_empty() {
        true => Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address")),
        false => Ok(addresses),
    }
}

/// Starts to connect. The socket becomes writable when it is connected or has failed.
pub(crate) fn connect(address: SocketAddr, ack_timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    prepare(&stream, ack_timeout)?;
    Ok(stream)
}

/// Sets the options of a connection. It ends if sent data stays unacknowledged for `ack_timeout`. An idle
/// connection whose other side answers no probe ends about as soon.
pub(crate) fn prepare(stream: &TcpStream, ack_timeout: Duration) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    let ack_timeout = ack_timeout.max(MIN_ACK_TIMEOUT);
    let interval = (ack_timeout / PROBES).max(SHORTEST_INTERVAL);
    let keepalive = TcpKeepalive::new().with_time(interval).with_interval(interval);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(ack_timeout))?;
    socket.set_tcp_notsent_lowat(UNSENT_BYTES)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_node_listens_on_all_addresses_of_its_host_that_this_machine_has() {
        // The second address is from a block that is reserved for documentation.
        let addresses = ["127.0.0.1:0", "192.0.2.1:0", "127.0.0.2:0"];
        let addresses = addresses.map(|address| address.parse().expect("an address"));
        let (bound, taken) = bind(&addresses).expect("two can be bound");
        assert!(taken.is_empty(), "{taken:?}");
        let listeners = listen(bound).expect("they are free");
        assert_eq!(listeners.len(), 2);
        for (_, address) in &listeners {
            TcpStream::connect(address).expect("it listens");
        }
    }

    #[test]
    fn the_first_address_must_be_free_and_another_is_given_back() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let taken = taken.local_addr().map(|address| (taken, address)).expect("it is bound");
        let free = "127.0.0.2:0".parse().expect("an address");
        let refused = bind(&[taken.1, free]).expect_err("the first is taken");
        assert_eq!((refused.address, refused.error.kind()), (taken.1, io::ErrorKind::AddrInUse));
        let (bound, unbound) = bind(&[free, taken.1]).expect("the first is free");
        assert_eq!((bound.len(), unbound[0].address), (1, taken.1));
    }

    #[test]
    fn a_host_that_cannot_be_looked_up_is_told_of_and_a_signal_ends_the_wait() {
        let address = Address { host: "no-such-host.invalid".to_owned(), port: 3111 };
        let told = std::cell::Cell::new(0);
        let tell = |_: &io::Error| told.set(told.get() + 1);
        let found = look_up(&address, || told.get() > 0, tell).expect("it was told to stop");
        assert_eq!((found, told.get()), (None, 1));
    }

    /// How many probes in a row must be lost until the kernel ends an idle connection, and how long
    /// that takes: the rule of `tcp_keepalive_timer` in Linux where there is a user timeout.
    fn until_given_up(socket: &SockRef<'_>) -> (u32, Duration) {
        let timeout = socket.tcp_user_timeout().unwrap().unwrap();
        let (mut silence, mut lost) = (socket.tcp_keepalive_time().unwrap(), 0);
        while lost == 0 || silence < timeout {
            silence += socket.tcp_keepalive_interval().unwrap();
            lost += 1;
        }
        (lost, silence)
    }

    #[test]
    fn an_idle_connection_survives_a_lost_probe_and_a_dead_one_is_found_in_time() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let stream = super::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        for seconds in [2, 3, 5, 10, 30] {
            let ack_timeout = Duration::from_secs(seconds);
            prepare(&stream, ack_timeout).unwrap();
            let (lost, silence) = until_given_up(&SockRef::from(&stream));
            assert!(lost >= 2, "{lost} lost probes end it with a timeout of {seconds} s");
            assert!(silence <= ack_timeout * 3 / 2, "{silence:?} with a timeout of {seconds} s");
        }
    }
}
