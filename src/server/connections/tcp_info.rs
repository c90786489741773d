//! Reads the kernel's counters of a TCP connection, which `ss -ti` shows too.
//!
//! No dependency wraps the socket option `TCP_INFO`. The other source of these counters is a netlink
//! socket, which the node's systemd unit forbids.

use std::mem::{self, offset_of};
use std::os::fd::{AsFd, AsRawFd};

/// Totals since the connection was opened. They wrap around.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct TcpCounters {
    /// The segments with data, including retransmissions.
    pub(crate) segments_sent: u32,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_acked: u64,
    pub(crate) retransmissions: u32,
    /// The segments that the peer has reported as received twice (D-SACK). Their retransmission was
    /// needless: they were only late, or their acknowledgement was lost.
    pub(crate) duplicates: u32,
    /// The segments with data.
    pub(crate) segments_received: u32,
    pub(crate) bytes_received: u64,
}

/// Returns `None` if the kernel lacks any of the counters.
pub(crate) fn read_counters(socket: &impl AsFd) -> Option<TcpCounters> {
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: `tcp_info` consists of integers, so zeroes and any bytes that the kernel writes are a
    // valid value. The kernel writes at most `length` bytes, which is the size of `info`. Both
    // pointers are to local variables, and the descriptor is borrowed for the duration of the call.
    let (result, info) = unsafe {
        let mut info: libc::tcp_info = mem::zeroed();
        let (fd, value) = (socket.as_fd().as_raw_fd(), (&raw mut info).cast());
        (libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, value, &raw mut length), info)
    };
    let is_complete = length as usize > offset_of!(libc::tcp_info, tcpi_dsack_dups);
    (result == 0 && is_complete).then_some(TcpCounters {
        segments_sent: info.tcpi_data_segs_out,
        bytes_sent: info.tcpi_bytes_sent,
        bytes_acked: info.tcpi_bytes_acked,
        retransmissions: info.tcpi_total_retrans,
        duplicates: info.tcpi_dsack_dups,
        segments_received: info.tcpi_data_segs_in,
        bytes_received: info.tcpi_bytes_received,
    })
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn counters_show_what_a_connection_has_carried() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut receiver, _) = listener.accept().unwrap();
        sender.write_all(&[0; 100]).unwrap();
        receiver.read_exact(&mut [0; 100]).unwrap();
        let (sent, received) = (read_counters(&sender).unwrap(), read_counters(&receiver).unwrap());
        assert_eq!(sent.segments_sent - sent.retransmissions, 1);
        assert_eq!(sent.bytes_sent, 100 * u64::from(sent.segments_sent));
        assert_eq!((received.bytes_received, received.segments_sent), (100, 0));
    }

    #[test]
    fn other_sockets_have_no_counters() {
        assert_eq!(read_counters(&UnixStream::pair().unwrap().0), None);
    }
}
