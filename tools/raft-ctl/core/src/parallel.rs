//! Runs blocking requests concurrently.

use std::thread;

/// Calls `job` for every input on a separate thread, and returns the results in input order.
pub fn parallel_map<I: Send, O: Send>(
    inputs: impl IntoIterator<Item = I>,
    job: impl Fn(I) -> O + Sync,
) -> Vec<O> {
    thread::scope(|scope| {
        let threads: Vec<_> = inputs.into_iter().map(|input| scope.spawn(|| job(input))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a job doesn't panic")).collect()
    })
}
