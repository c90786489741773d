//! An in-process mock S3 server with fault injection. It doesn't check signatures.

mod bucket;
mod http;

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection, StreamOwned};

use self::bucket::Bucket;
use self::http::Response;
pub(crate) use self::http::{Operation, Request};
use super::Archive;

/// A fault that is injected into one request.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    /// Responds with this status and error code. The request has no effect.
    Reject(u16, &'static str),
    /// Like `Reject`, but disconnects without reading the request body.
    RejectEarly(u16, &'static str),
    /// Executes the request, and disconnects without responding.
    DropResponse,
    /// Reports a success, but the request has no effect.
    Discard,
    /// Disconnects after this many bytes of the response body.
    TruncateAfter(usize),
    /// Reads the request body at this many bytes per second.
    ReadSlowly(usize),
    /// Ignores the `Range` header and sends the whole object.
    IgnoreRange,
}

type FaultInjector = Box<dyn FnMut(&Request) -> Option<Fault> + Send>;

#[derive(Default)]
struct MockState {
    bucket: Bucket,
    injector: Option<FaultInjector>,
    latency: Duration,
    is_write_only: bool,
    requests: Vec<Request>,
    is_stopped: bool,
}

pub(crate) struct MockS3 {
    address: SocketAddr,
    scheme: &'static str,
    state: Arc<Mutex<MockState>>,
}

impl MockS3 {
    pub(crate) fn start() -> MockS3 {
        MockS3::start_with(None)
    }

    pub(super) fn start_with(tls: Option<Arc<ServerConfig>>) -> MockS3 {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
        let address = listener.local_addr().expect("failed to get the local address");
        let scheme = if tls.is_some() { "https" } else { "http" };
        let state = Arc::default();
        let mock = MockS3 { address, scheme, state: Arc::clone(&state) };
        thread::spawn(move || {
            for socket in listener.incoming().flatten().take_while(|_| !lock(&state).is_stopped) {
                let state = state.clone();
                let tls = tls.clone();
                thread::spawn(move || handle_connection(socket, tls, &state));
            }
        });
        mock
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(crate) fn archive(&self) -> Archive {
        Archive::in_bucket(&self.url())
    }

    pub(super) fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.address)
    }

    /// Sets the function that chooses the fault for each request. It must not call the mock.
    pub(crate) fn inject_faults(
        &self,
        injector: impl FnMut(&Request) -> Option<Fault> + Send + 'static,
    ) {
        lock(&self.state).injector = Some(Box::new(injector));
    }

    /// Injects each of `faults` into one request of its operation, in order.
    pub(crate) fn fail_once(&self, faults: &[(Operation, Fault)]) {
        let mut faults = faults.to_vec();
        self.inject_faults(move |request| {
            let position =
                faults.iter().position(|(operation, _)| *operation == request.operation)?;
            Some(faults.remove(position).1)
        });
    }

    /// Delays each request. Requests on different connections wait in parallel.
    pub(crate) fn set_latency(&self, latency: Duration) {
        lock(&self.state).latency = latency;
    }

    /// Denies downloads. Listings and deletions stay allowed.
    pub(crate) fn set_write_only(&self, is_write_only: bool) {
        lock(&self.state).is_write_only = is_write_only;
    }

    /// Sets the namespace attribute of the root element in all XML responses.
    pub(super) fn set_namespace(&self, attribute: &'static str) {
        lock(&self.state).bucket.namespace = attribute;
    }

    pub(super) fn set_page_size(&self, page_size: usize) {
        lock(&self.state).bucket.page_size = page_size;
    }

    /// The requests so far, including those with a fault.
    pub(crate) fn requests(&self, operation: Operation) -> Vec<Request> {
        let state = lock(&self.state);
        state.requests.iter().filter(|request| request.operation == operation).cloned().collect()
    }

    pub(crate) fn request_count(&self, operation: Operation) -> usize {
        self.requests(operation).len()
    }

    /// Reads or changes the files, by their paths within the archive.
    pub(crate) fn with_files<T>(
        &self,
        visit: impl FnOnce(&mut BTreeMap<String, Vec<u8>>) -> T,
    ) -> T {
        visit(&mut lock(&self.state).bucket.files)
    }
}

impl Drop for MockS3 {
    fn drop(&mut self) {
        lock(&self.state).is_stopped = true;
        // This wakes the listener.
        let _ = TcpStream::connect(self.address);
    }
}

impl MockState {
    /// Records `request`, and returns the fault to inject into it.
    fn on_request(&mut self, request: &Request) -> Option<Fault> {
        self.requests.push(request.clone());
        if self.is_write_only && request.operation == Operation::Get {
            return Some(Fault::Reject(403, "AccessDenied"));
        }
        self.injector.as_mut()?(request)
    }
}

fn lock(state: &Mutex<MockState>) -> MutexGuard<'_, MockState> {
    state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

fn handle_connection(
    socket: TcpStream,
    tls: Option<Arc<ServerConfig>>,
    state: &Mutex<MockState>,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let Some(config) = tls else { return serve_requests(socket, state) };
    let connection = ServerConnection::new(config).map_err(io::Error::other)?;
    serve_requests(StreamOwned::new(connection, socket), state)
}

fn serve_requests(stream: impl Read + Write, state: &Mutex<MockState>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    while let Some(mut request) = Request::read(&mut stream) {
        let fault = lock(state).on_request(&request);
        let latency = lock(state).latency;
        thread::sleep(latency); // delays a link
        let mut bytes_per_second = None;
        match fault {
            Some(Fault::RejectEarly(status, code)) => {
                return Response::error(status, code).write_to(stream.get_mut());
            }
            Some(Fault::ReadSlowly(rate)) => bytes_per_second = Some(rate),
            Some(Fault::IgnoreRange) => drop(request.headers.remove("range")),
            _ => {}
        }
        let body = request.read_body(&mut stream, bytes_per_second)?;
        let response = match fault {
            Some(Fault::Reject(status, code)) => Response::error(status, code),
            Some(Fault::Discard) => Response::new(200, ""),
            _ => lock(state).bucket.execute(&request, body),
        };
        match fault {
            Some(Fault::DropResponse) => break,
            Some(Fault::TruncateAfter(len)) => {
                return response.truncate(len).write_to(stream.get_mut());
            }
            _ => response.write_to(stream.get_mut())?,
        }
    }
    Ok(())
}
