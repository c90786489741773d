//! The async client's scan of many pages.

use raft_state::kv::{Query, Scan};
use raft_wire::{Consistency, ReplyBody};

use super::{AsyncClient, RemainingParts};
use crate::blocking::pages::decode_page;
use crate::request::arguments::check_query;
use crate::request::outcome::response_decoder;
use crate::{AttemptResult, ClientError, ClientRequest, Page, ReadResponse, ScanInterruptedError};

/// The pages of a scan. See [`AsyncClient::pages`].
#[derive(Debug)]
pub struct AsyncPages {
    /// `None` after the last page or an error.
    source: Option<PageSource>,
    /// The key at which a new scan can resume if this one is interrupted.
    cursor: Vec<u8>,
}

#[derive(Debug)]
enum PageSource {
    OnlyPage(ReadResponse<Page>),
    Connection { first_reply: Option<ReplyBody>, remaining: RemainingParts },
}

impl AsyncClient {
    /// Reads all pages of a scan, which reflect the state at a single index. The limits are those of
    /// [`Client::pages`](crate::Client::pages).
    ///
    /// ```
    /// # use raft_test_cluster::lone_node;
    /// # use raft_node::{client::AsyncClient, kv::Scan};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = AsyncClient::connect(lone_node::start().0.to_string()).await?;
    /// let mut pages = client.pages(&Scan { prefix: b"user:", ..Scan::ALL }).await?;
    /// while let Some(page) = pages.next().await {
    ///     for record in page?.answer.records {
    ///         println!("found {}", record.key.escape_ascii());
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn pages(&self, scan: &Scan<'_>) -> Result<AsyncPages, ClientError> {
        self.pages_with(scan, self.options().consistency).await
    }

    pub(super) async fn pages_with(
        &self,
        scan: &Scan<'_>,
        consistency: Consistency,
    ) -> Result<AsyncPages, ClientError> {
        let (deadline, query) = (self.deadline(), Query::Scan(*scan));
        check_query(&query)?;
        let first = self.execute(ClientRequest::query(&query, consistency)?).await?;
        let first = ReadResponse::decode(first, response_decoder(Page::from_response))?;
        let source = if first.answer.cursor.is_none() {
            PageSource::OnlyPage(first)
        } else {
            // The caller sets the pace of a long scan, so it starts over on a connection of its own.
            let request = ClientRequest::pages(scan, consistency)?;
            let scanner = self.with_new_connection();
            let (reply, remaining) = scanner.submit(request, None, deadline, 0).await?;
            PageSource::Connection { first_reply: Some(reply), remaining }
        };
        Ok(AsyncPages { source: Some(source), cursor: scan.cursor().to_vec() })
    }
}

impl AsyncPages {
    /// Waits for the next page. Returns `None` after the last page or an error. Cancelling this
    /// loses no page.
    pub async fn next(&mut self) -> Option<Result<ReadResponse<Page>, ScanInterruptedError>> {
        let reply = match self.source.as_mut()? {
            PageSource::OnlyPage(_) => {
                let Some(PageSource::OnlyPage(page)) = self.source.take() else { return None };
                return Some(Ok(page));
            }
            PageSource::Connection { first_reply, remaining } => match first_reply.take() {
                Some(reply) => Ok(reply),
                None => remaining.next_reply().await.map_err(|error| match error.kind() {
                    std::io::ErrorKind::TimedOut => AttemptResult::Silent,
                    _ => AttemptResult::Cut,
                }),
            },
        };
        let has_more = matches!(reply, Ok(ReplyBody::Part { .. }));
        let page = reply.and_then(|reply| {
            decode_page(reply, |page| response_decoder(Page::from_response)(page))
        });
        if !has_more || page.is_err() {
            self.source = None;
        }
        if let Ok(page) = &page {
            self.cursor = page.answer.cursor.clone().unwrap_or_default();
        }
        Some(page.map_err(|why| ScanInterruptedError { next: self.cursor.clone(), why }))
    }
}
