//! The async client's reads of many pages.

use raft_model::Time;
use raft_state::kv::{Inspection, Query, Scan};
use raft_wire::{Consistency, ReplyBody};

use super::{AsyncClient, RemainingParts};
use crate::blocking::inspection::{InspectionBuilder, InspectionProgress};
use crate::blocking::pages::decode_page;
use crate::request::arguments::check_query;
use crate::request::outcome::response_decoder;
use crate::request::reply_limits::ReplyLimits;
use crate::{
    AttemptResult, ClientError, ClientRequest, InspectionResult, Page, ReadResponse,
    ScanInterruptedError,
};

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
            let (reply, remaining) = self.start_stream(request, deadline).await?;
            PageSource::Connection { first_reply: Some(reply), remaining }
        };
        Ok(AsyncPages { source: Some(source), cursor: scan.cursor().to_vec() })
    }

    /// Reads all pages of an inspection, and starts over if the node can't send them all.
    pub(super) async fn inspect(
        &self,
        inspection: &Inspection<'_>,
        deadline: Time,
    ) -> Result<ReadResponse<InspectionResult>, ClientError> {
        let request = ClientRequest::inspection(inspection, self.options().consistency)?;
        loop {
            let (first, mut remaining) = self.start_stream(request.clone(), deadline).await?;
            let (mut reply, mut builder) = (Ok(first), InspectionBuilder::default());
            while let Ok(body) = reply {
                match builder.add_reply(body)? {
                    InspectionProgress::Complete(response) => return Ok(response),
                    InspectionProgress::Incomplete => {}
                    InspectionProgress::Interrupted => break,
                }
                reply = self.with_deadline(deadline, remaining.next_reply()).await?;
            }
        }
    }

    /// Sends a request on a connection of its own, and returns its first reply.
    async fn start_stream(
        &self,
        request: ClientRequest,
        deadline: Time,
    ) -> Result<(ReplyBody, RemainingParts), ClientError> {
        let limits = ReplyLimits { max_buffered_bytes: 0, ..ReplyLimits::NONE };
        self.with_new_connection().submit(request, None, deadline, limits).await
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
