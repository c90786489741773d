//! Enforces the deadline that a gRPC client sets with the `grpc-timeout` header.
//!
//! A call that exceeds its deadline is dropped, as if the client had canceled it. In gRPC, the
//! status `DEADLINE_EXCEEDED` leaves open whether a write has taken effect.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::HeaderMap;
use hyper::body::{Body, Frame};
use hyper::header::{CONTENT_TYPE, HeaderName};
use raft_commands::etcd::error::DEADLINE_EXCEEDED;
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};

use super::grpc;
use super::responder::{self, HttpResponse, grpc_error};
use crate::etcd::metrics::EtcdMetrics;

/// The maximum number of digits that gRPC allows in a timeout.
const MAX_TIMEOUT_DIGITS: usize = 8;

/// The deadline of a call that has just arrived. A malformed timeout counts as none.
pub(super) fn from_headers(headers: &HeaderMap) -> Option<Instant> {
    let timeout = headers.get(const { HeaderName::from_static("grpc-timeout") })?;
    let is_grpc = headers.get(CONTENT_TYPE)?.as_bytes().starts_with(grpc::CONTENT_TYPE.as_bytes());
    if !is_grpc {
        return None;
    }
    Instant::now().checked_add(parse_timeout(timeout.as_bytes())?)
}

/// Parses a number followed by a unit, such as `500m` for half a second.
fn parse_timeout(timeout: &[u8]) -> Option<Duration> {
    let (unit, digits) = timeout.split_last()?;
    if digits.len() > MAX_TIMEOUT_DIGITS || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let count: u32 = str::from_utf8(digits).ok()?.parse().ok()?;
    let unit = match unit {
        b'H' => Duration::from_secs(3600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit * count)
}

/// Ends the call at the deadline. The error replaces the response, or follows the last message of a
/// stream.
pub(super) async fn enforce(
    deadline: Instant,
    handler: impl Future<Output = HttpResponse>,
    metrics: Arc<EtcdMetrics>,
) -> HttpResponse {
    let Ok(response) = timeout_at(deadline, handler).await else {
        metrics.errors.fetch_add(1, Ordering::Relaxed);
        return grpc_error(&DEADLINE_EXCEEDED);
    };
    response.map(|body| DeadlineBody { body, deadline, timer: None, metrics }.boxed_unsync())
}

/// A body that waits for its next message only until the deadline.
struct DeadlineBody {
    body: responder::ResponseBody,
    deadline: Instant,
    /// Created when the body first has to wait. A fully buffered response never waits, and so needs
    /// no timer.
    timer: Option<Pin<Box<Sleep>>>,
    metrics: Arc<EtcdMetrics>,
}

impl Body for DeadlineBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            return Poll::Ready(frame);
        }
        let deadline = self.deadline;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        ready!(timer.as_mut().poll(context));
        // This drops the call, and the body ends after the trailers.
        self.body = responder::ResponseBody::default();
        self.metrics.errors.fetch_add(1, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::trailers(grpc::status_trailers(Some(&DEADLINE_EXCEEDED))))))
    }

    /// A gRPC error without messages has its status in the headers, which must end the stream.
    /// hyper sets that flag only if the body reports here that it is empty.
    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_has_up_to_eight_digits_and_a_unit() {
        for one_minute in ["60000000u", "60000m", "60S", "1M"] {
            assert_eq!(
                parse_timeout(one_minute.as_bytes()),
                Some(Duration::from_secs(60)),
                "{one_minute}"
            );
        }
        assert_eq!(parse_timeout(b"7n"), Some(Duration::from_nanos(7)));
        assert_eq!(parse_timeout(b"99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        for invalid in ["", "S", "5", "5s", "+5S", "-5S", "1.5S", "100000000n", "5\u{e9}"] {
            assert_eq!(parse_timeout(invalid.as_bytes()), None, "{invalid}");
        }
    }
}
