//! etcd's health checks: the pages `/health`, `/livez` and `/readyz`, and the service `grpc.health.v1`.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use hyper::{StatusCode, Uri};
use raft_commands::etcd::problem::{Code, Problem};
use tokio::time::sleep;

use super::{Answers, Call, Exchange, Response, answer_with_stream, json, refuse};
use crate::etcd::messages::{HealthCheckRequest, HealthCheckResponse};
use crate::etcd::server::answers::fixed_page;

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// The names of etcd's checks. A gate has no data and is no learner, so only [`CLUSTER_CHECK`] can fail.
const LIVE_CHECKS: &[&str] = &["serializable_read"];
const READY_CHECKS: &[&str] =
    &["data_corruption", "serializable_read", CLUSTER_CHECK, "non_learner"];
const CLUSTER_CHECK: &str = "linearizable_read";

/// The values of `ServingStatus` in `grpc.health.v1`.
const SERVING: u64 = 1;
const NOT_SERVING: u64 = 2;
const SERVICE_UNKNOWN: u64 = 3;

/// How often a watch of the health looks for a change.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// A request for one of the pages.
pub(super) enum Probe {
    /// `/health`.
    Member,
    /// `/health?exclude=NOSPACE`.
    MemberIgnoringSpace,
    /// `/health?serializable=true`, which was the liveness probe before there was `/livez`.
    Process,
    /// `/livez`, `/readyz`, or a single check below them.
    Checks { names: Vec<&'static str>, is_verbose: bool },
}

impl Probe {
    /// The probe that a URI asks for, if any.
    pub(super) fn of(uri: &Uri) -> Option<Probe> {
        let parameters = || uri.query().unwrap_or_default().split('&');
        let is_excluded = |name: &str| {
            parameters().any(|parameter| parameter.strip_prefix("exclude=") == Some(name))
        };
        // The path is `/PAGE` or `/PAGE/CHECK`.
        let mut path = uri.path().splitn(3, '/').skip(1);
        let page = path.next()?;
        let single = path.next();
        let all = match (page, single) {
            ("health", None) if parameters().any(|parameter| parameter == "serializable=true") => {
                return Some(Probe::Process);
            }
            ("health", None) if is_excluded("NOSPACE") => return Some(Probe::MemberIgnoringSpace),
            ("health", None) => return Some(Probe::Member),
            ("livez", _) => LIVE_CHECKS,
            ("readyz", _) => READY_CHECKS,
            _ => return None,
        };
        let names = match single {
            Some(single) => vec![*all.iter().find(|name| **name == single)?],
            None => all.iter().copied().filter(|name| !is_excluded(name)).collect(),
        };
        let is_verbose = parameters().any(|parameter| parameter.starts_with("verbose"));
        Some(Probe::Checks { names, is_verbose })
    }

    /// Whether it asks only if the process works.
    pub(super) fn is_liveness(&self) -> bool {
        match self {
            Probe::Process => true,
            Probe::Checks { names, .. } => names == LIVE_CHECKS,
            Probe::Member | Probe::MemberIgnoringSpace => false,
        }
    }

    /// The answer to a liveness probe. It is static, so even a gate without free memory can send it.
    pub(super) fn alive(&self) -> Response {
        match self {
            Probe::Process => fixed_page(json::CONTENT_TYPE, r#"{"health":"true"}"#),
            _ => fixed_page(PLAIN_TEXT, "ok\n"),
        }
    }

    pub(super) async fn answer(self, call: Call, answers: Answers) -> Response {
        match self {
            Probe::Member => health_page(answers, call.check_health().await),
            Probe::MemberIgnoringSpace => health_page(answers, call.check_member().await.map(drop)),
            Probe::Process => self.alive(),
            Probe::Checks { names, is_verbose } => {
                let failure = call.check_ready().err().filter(|_| names.contains(&CLUSTER_CHECK));
                let details = check_lines(&names, failure.as_ref());
                let (status, body) = match failure {
                    Some(_) => (StatusCode::SERVICE_UNAVAILABLE, details),
                    None if is_verbose => (StatusCode::OK, details + "ok\n"),
                    None => (StatusCode::OK, "ok\n".to_owned()),
                };
                page(answers, status, PLAIN_TEXT, body)
            }
        }
    }
}

/// A line for each check, as etcd writes it. `failure` is that of [`CLUSTER_CHECK`].
fn check_lines(names: &[&str], failure: Option<&Problem>) -> String {
    let line = |name: &&str| match failure {
        Some(problem) if *name == CLUSTER_CHECK => format!("[-]{name} failed: {}\n", problem.text),
        _ => format!("[+]{name} ok\n"),
    };
    names.iter().map(line).collect()
}

/// The page `/health`.
fn health_page(answers: Answers, result: Result<(), Problem>) -> Response {
    let (status, body) = match result {
        Ok(()) => (StatusCode::OK, serde_json::json!({"health": "true"})),
        Err(problem) => (
            StatusCode::SERVICE_UNAVAILABLE,
            serde_json::json!({"health": "false", "reason": problem.text}),
        ),
    };
    page(answers, status, json::CONTENT_TYPE, body.to_string())
}

fn page(
    answers: Answers,
    status: StatusCode,
    content_type: &'static str,
    body: String,
) -> Response {
    let mut response = answers.page(content_type, Ok(body.into()));
    // Without memory for the page, the response is an error already.
    if response.status().is_success() {
        *response.status_mut() = status;
    }
    response
}

impl Call {
    pub(super) async fn health_check(
        &self,
        request: HealthCheckRequest,
    ) -> Result<HealthCheckResponse, Problem> {
        // As in etcd, only the server as a whole has a status. Its name is empty.
        if !request.service.is_empty() {
            return Err(Problem::new(Code::NotFound, "unknown service"));
        }
        Ok(HealthCheckResponse { status: self.serving_status() })
    }

    fn serving_status(&self) -> u64 {
        if self.check_ready().is_ok() { SERVING } else { NOT_SERVING }
    }
}

/// Sends the status at once, and again whenever it changes.
pub(super) async fn watch_health(Exchange { call, mut requests, answers }: Exchange) -> Response {
    let request: HealthCheckRequest = match requests.single().await {
        Ok(request) => request,
        Err(problem) => return refuse(requests, answers, problem).await,
    };
    if !request.service.is_empty() {
        // The protocol wants the stream to stay open, in case the service appears later.
        let unknown = stream::iter([Ok(HealthCheckResponse { status: SERVICE_UNKNOWN })]);
        return answer_with_stream(answers, unknown.chain(stream::pending()).boxed()).await;
    }
    // The stream's state is the call, and the status that was sent last.
    let next_change = |(call, sent): (Call, Option<u64>)| async move {
        loop {
            let status = call.serving_status();
            if sent != Some(status) {
                return Some((Ok(HealthCheckResponse { status }), (call, Some(status))));
            }
            sleep(WATCH_INTERVAL).await;
        }
    };
    answer_with_stream(answers, stream::unfold((call, None), next_change).boxed()).await
}
