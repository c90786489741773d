//! The finite bandwidth of a host's outgoing link. As with TCP, the connections that have data to
//! send get equal shares: they take turns to send one packet each.
//!
//! A segment waits for the link after its network delay instead of before it. The receiver can't
//! tell the difference, and a crash cancels segments in the same way with and without a limit.

use std::mem::take;

use super::{Network, NetworkEvent, SocketOwner};

/// The most that a connection sends in one turn. Real packets are smaller, but need more events.
const PACKET_BYTES: usize = 4096;

/// The limits of each host's outgoing link. Clients have none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EgressLimit {
    pub(crate) nanos_per_byte: u64,
    /// How many undelivered bytes a socket holds before a write would block.
    pub(crate) send_buffer_bytes: usize,
}

impl Network {
    /// Delivers a segment once the sender's link has carried it.
    pub(super) fn transmit(&mut self, connection_id: usize, direction: usize, bytes: Box<[u8]>) {
        let Some(connection) = &mut self.connections[connection_id] else { return };
        let pipe = &mut connection.pipes[direction];
        let is_waiting = !pipe.unsent.is_empty();
        let host_id = match connection.sockets[direction].owner {
            SocketOwner::Host(host_id) if is_waiting || self.egress_limit.is_some() => host_id,
            _ => return self.on_data(connection_id, direction, bytes),
        };
        pipe.unsent.extend(bytes.iter());
        if !is_waiting {
            let senders = &mut self.hosts[host_id].senders;
            senders.push_back((connection_id, direction));
            if senders.len() == 1 {
                self.start_packet(host_id);
            }
        }
    }

    /// Delivers a FIN after all the data before it.
    pub(super) fn transmit_fin(&mut self, connection_id: usize, direction: usize) {
        let Some(connection) = &mut self.connections[connection_id] else { return };
        let pipe = &mut connection.pipes[direction];
        pipe.is_fin_unsent = !pipe.unsent.is_empty();
        if !pipe.is_fin_unsent {
            self.on_fin(connection_id, direction);
        }
    }

    /// Starts to send a packet of the connection whose turn it is.
    fn start_packet(&mut self, host_id: usize) {
        let Some(&(connection_id, direction)) = self.hosts[host_id].senders.front() else { return };
        let connection = self.connections[connection_id].as_ref();
        let unsent = connection.map_or(0, |connection| connection.pipes[direction].unsent.len());
        let len = unsent.min(PACKET_BYTES);
        let duration = self.egress_limit.map_or(0, |limit| len as u64 * limit.nanos_per_byte);
        self.scheduled_events.push((self.now + duration, NetworkEvent::Packet { host_id, len }));
    }

    /// Delivers the packet that a host's link has carried, and starts the next one.
    pub(super) fn on_packet(&mut self, host_id: usize, len: usize) {
        let senders = &mut self.hosts[host_id].senders;
        let (connection_id, direction) = senders.pop_front().expect("a packet has a sender");
        if let Some(connection) = &mut self.connections[connection_id] {
            let pipe = &mut connection.pipes[direction];
            let bytes = pipe.unsent.drain(..len).collect();
            if !pipe.unsent.is_empty() {
                senders.push_back((connection_id, direction));
            }
            let has_fin = pipe.unsent.is_empty() && take(&mut pipe.is_fin_unsent);
            self.on_data(connection_id, direction, bytes);
            if has_fin {
                self.on_fin(connection_id, direction);
            }
        }
        self.start_packet(host_id);
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use super::super::tests::{reliable_network, run_until};
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const SEND_BUFFER_BYTES: usize = 100_000;

    /// Returns a network with links of 100 KB a second, and two connections from host 0 to host 1.
    fn slow_network() -> (Network, [usize; 2]) {
        let mut network = reliable_network();
        let limit = EgressLimit { nanos_per_byte: 10_000, send_buffer_bytes: SEND_BUFFER_BYTES };
        network.egress_limit = Some(limit);
        let ids = [(); 2].map(|()| network.dial(SocketOwner::Host(0), 1, SECOND).unwrap());
        run_until(&mut network, SECOND);
        (network, ids)
    }

    fn write(network: &mut Network, connection_id: usize, len: usize) -> Option<usize> {
        network.write(connection_id, 0, &[IoSlice::new(&vec![0; len])]).ok()
    }

    fn read(network: &mut Network, connection_id: usize) -> Option<usize> {
        network.read(connection_id, 1, &mut vec![0; 2 * SEND_BUFFER_BYTES]).ok()
    }

    #[test]
    fn connections_share_the_link_and_block_when_their_buffers_are_full() {
        let (mut network, ids) = slow_network();
        for id in ids {
            assert_eq!(write(&mut network, id, 2 * SEND_BUFFER_BYTES), Some(SEND_BUFFER_BYTES));
            assert_eq!(write(&mut network, id, 1), None);
        }
        run_until(&mut network, 2 * SECOND);
        for id in ids {
            assert_eq!(read(&mut network, id), Some(12 * PACKET_BYTES));
            assert_eq!(write(&mut network, id, SEND_BUFFER_BYTES), Some(12 * PACKET_BYTES));
        }
    }

    #[test]
    fn end_of_stream_follows_the_data_that_waits_for_the_link() {
        let (mut network, [id, _]) = slow_network();
        write(&mut network, id, PACKET_BYTES);
        network.close(id, 0);
        run_until(&mut network, SECOND + SECOND / 100);
        assert_eq!(read(&mut network, id), None);
        run_until(&mut network, 2 * SECOND);
        assert_eq!([(); 2].map(|()| read(&mut network, id)), [Some(PACKET_BYTES), Some(0)]);
    }
}
