//! Queries all nodes concurrently.

use std::thread;

use raft_wire::StatusReply;

use crate::{Client, ClientAuth, ClientError, Endpoint, Options};

/// Reads the status of all endpoints concurrently, and returns the results in endpoint order. Each
/// node is tried once, and may take the whole [`Options::timeout`].
pub fn survey(options: &Options) -> Vec<(Endpoint, Result<Box<StatusReply>, ClientError>)> {
    survey_with(options, &ClientAuth::default())
}

/// Like [`survey`], with credentials.
pub fn survey_with(
    options: &Options,
    auth: &ClientAuth,
) -> Vec<(Endpoint, Result<Box<StatusReply>, ClientError>)> {
    query_each_node(options, auth, Client::status)
}

/// Calls `query` concurrently for each endpoint, with a client that is pinned to that endpoint. The
/// results are in endpoint order.
pub fn query_each_node<T: Send>(
    options: &Options,
    auth: &ClientAuth,
    query: impl Fn(&mut Client) -> T + Sync,
) -> Vec<(Endpoint, T)> {
    let query = |endpoint: &Endpoint| {
        let endpoints = vec![endpoint.clone()];
        let node_options = Options { endpoints, fixed: true, patient: false, ..options.clone() };
        query(&mut Client::from_setup(node_options.with_auth(auth)))
    };
    let query = &query;
    thread::scope(|scope| {
        let handles: Vec<_> = options
            .endpoints
            .iter()
            .map(|endpoint| (endpoint, scope.spawn(move || query(endpoint))))
            .collect();
        handles
            .into_iter()
            .map(|(endpoint, handle)| {
                (endpoint.clone(), handle.join().expect("a client thread panicked"))
            })
            .collect()
    })
}
