//! Keeps a node's stream of pages flowing while its consumer is blocked, for example on a full pipe.
//! A node ends the scan of a client that stops reading.
//!
//! A thread fetches the pages. It keeps pace with the consumer, but fetches at least one page per
//! [`MAX_PAUSE`]. So only a very slow consumer causes a backlog, which goes to a temporary file.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use bytes::Bytes;

use crate::error::CliError;
use crate::spool::SpoolFile;

/// The fetcher waits for the consumer once it is this many pages ahead.
const PAGES_AHEAD: usize = 2;

/// The node notices progress only after megabytes have left the socket buffers, so this is far
/// below its timeout.
const MAX_PAUSE: Duration = Duration::from_millis(250);

const MAX_PAGES_IN_MEMORY: usize = 8;

/// A page that was fetched, but not yet consumed.
enum QueuedPage {
    InMemory(Bytes),
    Spooled { file: Arc<SpoolFile>, offset: u64, len: usize },
}

/// Passes the pages to `consume` in order, up to the first error.
pub(super) fn read_ahead(
    pages: impl Iterator<Item = Result<Bytes, CliError>> + Send,
    consume: impl FnMut(Bytes) -> Result<(), CliError>,
) -> Result<(), CliError> {
    read_ahead_with(MAX_PAUSE, pages, consume)
}

fn read_ahead_with(
    max_pause: Duration,
    pages: impl Iterator<Item = Result<Bytes, CliError>> + Send,
    mut consume: impl FnMut(Bytes) -> Result<(), CliError>,
) -> Result<(), CliError> {
    thread::scope(|scope| {
        let (page_sender, queue) = mpsc::channel();
        let (receipt_sender, receipts) = mpsc::channel();
        let fetcher = thread::Builder::new()
            .spawn_scoped(scope, move || fetch(max_pause, pages, &page_sender, &receipts))
            .map_err(|error| CliError::local_io("a thread can't be started", error))?;
        for page in queue {
            consume(match page {
                QueuedPage::InMemory(bytes) => bytes,
                QueuedPage::Spooled { file, offset, len } => file.read_at(offset, len)?.into(),
            })?;
            // The fetcher may have finished.
            let _ = receipt_sender.send(());
        }
        fetcher.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Queues the pages, until they end or the consumer is gone. `receipts` has one message for each
/// page that was consumed.
fn fetch(
    max_pause: Duration,
    pages: impl Iterator<Item = Result<Bytes, CliError>>,
    queue: &Sender<QueuedPage>,
    receipts: &Receiver<()>,
) -> Result<(), CliError> {
    let mut queued_count = 0;
    let mut spool = None;
    let mut can_spool = true;
    for page in pages {
        let page = page?;
        let page = if queued_count < MAX_PAGES_IN_MEMORY {
            spool = None;
            QueuedPage::InMemory(page)
        } else {
            spool_page(&page, &mut spool).unwrap_or_else(|error| {
                log::warn!(
                    "{}, so the scan fails if its output stalls: set TMPDIR",
                    error.summary()
                );
                can_spool = false;
                QueuedPage::InMemory(page)
            })
        };
        if queue.send(page).is_err() {
            break;
        }
        queued_count += 1;
        while queued_count >= PAGES_AHEAD {
            match receipts.recv_timeout(max_pause) {
                Ok(()) => queued_count -= 1,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            queued_count -= receipts.try_iter().count();
            if can_spool {
                break;
            }
        }
    }
    Ok(())
}

/// Appends a page to `spool`, which is a file and its length.
fn spool_page(
    page: &[u8],
    spool: &mut Option<(Arc<SpoolFile>, u64)>,
) -> Result<QueuedPage, CliError> {
    let (file, offset) = match spool.take() {
        Some(spool) => spool,
        None => (Arc::new(SpoolFile::create()?), 0),
    };
    file.write_at(offset, page)?;
    *spool = Some((Arc::clone(&file), offset + page.len() as u64));
    Ok(QueuedPage::Spooled { file, offset, len: page.len() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(number: usize) -> Bytes {
        number.to_string().repeat(number).into()
    }

    #[test]
    fn pages_are_fetched_while_the_consumer_is_blocked_and_arrive_in_order() {
        const COUNT: usize = 3 * MAX_PAGES_IN_MEMORY;
        let (end_sender, end) = mpsc::channel();
        let failure = std::iter::once_with(move || {
            end_sender.send(()).unwrap();
            Err(CliError::usage("cut"))
        });
        let pages = (0..COUNT).map(page).map(Ok).chain(failure);
        let mut consumed = Vec::new();
        let result = read_ahead_with(Duration::from_millis(1), pages, |page| {
            if consumed.is_empty() {
                end.recv_timeout(Duration::from_secs(60)).unwrap();
            }
            consumed.push(page);
            Ok(())
        });
        assert_eq!(consumed, Vec::from_iter((0..COUNT).map(page)));
        assert_eq!(result, Err(CliError::usage("cut")));
    }

    #[test]
    fn fetcher_waits_for_the_consumer_and_ends_with_it() {
        let mut fetched_count = 0;
        let pages = std::iter::repeat_with(|| {
            fetched_count += 1;
            Ok(page(1))
        });
        let error = Err(CliError::usage("closed"));
        assert_eq!(read_ahead_with(Duration::from_secs(60), pages, |_| error.clone()), error);
        assert!(fetched_count <= PAGES_AHEAD, "{fetched_count}");
    }
}
