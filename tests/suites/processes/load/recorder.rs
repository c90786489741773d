//! Records the history of client calls, so that the history checker can decide whether a correct
//! store could have returned the same responses.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use raft_client::{
    Client, ClientError, IncrementResult, Page, ReadResponse, RejectionReason, SwapResult, Value,
    WriteResponse,
};
use raft_sim::check::{CallId, CheckReport, Freshness, History, Request};
use raft_state::kv::{CommandRejection, Item, Operation, PageItem, PreviousState, Response, Scan};
use raft_test_support::wait::wait_for;
use raft_wire::Consistency;

/// Records the calls and results of clients on several threads, with timestamps from the monotonic
/// clock.
pub(crate) struct Recorder {
    started_at: Instant,
    history: Mutex<History>,
}

impl Recorder {
    pub(crate) fn new() -> Recorder {
        Recorder { started_at: Instant::now(), history: Mutex::default() }
    }

    /// Returns the number of calls so far.
    pub(crate) fn call_count(&self) -> usize {
        self.history().len()
    }

    /// Performs a write, and returns whether it was acknowledged.
    pub(crate) fn write(
        &self,
        client: &mut Client,
        client_id: u32,
        operation: Operation<'_>,
    ) -> bool {
        let call = self.record_call(client_id, Request::Write { operation, seq: None });
        match operation {
            Operation::Put { key, value } => {
                self.record_write_result(call, client.put(key, value), |version| Response::Put {
                    version: *version,
                })
            }
            Operation::Delete { key } => {
                self.record_write_result(call, client.delete(key), |existed| Response::Deleted {
                    existed: *existed,
                })
            }
            Operation::CompareAndSwap { key, expected, value } => self.record_write_result(
                call,
                client.compare_and_swap(key, expected, value),
                to_swap_response,
            ),
            Operation::Increment { key, by: delta } => self.record_write_result(
                call,
                client.increment(key, delta),
                |IncrementResult { value, version }| Response::Incremented {
                    value: *value,
                    version: *version,
                },
            ),
            Operation::PutFor { .. } | Operation::SetLifetime { .. } => {
                unreachable!("writes with an expiry aren't recorded")
            }
        }
    }

    /// Reads `keys` with the client's consistency level.
    pub(crate) fn get(&self, client: &mut Client, client_id: u32, keys: &[&[u8]]) {
        self.get_with_freshness(client, client_id, keys, freshness(client));
    }

    /// Reads `keys` and records the read with `freshness`, regardless of the client's consistency
    /// level. Returns whether the read succeeded.
    pub(crate) fn get_with_freshness(
        &self,
        client: &mut Client,
        client_id: u32,
        keys: &[&[u8]],
        freshness: Freshness,
    ) -> bool {
        let call = self.record_call(client_id, Request::Get { keys, freshness });
        self.record_read_result(call, client.get(keys), |values: &Vec<Option<Value>>| {
            Response::Values(values.iter().map(|value| value.as_ref().map(to_item)).collect())
        })
    }

    /// Reads a page of keys.
    pub(crate) fn scan(&self, client: &mut Client, client_id: u32, scan: Scan<'_>) {
        let call =
            self.record_call(client_id, Request::Scan { scan, freshness: freshness(client) });
        self.record_read_result(call, client.scan(&scan), to_page_response);
    }

    /// Records everything that is stored under `prefix` once all clients are done, and checks the
    /// whole history.
    pub(crate) fn check(&self, client: &mut Client, prefix: &[u8]) -> CheckReport {
        let response = wait_for("the final scan to succeed", || {
            client.scan(&Scan { prefix, ..Scan::ALL }).ok()
        });
        assert!(response.answer.cursor.is_none(), "all keys should fit on one page");
        let Response::Page { items, .. } = to_page_response(&response.answer) else {
            unreachable!("expected a page")
        };
        let items = items.iter().map(|item| {
            let value = item.value.expect("the scan should include values");
            (item.key, Item { value, version: item.version, mod_index: item.mod_index })
        });
        let mut history = self.history();
        history.record_final_state(self.now_us(), response.read_index, items);
        history.check()
    }

    fn record_call(&self, client_id: u32, request: Request<'_>) -> CallId {
        let mut history = self.history();
        history.record_call(self.now_us(), client_id, request)
    }

    fn record_write_result<T>(
        &self,
        call: CallId,
        result: Result<WriteResponse<T>, ClientError>,
        to_response: impl FnOnce(&T) -> Response<'_>,
    ) -> bool {
        let (mut history, now_us) = (self.history(), self.now_us());
        match result {
            Ok(response) => {
                history.record_write(call, now_us, response.id, &to_response(&response.answer));
                return true;
            }
            Err(ClientError::Refused(rejection)) => {
                history.record_rejection(call, now_us, store_rejection(&rejection.reason));
            }
            Err(ClientError::Unknown(_)) => history.record_unknown(call, now_us),
        }
        false
    }

    fn record_read_result<T>(
        &self,
        call: CallId,
        result: Result<ReadResponse<T>, ClientError>,
        to_response: impl FnOnce(&T) -> Response<'_>,
    ) -> bool {
        let (mut history, now_us) = (self.history(), self.now_us());
        match result {
            Ok(ReadResponse { read_index, answer: value, .. }) => {
                history.record_read(call, now_us, read_index, &to_response(&value));
                true
            }
            Err(_) => {
                history.record_rejection(call, now_us, None);
                false
            }
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_micros())
            .expect("the elapsed time should fit in u64")
    }
}

fn freshness(client: &Client) -> Freshness {
    match client.options().consistency {
        Consistency::Stale => Freshness::Stale,
        Consistency::Linearizable | Consistency::Lease => Freshness::Fresh,
    }
}

/// Returns the rejection if it came from the key-value store itself.
fn store_rejection(reason: &RejectionReason) -> Option<CommandRejection> {
    match reason {
        RejectionReason::Store(rejection) => Some(*rejection),
        _ => None,
    }
}

fn to_item(value: &Value) -> Item<'_> {
    let Value { value, version, mod_index } = value;
    Item { value, version: *version, mod_index: *mod_index }
}

fn to_swap_response(swap: &SwapResult) -> Response<'_> {
    Response::NotSwapped(match swap {
        SwapResult::Swapped { version } => return Response::Swapped { version: *version },
        SwapResult::Absent => PreviousState::Absent,
        SwapResult::Other(value) => PreviousState::Value(to_item(value)),
        SwapResult::Longer { length, version, mod_index } => {
            PreviousState::Longer { length: *length, version: *version, mod_index: *mod_index }
        }
    })
}

fn to_page_response(page: &Page) -> Response<'_> {
    let items = page.records.iter().map(|record| PageItem {
        key: &record.key,
        value: record.value.as_deref(),
        version: record.version,
        mod_index: record.mod_index,
    });
    Response::Page { items: items.collect(), cursor: page.cursor.as_deref() }
}
