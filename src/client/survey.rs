//! Asks all nodes at the same time.

use std::thread;

use raft_wire::StatusReply;

use super::{Access, Client, Endpoint, Failure, Options};

/// Reads the status of each endpoint, in their order. All are asked at the same time, each only
/// once, and each may take the whole [`Options::timeout`].
pub fn survey(options: &Options) -> Vec<(Endpoint, Result<Box<StatusReply>, Failure>)> {
    survey_with(options, &Access::default())
}

/// Like [`survey`], with an access.
pub fn survey_with(
    options: &Options,
    access: &Access,
) -> Vec<(Endpoint, Result<Box<StatusReply>, Failure>)> {
    ask_each(options, access, Client::status)
}

/// Calls `ask` for each endpoint with a client that uses only this one, all at the same time. The
/// results are in the order of the endpoints.
pub fn ask_each<T: Send>(
    options: &Options,
    access: &Access,
    ask: impl Fn(&mut Client) -> T + Sync,
) -> Vec<(Endpoint, T)> {
    let ask = |endpoint: &Endpoint| {
        let endpoints = vec![endpoint.clone()];
        let alone = Options { endpoints, fixed: true, patient: false, ..options.clone() };
        ask(&mut Client::with(alone.with(access)))
    };
    let ask = &ask;
    thread::scope(|scope| {
        let asked: Vec<_> = options
            .endpoints
            .iter()
            .map(|endpoint| (endpoint, scope.spawn(move || ask(endpoint))))
            .collect();
        asked
            .into_iter()
            .map(|(endpoint, thread)| {
                (endpoint.clone(), thread.join().expect("a client's thread doesn't panic"))
            })
            .collect()
    })
}
