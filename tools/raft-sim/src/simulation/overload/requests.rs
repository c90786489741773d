//! Encodes a put for each route into the log.

use raft_client::{ClientError, ClientRequest};
#[cfg(feature = "store")]
use raft_commands::{etcd, redis};
use raft_state::kv::{Command, Operation, SessionHeader};

use crate::simulation::scenario::Route;

pub(super) fn put(
    route: Route,
    session: Option<SessionHeader<'_>>,
    key: String,
    value: String,
) -> Result<ClientRequest, ClientError> {
    match route {
        #[cfg(feature = "store")]
        Route::Executor => {
            let args = vec!["SET".into(), key.into(), value.into()];
            let calls = vec![redis::Call::single(redis::Database::default(), args)];
            ClientRequest::execute(session, &redis::Batch { calls, ..Default::default() }.encode())
        }
        #[cfg(feature = "store")]
        Route::Etcd => {
            let (key, value) = (key.into(), value.into());
            let request_put = Some(etcd::messages::PutRequest { key, value, ..Default::default() });
            let operation = etcd::messages::RequestOp { request_put, ..Default::default() };
            ClientRequest::etcd_write(session, &etcd::Request::from_operation(operation))
        }
        _ => {
            let operation = Operation::Put { key: key.as_bytes(), value: value.as_bytes() };
            ClientRequest::command(&Command::Change { session, operation })
        }
    }
}
