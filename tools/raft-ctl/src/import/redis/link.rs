//! A connection to the Redis that is imported.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use rustls::{ClientConnection, StreamOwned};

use super::resp::{Replies, put_command};
use crate::codes::Code;
use crate::error::CliError;
use crate::import::remote::Remote;

const READ_BYTES: usize = 64 << 10;

#[derive(Clone)]
pub(super) struct Server {
    pub(super) remote: Remote,
    /// How long it may be silent when an answer is due.
    pub(super) timeout: Duration,
}

pub(super) trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

pub(super) struct Link {
    pub(super) replies: BufReader<Box<dyn Stream>>,
    pub(super) socket: TcpStream,
}

/// The answer to `INFO`.
pub(super) struct Info(String);

impl Server {
    /// Connects, and logs in.
    pub(super) fn connect(&self) -> io::Result<Link> {
        let Remote { host, port, user, password, tls, .. } = &self.remote;
        let mut socket = Err(ErrorKind::AddrNotAvailable.into());
        for address in (&host[..], *port).to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, self.timeout));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(self.timeout))?;
        socket.set_write_timeout(Some(self.timeout))?;
        let stream: Box<dyn Stream> = match tls.clone() {
            None => Box::new(socket.try_clone()?),
            Some((config, name)) => {
                let session = ClientConnection::new(config, name).map_err(io::Error::other)?;
                Box::new(StreamOwned::new(session, socket.try_clone()?))
            }
        };
        let mut link = Link { replies: BufReader::with_capacity(READ_BYTES, stream), socket };
        match (user, password) {
            (None, None) => {}
            (None, Some(password)) => drop(link.ask(&["AUTH", password])?),
            (Some(user), _) => {
                drop(link.ask(&["AUTH", user, password.as_deref().unwrap_or("")])?)
            }
        }
        Ok(link)
    }

    pub(super) fn failed(&self, error: &io::Error) -> CliError {
        let text = match error.kind() {
            ErrorKind::WouldBlock => "it doesn't answer".to_owned(),
            _ => error.to_string(),
        };
        let made = CliError::new(Code::SourceFailed, format!("{}: {text}", self.remote));
        match ["NOAUTH", "WRONGPASS"].iter().any(|code| text.contains(code)) {
            true => made.hint("log in with redis://USER@HOST:PORT and --from-password-file"),
            false => made,
        }
    }
}

impl Link {
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let stream = self.replies.get_mut();
        stream.write_all(bytes).and_then(|()| stream.flush())
    }

    pub(super) fn send(&mut self, words: &[&str]) -> io::Result<()> {
        let mut request = Vec::new();
        put_command(words, &mut request);
        self.write(&request)
    }

    /// Sends a command whose reply is one line.
    pub(super) fn ask(&mut self, words: &[&str]) -> io::Result<String> {
        self.send(words)?;
        self.replies.line()
    }

    pub(super) fn info(&mut self, section: &str) -> io::Result<Info> {
        self.send(&["INFO", section])?;
        Ok(Info(String::from_utf8_lossy(&self.replies.word()?).into_owned()))
    }
}

impl Info {
    /// Fails for a replica that no longer gets the writes of its primary.
    pub(super) fn check_primary(&self) -> io::Result<()> {
        match self.get("master_link_status") {
            None | Some("up") => Ok(()),
            Some(_) => Err(io::Error::other("it is a replica without a link to its primary")),
        }
    }

    /// The databases that have keys, as far as it tells them.
    pub(super) fn databases(&self) -> Vec<u64> {
        self.names().filter_map(|name| name.strip_prefix("db")?.parse().ok()).collect()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(|line| Some(line.split_once(':')?.0))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }
}
