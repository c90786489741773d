//! Resolves a host name and opens a TCP connection, both under a deadline.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use raft_ops::config::Address;

/// Connects to `address`. If that fails, returns the error of the last IP address that was tried.
pub fn dial(address: &Address, deadline: Instant) -> io::Result<TcpStream> {
    connect(&resolve(address, deadline)?, deadline)
}

/// Connects to the first address that accepts. Each address gets an equal share of the remaining
/// time, so an unresponsive one leaves time for the others.
fn connect(addresses: &[SocketAddr], deadline: Instant) -> io::Result<TcpStream> {
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for (address, untried_count) in addresses.iter().zip((1..=addresses.len() as u32).rev()) {
        match TcpStream::connect_timeout(address, time_until(deadline)? / untried_count) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Resolves `address` to IP addresses, in the order in which to try them.
///
/// The system resolver has no timeout, so it runs on a separate thread, which exits when the lookup
/// returns.
pub fn resolve(address: &Address, deadline: Instant) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = address.host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, address.port)]);
    }
    let (sender, receiver) = mpsc::channel();
    let (host, port) = (address.host.clone(), address.port);
    thread::Builder::new().name("name look-up".to_owned()).spawn(move || {
        let result = (host.as_str(), port).to_socket_addrs().map(Iterator::collect);
        // After the deadline, the receiver is gone.
        let _ = sender.send(result);
    })?;
    receiver.recv_timeout(time_until(deadline)?).unwrap_or_else(|_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, "looking up the name timed out"))
    })
}

/// The time until `deadline`, or an error if it has passed.
pub(crate) fn time_until(deadline: Instant) -> io::Result<Duration> {
    let remaining = deadline.saturating_duration_since(Instant::now());
    if remaining.is_zero() { Err(io::Error::from(io::ErrorKind::TimedOut)) } else { Ok(remaining) }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use socket2::{Domain, Socket, Type};

    use super::*;

    #[test]
    fn unresponsive_address_leaves_time_for_the_next() {
        // Once the accept backlog is full, the kernel ignores further connection attempts.
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).unwrap();
        socket.listen(0).unwrap();
        let unresponsive = socket.local_addr().unwrap().as_socket().unwrap();
        let timeout = Duration::from_millis(50);
        let mut backlog = Vec::new();
        while let Ok(stream) = TcpStream::connect_timeout(&unresponsive, timeout) {
            backlog.push(stream);
        }
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let reachable = listener.local_addr().unwrap();
        let deadline = Instant::now() + Duration::from_secs(2);
        let stream = connect(&[unresponsive, reachable], deadline).unwrap();
        assert_eq!(stream.peer_addr().unwrap(), reachable);
    }
}
