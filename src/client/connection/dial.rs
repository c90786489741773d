//! Resolves a host name and opens a TCP connection, both under a deadline.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use raft_net::{LOOKUP_FAILED, resolve};
use raft_ops::config::Address;

/// Connects to `address`. If that fails, returns the error of the last IP address that was tried.
pub fn dial(address: &Address, deadline: Instant) -> io::Result<TcpStream> {
    connect(&resolve(address, deadline)?, deadline)
}

/// Connects to the first address that accepts. Each address gets an equal share of the remaining
/// time, so an unresponsive one leaves time for the others.
fn connect(addresses: &[SocketAddr], deadline: Instant) -> io::Result<TcpStream> {
    let mut last_error = io::Error::new(LOOKUP_FAILED, "the name has no address");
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
