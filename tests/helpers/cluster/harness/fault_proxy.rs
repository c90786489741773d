//! TCP proxies between the members of a cluster that can delay traffic or drop selected messages.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use raft_model::{
    AppendEntries, ByteReader, Configuration, EntryKind, EntryRef, MessageBody, NodeId,
};
use raft_wire::{
    ConnectionKind, DecodedFrame, FrameReader, Hello, HelloReply, TrafficKind, WireError,
};

const ETHERNET_MTU: usize = 1500;

/// How long the kernel retransmits a node's data before it drops the connection.
const ACK_TIMEOUT: Duration = Duration::from_millis(2500);

/// Selects the messages that a proxy drops. Everything after a match on the same connection is
/// dropped too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DropRule {
    /// The configuration that starts a membership change.
    PreparedConfig,
    /// The joint configuration, which has two sets of voters.
    JointConfig,
    /// The configuration that completes a membership change.
    FinalConfig,
    /// Any entry for this node.
    EntriesFor(u16),
    /// Entries for this node that don't fit into one Ethernet frame, as on a path with too small an
    /// MTU. The connection then times out.
    LargeEntriesFor(u16),
    /// Everything that this node sends to other members.
    From(u16),
    /// Everything that these two members send to each other.
    Between(u16, u16),
}

/// Controls all proxies of a cluster.
#[derive(Clone, Default)]
pub struct FaultInjector(Arc<Mutex<FaultState>>);

#[derive(Default)]
struct FaultState {
    drop_rule: Option<DropRule>,
    /// The sender of the last message that matched the rule.
    dropped_sender: Option<u16>,
    delay: Duration,
}

impl FaultInjector {
    /// Starts a proxy for a node. The proxy listens on the node's advertised `address`, and
    /// forwards connections to `target`, where the node really listens.
    pub fn start_proxy(&self, address: (IpAddr, u16), target: (IpAddr, u16)) -> FaultProxy {
        let listener = TcpListener::bind(address).expect("failed to bind the node's address");
        let (injector, stop) = (self.clone(), Arc::new(AtomicBool::default()));
        let proxy = FaultProxy { address, is_stopped: Arc::clone(&stop) };
        thread::spawn(move || {
            while let Ok((inbound, _)) = listener.accept()
                && !stop.load(Ordering::Relaxed)
            {
                // If the node isn't running, the connection is closed.
                let Ok(target) = TcpStream::connect(target) else { continue };
                injector.spawn_forwarders(&inbound, &target);
            }
        });
        proxy
    }

    /// Drops the messages that match `rule` from now on, or none if it is `None`.
    pub fn set_drop_rule(&self, rule: Option<DropRule>) {
        let mut state = self.state();
        (state.drop_rule, state.dropped_sender) = (rule, None);
    }

    /// Delays all forwarded traffic from now on.
    pub fn set_delay(&self, delay: Duration) {
        self.state().delay = delay;
    }

    /// The node whose message was dropped, if any.
    pub fn dropped_sender(&self) -> Option<u16> {
        self.state().dropped_sender
    }

    /// Forwards both directions of a connection, each on its own thread, until it ends.
    fn spawn_forwarders(&self, inbound: &TcpStream, target: &TcpStream) {
        let readers = [FrameReader::inbound(), FrameReader::outbound(ConnectionKind::Peer)];
        for (reader, (from, to)) in readers.into_iter().zip([(inbound, target), (target, inbound)])
        {
            let clone_stream =
                |stream: &TcpStream| stream.try_clone().expect("failed to clone the socket");
            let (from, to, injector) = (clone_stream(from), clone_stream(to), self.clone());
            let decoder =
                StreamDecoder { reader, sender: None, recipient: None, is_disabled: false };
            thread::spawn(move || {
                let _ = injector.forward(decoder, &from, &to);
                let _ = from.shutdown(Shutdown::Both);
                let _ = to.shutdown(Shutdown::Both);
            });
        }
    }

    /// Forwards messages until one matches the drop rule.
    fn forward(
        &self,
        mut decoder: StreamDecoder,
        mut from: &TcpStream,
        mut to: &TcpStream,
    ) -> io::Result<()> {
        let mut chunk = vec![0; 64 << 10];
        loop {
            let length = from.read(&mut chunk)?;
            if length == 0 {
                return Ok(());
            }
            if let Some(rule) = self.matching_rule(&mut decoder, &chunk[..length]) {
                if matches!(rule, DropRule::LargeEntriesFor(_)) {
                    thread::sleep(ACK_TIMEOUT); // delays a link
                    return Ok(());
                }
                // The connection stays open, as if the network had lost the messages.
                return io::copy(&mut from, &mut io::sink()).map(drop);
            }
            let delay = self.state().delay;
            thread::sleep(delay); // delays a link
            to.write_all(&chunk[..length])?;
        }
    }

    fn matching_rule(&self, decoder: &mut StreamDecoder, bytes: &[u8]) -> Option<DropRule> {
        let appends = decoder.decode_appends(bytes);
        let mut state = self.state();
        let matches_append =
            |rule: DropRule| appends.iter().any(|append| rule.matches(append, decoder.recipient));
        let matches_link = |rule: DropRule| match (rule, decoder.sender.zip(decoder.recipient)) {
            (DropRule::From(node), Some((from, _))) => from == node,
            (DropRule::Between(a, b), Some(link)) => link == (a, b) || link == (b, a),
            _ => false,
        };
        let rule = state.drop_rule.filter(|&rule| matches_append(rule) || matches_link(rule))?;
        state.dropped_sender = decoder.sender;
        Some(rule)
    }

    fn state(&self) -> MutexGuard<'_, FaultState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The proxy in front of one node. It stops accepting connections when dropped.
pub struct FaultProxy {
    address: (IpAddr, u16),
    is_stopped: Arc<AtomicBool>,
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        // Wake the thread, which is blocked in `accept`.
        let _ = TcpStream::connect(self.address);
    }
}

/// Decodes one direction of a connection between members.
struct StreamDecoder {
    reader: FrameReader,
    sender: Option<u16>,
    recipient: Option<u16>,
    /// Set if the connection isn't between two members, or can't be decoded.
    is_disabled: bool,
}

impl StreamDecoder {
    /// Consumes the next bytes of the stream, and returns the AppendEntries messages that they
    /// complete.
    fn decode_appends(&mut self, mut bytes: &[u8]) -> Vec<AppendEntries> {
        let mut appends = Vec::new();
        while !bytes.is_empty() && !self.is_disabled {
            self.reader.fill(&mut bytes, usize::MAX).expect("reading from a slice can't fail");
            if self.decode_buffered(&mut appends).is_err() {
                self.is_disabled = true;
            }
        }
        appends
    }

    fn decode_buffered(&mut self, appends: &mut Vec<AppendEntries>) -> Result<(), WireError> {
        if self.sender.is_none() {
            // The handshake names both ends. An inbound reader allows no traffic until it has read
            // the hello, while an outbound reader starts with the hello reply.
            let (peer_info, to) = match self.reader.traffic() {
                TrafficKind::Nothing => match self.reader.read_hello()? {
                    Some(Hello { party: peer_info, to, .. }) => (peer_info, to),
                    None => return Ok(()),
                },
                _ => match self.reader.read_hello_reply()? {
                    Some(HelloReply { party: peer_info, to, .. }) => (peer_info, to),
                    None => return Ok(()),
                },
            };
            self.sender = peer_info.member.map(|member| member.id.number());
            self.recipient = to.id.map(NodeId::number);
            self.is_disabled = self.sender.is_none() || self.recipient.is_none();
        }
        while !self.is_disabled
            && let Some(frame) = self.reader.next_frame()?
        {
            if let DecodedFrame::Message { body: MessageBody::Append(append), .. } =
                frame.decode()?
            {
                appends.push(append);
            }
        }
        Ok(())
    }
}

impl DropRule {
    fn matches(self, append: &AppendEntries, recipient: Option<u16>) -> bool {
        let mut entries = append.batch.iter().flat_map(|batch| batch.iter());
        match self {
            DropRule::EntriesFor(node) => recipient == Some(node) && entries.next().is_some(),
            DropRule::LargeEntriesFor(node) => {
                recipient == Some(node) && entries.any(|entry| entry.payload().len() > ETHERNET_MTU)
            }
            rule => entries.any(|entry| DropRule::for_config_entry(entry) == Some(rule)),
        }
    }

    /// Returns the rule for the membership change step that `entry` starts, if it is a
    /// configuration entry.
    fn for_config_entry(entry: EntryRef<'_>) -> Option<DropRule> {
        if entry.kind() != EntryKind::CONFIGURATION {
            return None;
        }
        let mut reader = ByteReader::new(entry.payload());
        let configuration =
            Configuration::decode(&mut reader).expect("invalid configuration entry");
        Some(match (configuration.is_joint(), configuration.is_prepared()) {
            (true, _) => DropRule::JointConfig,
            (_, true) => DropRule::PreparedConfig,
            _ => DropRule::FinalConfig,
        })
    }
}
