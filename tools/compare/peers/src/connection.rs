//! A non-blocking socket with its buffers.

use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;

use mio::net::TcpStream;
use mio::{Interest, Poll, Token};

pub struct Connection {
    socket: TcpStream,
    input: Vec<u8>,
    filled: usize,
    pub output: Vec<u8>,
    sent: usize,
}

impl Connection {
    pub fn register(mut socket: TcpStream, poll: &Poll, token: Token) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        poll.registry().register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
        Ok(Self { socket, input: vec![0; 16 << 10], filled: 0, output: Vec::new(), sent: 0 })
    }

    pub fn connect(address: SocketAddr, poll: &Poll, token: Token) -> io::Result<Self> {
        let socket = std::net::TcpStream::connect(address)?;
        socket.set_nonblocking(true)?;
        Self::register(TcpStream::from_std(socket), poll, token)
    }

    /// Reads all available input. Fails if the connection is closed.
    pub fn fill(&mut self) -> io::Result<()> {
        loop {
            if self.filled == self.input.len() {
                self.input.resize(2 * self.filled, 0);
            }
            match self.socket.read(&mut self.input[self.filled..]) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.filled += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            // A short read has drained the socket.
            if self.filled < self.input.len() {
                return Ok(());
            }
        }
    }

    #[inline]
    pub fn input(&self) -> &[u8] {
        &self.input[..self.filled]
    }

    pub fn consume(&mut self, count: usize) {
        self.input.copy_within(count..self.filled, 0);
        self.filled -= count;
    }

    /// Writes as much output as the socket accepts. The next `fill` reports a broken connection.
    pub fn flush(&mut self) {
        while self.sent < self.output.len() {
            match self.socket.write(&self.output[self.sent..]) {
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(_) => break,
            }
        }
        self.output.clear();
        self.sent = 0;
    }
}
