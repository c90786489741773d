//! A connection to the source Redis server.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use rustls::{ClientConnection, StreamOwned};

use super::resp::{ReadResp, encode_command};
use crate::remote::RemoteServer;

const READ_BUFFER_BYTES: usize = 64 << 10;

/// The address and connection settings of a Redis server.
#[derive(Clone)]
pub(super) struct RedisServer {
    pub(super) remote: RemoteServer,
    /// The timeout for connecting and for each reply.
    pub(super) timeout: Duration,
}

/// A socket, with or without TLS.
pub(super) trait Transport: Read + Write + Send {}

impl<T: Read + Write + Send> Transport for T {}

/// An open, authenticated connection.
pub(super) struct RedisConnection {
    /// Requests are written to the transport inside this reader.
    pub(super) reader: BufReader<Box<dyn Transport>>,
    /// A second handle to the transport's socket, used to change its timeouts.
    pub(super) socket: TcpStream,
}

/// The reply to `INFO`: lines of the form `name:value`.
pub(super) struct ServerInfo(String);

impl RedisServer {
    /// Connects and authenticates.
    pub(super) fn connect(&self) -> io::Result<RedisConnection> {
        let socket = self.open_socket()?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(self.timeout))?;
        socket.set_write_timeout(Some(self.timeout))?;
        let transport: Box<dyn Transport> = match self.remote.tls.clone() {
            None => Box::new(socket.try_clone()?),
            Some((config, server_name)) => {
                let session =
                    ClientConnection::new(config, server_name).map_err(io::Error::other)?;
                Box::new(StreamOwned::new(session, socket.try_clone()?))
            }
        };
        let reader = BufReader::with_capacity(READ_BUFFER_BYTES, transport);
        let mut connection = RedisConnection { reader, socket };
        let password = self.remote.password.as_deref();
        if let Some(user) = &self.remote.user {
            connection.request(&["AUTH", user, password.unwrap_or("")])?;
        } else if let Some(password) = password {
            connection.request(&["AUTH", password])?;
        }
        Ok(connection)
    }

    /// Tries each address of the host in turn. If none works, it returns the last error.
    fn open_socket(&self) -> io::Result<TcpStream> {
        let mut last_error = ErrorKind::AddrNotAvailable.into();
        for address in (self.remote.host.as_str(), self.remote.port).to_socket_addrs()? {
            match TcpStream::connect_timeout(&address, self.timeout) {
                Ok(socket) => return Ok(socket),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Converts a connection error into a user-facing error.
    pub(super) fn to_cli_error(&self, error: &io::Error) -> CliError {
        let cause = match error.kind() {
            // This is how a blocking socket reports its timeout.
            ErrorKind::WouldBlock => "it doesn't respond".to_owned(),
            _ => error.to_string(),
        };
        let cli_error = CliError::new(ErrorCode::SourceFailed, format!("{}: {cause}", self.remote));
        if cause.contains("NOAUTH") || cause.contains("WRONGPASS") {
            return cli_error.hint("log in with redis://USER@HOST:PORT and --from-password-file");
        }
        cli_error
    }
}

impl RedisConnection {
    /// Sends commands that are already encoded.
    pub(super) fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        let transport = self.reader.get_mut();
        transport.write_all(bytes)?;
        transport.flush()
    }

    /// Sends a command without waiting for its reply.
    pub(super) fn send(&mut self, args: &[&str]) -> io::Result<()> {
        let mut request = Vec::new();
        encode_command(args, &mut request);
        self.send_raw(&request)
    }

    /// Sends a command whose reply is one line, and returns that line.
    pub(super) fn request(&mut self, args: &[&str]) -> io::Result<String> {
        self.send(args)?;
        self.reader.read_text_line()
    }

    pub(super) fn info(&mut self, section: &str) -> io::Result<ServerInfo> {
        self.send(&["INFO", section])?;
        let text = self.reader.read_bulk()?;
        Ok(ServerInfo(String::from_utf8_lossy(&text).into_owned()))
    }
}

impl ServerInfo {
    /// Fails if the server is a replica that is disconnected from its primary.
    pub(super) fn check_link_to_primary(&self) -> io::Result<()> {
        match self.get("master_link_status") {
            // A primary has no such field.
            None | Some("up") => Ok(()),
            Some(_) => Err(io::Error::other("it is a replica without a link to its primary")),
        }
    }

    /// The numbers of the databases that have keys, from lines such as `db3:keys=10`.
    pub(super) fn databases(&self) -> Vec<u64> {
        self.field_names().filter_map(|name| name.strip_prefix("db")?.parse().ok()).collect()
    }

    pub(super) fn field_names(&self) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(|line| line.split_once(':')).map(|(name, _value)| name)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }
}
