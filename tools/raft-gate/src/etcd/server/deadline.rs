//! The deadline that a gRPC client sets with the header `grpc-timeout`.
//!
//! A call that passes it is dropped, as if its client had canceled it. In gRPC, the status
//! `DEADLINE_EXCEEDED` leaves open whether a change has taken effect.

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
use raft_commands::etcd::problem::DEADLINE_EXCEEDED;
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};

use super::answers::{self, Response, grpc_error};
use super::grpc;
use crate::etcd::metrics::Metrics;

/// gRPC allows no more digits in a timeout.
const MAX_DIGITS: usize = 8;

/// The deadline of a call that has just arrived. A malformed timeout counts as none.
pub(super) fn of(headers: &HeaderMap) -> Option<Instant> {
    let timeout = headers.get(const { HeaderName::from_static("grpc-timeout") })?;
    let is_grpc = headers.get(CONTENT_TYPE)?.as_bytes().starts_with(grpc::CONTENT_TYPE.as_bytes());
    if !is_grpc {
        return None;
    }
    Instant::now().checked_add(parse(timeout.as_bytes())?)
}

/// Reads a number with its unit, such as `500m` for half a second.
fn parse(timeout: &[u8]) -> Option<Duration> {
    let (unit, digits) = timeout.split_last()?;
    if digits.len() > MAX_DIGITS || !digits.iter().all(u8::is_ascii_digit) {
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

/// Ends the call at the deadline: in place of its answer, or after the last message of its stream.
pub(super) async fn enforce(
    deadline: Instant,
    answer: impl Future<Output = Response>,
    metrics: Arc<Metrics>,
) -> Response {
    let Ok(response) = timeout_at(deadline, answer).await else {
        metrics.errors.fetch_add(1, Ordering::Relaxed);
        return grpc_error(&DEADLINE_EXCEEDED);
    };
    response.map(|body| Limited { body, deadline, timer: None, metrics }.boxed_unsync())
}

/// A body that waits for its next message only until the deadline.
struct Limited {
    body: answers::Body,
    deadline: Instant,
    /// Created when the body first has to wait. That of a whole answer never does, and so saves the timer.
    timer: Option<Pin<Box<Sleep>>>,
    metrics: Arc<Metrics>,
}

impl Body for Limited {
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
        self.body = answers::Body::default();
        self.metrics.errors.fetch_add(1, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::trailers(grpc::status(Some(&DEADLINE_EXCEEDED))))))
    }

    /// A gRPC error without messages has its status in the headers, and those must end the stream. hyper
    /// marks them so only if the body says here that it is empty.
    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_up_to_eight_digits_and_a_unit() {
        for same in ["60000000u", "60000m", "60S", "1M"] {
            assert_eq!(parse(same.as_bytes()), Some(Duration::from_secs(60)), "{same}");
        }
        assert_eq!(parse(b"7n"), Some(Duration::from_nanos(7)));
        assert_eq!(parse(b"99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        for wrong in ["", "S", "5", "5s", "+5S", "-5S", "1.5S", "100000000n", "5\u{e9}"] {
            assert_eq!(parse(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
