//! etcd's health checks: the HTTP endpoints `/health`, `/livez` and `/readyz`, and the
//! `grpc.health.v1` service.
//!
//! The gate responds in place of an etcd member. It has three checks:
//!
//! - `check_ready`: according to its background probe, the gate should receive traffic.
//! - `check_member`: nothing but a full disk prevents writes, and the local node is healthy.
//! - `check_health`: like `check_member`, and the leader lacks neither disk space nor memory.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use hyper::{StatusCode, Uri};
use raft_commands::etcd::error::{Code, EtcdError};
use tokio::time::sleep;

use super::{CallContext, CallParts, HttpResponse, Responder, json, reject, respond_with_stream};
use crate::etcd::messages::{HealthCheckRequest, HealthCheckResponse};
use crate::etcd::server::responder::static_response;

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// The names of etcd's checks. A gate stores no data and is never a learner, so only
/// [`CLUSTER_CHECK`] can fail.
const LIVENESS_CHECKS: &[&str] = &["serializable_read"];
const READINESS_CHECKS: &[&str] =
    &["data_corruption", "serializable_read", CLUSTER_CHECK, "non_learner"];
const CLUSTER_CHECK: &str = "linearizable_read";

/// The values of `ServingStatus` in `grpc.health.v1`.
const SERVING: u64 = 1;
const NOT_SERVING: u64 = 2;
const SERVICE_UNKNOWN: u64 = 3;

/// How often a health watch polls for a status change.
const WATCH_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A request to one of the HTTP health endpoints.
pub(super) enum HealthProbe {
    /// `/health`.
    Member,
    /// `/health?exclude=NOSPACE`.
    MemberIgnoringSpace,
    /// `/health?serializable=true`, which was the liveness probe before there was `/livez`.
    LegacyLiveness,
    /// `/livez`, `/readyz`, or a single check below them.
    Checks { names: Vec<&'static str>, is_verbose: bool },
}

impl HealthProbe {
    /// Returns the probe that a URI selects, if any.
    pub(super) fn from_uri(uri: &Uri) -> Option<HealthProbe> {
        let parameters = || uri.query().unwrap_or_default().split('&');
        let is_excluded = |name: &str| {
            parameters().any(|parameter| parameter.strip_prefix("exclude=") == Some(name))
        };
        // The path is `/PAGE` or `/PAGE/CHECK`.
        let mut segments = uri.path().splitn(3, '/').skip(1);
        let page = segments.next()?;
        let check_name = segments.next();
        let checks = match (page, check_name) {
            ("health", None) if parameters().any(|parameter| parameter == "serializable=true") => {
                return Some(HealthProbe::LegacyLiveness);
            }
            ("health", None) if is_excluded("NOSPACE") => {
                return Some(HealthProbe::MemberIgnoringSpace);
            }
            ("health", None) => return Some(HealthProbe::Member),
            ("livez", _) => LIVENESS_CHECKS,
            ("readyz", _) => READINESS_CHECKS,
            _ => return None,
        };
        let names = match check_name {
            Some(check_name) => vec![*checks.iter().find(|name| **name == check_name)?],
            None => checks.iter().copied().filter(|name| !is_excluded(name)).collect(),
        };
        let is_verbose = parameters().any(|parameter| parameter.starts_with("verbose"));
        Some(HealthProbe::Checks { names, is_verbose })
    }

    /// Whether the probe only checks that the process is alive.
    pub(super) fn is_liveness(&self) -> bool {
        match self {
            HealthProbe::LegacyLiveness => true,
            HealthProbe::Checks { names, .. } => names == LIVENESS_CHECKS,
            HealthProbe::Member | HealthProbe::MemberIgnoringSpace => false,
        }
    }

    /// The response to a liveness probe. It is static, so even a gate with an exhausted memory
    /// budget can send it.
    pub(super) fn liveness_response(&self) -> HttpResponse {
        match self {
            HealthProbe::LegacyLiveness => {
                static_response(json::CONTENT_TYPE, r#"{"health":"true"}"#)
            }
            _ => static_response(PLAIN_TEXT, "ok\n"),
        }
    }

    pub(super) async fn respond(self, call: CallContext, responder: Responder) -> HttpResponse {
        match self {
            HealthProbe::Member => health_response(responder, call.check_health().await),
            HealthProbe::MemberIgnoringSpace => {
                health_response(responder, call.check_member().await.map(drop))
            }
            HealthProbe::LegacyLiveness => self.liveness_response(),
            HealthProbe::Checks { names, is_verbose } => {
                let error = call.check_ready().err().filter(|_| names.contains(&CLUSTER_CHECK));
                let details = format_checks(&names, error.as_ref());
                let (status, body) = match error {
                    Some(_) => (StatusCode::SERVICE_UNAVAILABLE, details),
                    None if is_verbose => (StatusCode::OK, details + "ok\n"),
                    None => (StatusCode::OK, "ok\n".to_owned()),
                };
                respond_with_status(responder, status, PLAIN_TEXT, body)
            }
        }
    }
}

/// Formats one line per check, as etcd does. `cluster_error` is the error of [`CLUSTER_CHECK`], if
/// it failed.
fn format_checks(names: &[&str], cluster_error: Option<&EtcdError>) -> String {
    let format_line = |name: &&str| match cluster_error {
        Some(error) if *name == CLUSTER_CHECK => format!("[-]{name} failed: {}\n", error.message),
        _ => format!("[+]{name} ok\n"),
    };
    names.iter().map(format_line).collect()
}

/// Builds the response for `/health`.
fn health_response(responder: Responder, result: Result<(), EtcdError>) -> HttpResponse {
    let (status, body) = match result {
        Ok(()) => (StatusCode::OK, serde_json::json!({"health": "true"})),
        Err(error) => (
            StatusCode::SERVICE_UNAVAILABLE,
            serde_json::json!({"health": "false", "reason": error.message}),
        ),
    };
    respond_with_status(responder, status, json::CONTENT_TYPE, body.to_string())
}

fn respond_with_status(
    responder: Responder,
    status: StatusCode,
    content_type: &'static str,
    body: String,
) -> HttpResponse {
    let mut response = responder.plain(content_type, Ok(body.into()));
    // If there was no memory for the body, the response already is an error.
    if response.status().is_success() {
        *response.status_mut() = status;
    }
    response
}

impl CallContext {
    pub(super) async fn health_check(
        &self,
        request: HealthCheckRequest,
    ) -> Result<HealthCheckResponse, EtcdError> {
        // As in etcd, only the server as a whole has a status. Its name is empty.
        if !request.service.is_empty() {
            return Err(EtcdError::new(Code::NotFound, "unknown service"));
        }
        Ok(HealthCheckResponse { status: self.serving_status() })
    }

    fn serving_status(&self) -> u64 {
        if self.check_ready().is_ok() { SERVING } else { NOT_SERVING }
    }
}

/// Sends the status at once, and again whenever it changes.
pub(super) async fn handle_health_watch(
    CallParts { call, mut requests, responder }: CallParts,
) -> HttpResponse {
    let request: HealthCheckRequest = match requests.read_unary().await {
        Ok(request) => request,
        Err(error) => return reject(requests, responder, error).await,
    };
    if !request.service.is_empty() {
        // The protocol requires the stream to stay open, in case the service appears later.
        let unknown = stream::iter([Ok(HealthCheckResponse { status: SERVICE_UNKNOWN })]);
        return respond_with_stream(responder, unknown.chain(stream::pending()).boxed()).await;
    }
    // The stream's state is the call, and the status that was sent last.
    let next_change = |(call, last_status): (CallContext, Option<u64>)| async move {
        loop {
            let status = call.serving_status();
            if last_status != Some(status) {
                return Some((Ok(HealthCheckResponse { status }), (call, Some(status))));
            }
            sleep(WATCH_POLL_INTERVAL).await;
        }
    };
    respond_with_stream(responder, stream::unfold((call, None), next_change).boxed()).await
}
