//! Taps: proxies between the members of a cluster that can withhold certain messages.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use raft_model::{Append, Body, ByteReader, Configuration, EntryKind, EntryRef, NodeId};
use raft_wire::{FrameReader, Hello, HelloAnswer, Incoming, Purpose, Traffic, WireError};

/// What a tap withholds, together with everything after it on the same connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Withheld {
    /// The configuration that begins a change of voters.
    Prepared,
    /// The joint configuration, which has two sets of voters.
    Joint,
    /// The configuration that ends a change.
    Over,
    /// Any entry for this node.
    EntriesFor(u16),
    /// Everything that this node sends to other members.
    From(u16),
    /// Everything that these two members send to each other.
    Between(u16, u16),
}

/// All taps of a cluster.
#[derive(Clone, Default)]
pub struct Taps(Arc<Mutex<Heard>>);

#[derive(Default)]
struct Heard {
    withhold: Option<Withheld>,
    /// The sender of a message that was withheld.
    from: Option<u16>,
    delay: Duration,
}

impl Taps {
    /// Forwards connections to a node in both directions. The tap has the node's address, and the
    /// node listens on another one.
    pub fn tap(&self, address: (IpAddr, u16), target: (IpAddr, u16)) -> Tap {
        let listener = TcpListener::bind(address).expect("the port is free");
        let (taps, stop) = (self.clone(), Arc::new(AtomicBool::default()));
        let tap = Tap { address, stop: Arc::clone(&stop) };
        thread::spawn(move || {
            while let Ok((call, _)) = listener.accept()
                && !stop.load(Ordering::Relaxed)
            {
                // If the node isn't running, the connection is closed.
                let Ok(target) = TcpStream::connect(target) else { continue };
                taps.carry(&call, &target);
            }
        });
        tap
    }

    /// Withholds this from now on, or nothing if it is `None`. Withheld messages are lost.
    pub fn withhold(&self, withhold: Option<Withheld>) {
        let mut heard = self.heard();
        (heard.withhold, heard.from) = (withhold, None);
    }

    /// Forwards everything so much later from now on.
    pub fn delay(&self, delay: Duration) {
        self.heard().delay = delay;
    }

    /// The node whose message was withheld, if there was one.
    pub fn withheld_from(&self) -> Option<u16> {
        self.heard().from
    }

    /// Forwards both directions of a connection, each on its own thread, until it ends.
    fn carry(&self, call: &TcpStream, target: &TcpStream) {
        let readers = [FrameReader::accepting(), FrameReader::calling(Purpose::Peer)];
        for (reader, (from, to)) in readers.into_iter().zip([(call, target), (target, call)]) {
            let own = |stream: &TcpStream| stream.try_clone().expect("a file descriptor");
            let (from, to, taps) = (own(from), own(to), self.clone());
            let ear = Ear { reader, speaks: None, hears: None, is_deaf: false };
            thread::spawn(move || {
                let _ = taps.listen(ear, &from, &to);
                let _ = from.shutdown(Shutdown::Both);
                let _ = to.shutdown(Shutdown::Both);
            });
        }
    }

    /// Forwards messages until one is to be withheld.
    fn listen(&self, mut ear: Ear, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        let mut chunk = vec![0; 64 << 10];
        loop {
            let length = from.read(&mut chunk)?;
            if length == 0 {
                return Ok(());
            }
            if self.is_withheld(&mut ear, &chunk[..length]) {
                // The connection stays open, as if the network had lost the messages.
                return io::copy(&mut from, &mut io::sink()).map(drop);
            }
            let delay = self.heard().delay;
            thread::sleep(delay); // delays a link
            to.write_all(&chunk[..length])?;
        }
    }

    fn is_withheld(&self, ear: &mut Ear, bytes: &[u8]) -> bool {
        let appends = ear.appends_in(bytes);
        let mut heard = self.heard();
        let is_in = |what: Withheld| appends.iter().any(|append| what.is_in(append, ear.hears));
        let is_cut = |what: Withheld| match (what, ear.speaks.zip(ear.hears)) {
            (Withheld::From(node), Some((from, _))) => from == node,
            (Withheld::Between(a, b), Some(link)) => link == (a, b) || link == (b, a),
            _ => false,
        };
        let is_withheld = heard.withhold.is_some_and(|what| is_in(what) || is_cut(what));
        if is_withheld {
            heard.from = ear.speaks;
        }
        is_withheld
    }

    fn heard(&self) -> MutexGuard<'_, Heard> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The tap at the address of a node.
pub struct Tap {
    address: (IpAddr, u16),
    stop: Arc<AtomicBool>,
}

impl Drop for Tap {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        // The thread is waiting for a connection.
        let _ = TcpStream::connect(self.address);
    }
}

/// Decodes one direction of a connection between members.
struct Ear {
    reader: FrameReader,
    speaks: Option<u16>,
    hears: Option<u16>,
    /// The sender isn't a member.
    is_deaf: bool,
}

impl Ear {
    fn appends_in(&mut self, mut bytes: &[u8]) -> Vec<Append> {
        let mut appends = Vec::new();
        while !bytes.is_empty() && !self.is_deaf {
            self.reader.fill(&mut bytes, usize::MAX).expect("memory can be read");
            if self.take(&mut appends).is_err() {
                self.is_deaf = true;
            }
        }
        appends
    }

    fn take(&mut self, appends: &mut Vec<Append>) -> Result<(), WireError> {
        if self.speaks.is_none() {
            let (party, to) = match self.reader.traffic() {
                Traffic::Nothing => match self.reader.hello()? {
                    Some(Hello { party, to, .. }) => (party, to),
                    None => return Ok(()),
                },
                _ => match self.reader.answer()? {
                    Some(HelloAnswer { party, to, .. }) => (party, to),
                    None => return Ok(()),
                },
            };
            self.speaks = party.member.map(|member| member.id.number());
            self.hears = to.id.map(NodeId::number);
            self.is_deaf = self.speaks.is_none() || self.hears.is_none();
        }
        while !self.is_deaf
            && let Some(frame) = self.reader.frame()?
        {
            if let Incoming::Message { body: Body::Append(append), .. } = frame.decode()? {
                appends.push(append);
            }
        }
        Ok(())
    }
}

impl Withheld {
    fn is_in(self, append: &Append, hears: Option<u16>) -> bool {
        let mut entries = append.batch.iter().flat_map(|batch| batch.iter());
        match self {
            Withheld::EntriesFor(node) => hears == Some(node) && entries.next().is_some(),
            stage => entries.any(|entry| Withheld::stage(entry) == Some(stage)),
        }
    }

    /// The step of a membership change that an entry begins.
    fn stage(entry: EntryRef<'_>) -> Option<Withheld> {
        if entry.kind() != EntryKind::CONFIGURATION {
            return None;
        }
        let mut reader = ByteReader::new(entry.payload());
        let configuration = Configuration::decode(&mut reader).expect("a member wrote it");
        Some(match (configuration.is_joint(), configuration.is_prepared()) {
            (true, _) => Withheld::Joint,
            (_, true) => Withheld::Prepared,
            _ => Withheld::Over,
        })
    }
}
