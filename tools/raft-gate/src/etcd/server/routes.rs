//! Which path does what, in both protocols.
//!
//! [`answer`] is called for each HTTP request. It tells gRPC from JSON, reserves memory for the call, reads
//! the client's identity from the headers, and finds the route: a call of the API ([`api_handler`]), a page
//! such as `/version` ([`page_handler`]), or a health probe. A handler reads the requests, calls a method of
//! [`CallContext`], and writes the answers. Most are unary and come from one macro; the others end this file.
//!
//! The *head* of a response is its status and headers. In JSON the status tells of an error, so the head of
//! a stream waits for the first message. gRPC has its status in the trailers.

mod probes;

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, EXPECT, HOST, HeaderName, HeaderValue, ORIGIN};
use hyper::http::request::Parts;
use hyper::{Method, Request, Version};
use prost::Message;
use raft_commands::etcd::error::{BUSY, Code, EtcdError};
use tokio::time::timeout;

use self::probes::{HealthProbe, handle_health_watch};
use super::connection::ClientConnection;
use super::request_reader::RequestReader;
use super::responder::{HttpResponse, Responder, STOPPED};
use super::{CALL_OVERHEAD_BYTES, Protocol, grpc, json};
use crate::audit;
use crate::credentials::certificate_metrics;
use crate::etcd::api::{CallContext, ETCD_VERSION, MessageStream, UserIdentity};
use crate::etcd::json_codec::JsonCodec;
use crate::etcd::members::GateAddresses;
use crate::etcd::messages::{Empty, RangeRequest, WatchRequest};
use crate::metrics::format_prometheus;

/// What the paths of the JSON API begin with. Clients of etcd before 3.4 use the last two.
const JSON_PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

/// Keepalives in a JSON body of up to this length are answered together.
const SHORT_BODY_BYTES: u64 = 16 << 10;

/// A call with its two directions.
struct CallParts {
    call: CallContext,
    requests: RequestReader,
    responder: Responder,
}

type Handler = fn(CallParts) -> BoxFuture<'static, HttpResponse>;

/// What answers a request.
enum Route {
    Handler(Handler),
    Probe(HealthProbe),
}

/// The handler of a unary call: it reads one request, awaits this method of [`CallContext`], and writes its answer.
///
/// The optional second argument is a function that wraps the method's future. Calls that may wait for ever
/// name [`abort_on_shutdown`], so that they don't keep the gate from stopping.
macro_rules! unary {
    ($method:ident $(, $wrapper:ident)?) => {
        |CallParts { call, mut requests, responder }| {
            Box::pin(async move {
                let response = match requests.read_unary().await {
                    Ok(request) => call.$method(request),
                    Err(error) => return reject(requests, responder, error).await,
                };
                $(let response = $wrapper(response, &responder.conn);)?
                let response = response.await;
                responder.unary(response)
            })
        }
    };
}

/// The handler for the name of a gRPC method, or for a path of the JSON API without its prefix.
fn api_handler(name: &str) -> Option<Handler> {
    Some(match name {
        "/etcdserverpb.KV/Put" | "kv/put" => unary!(put),
        "/etcdserverpb.KV/Range" | "kv/range" => |parts| handle_range(parts).boxed(),
        "/etcdserverpb.KV/Txn" | "kv/txn" => unary!(txn),
        "/etcdserverpb.KV/DeleteRange" | "kv/deleterange" => unary!(delete_range),
        "/etcdserverpb.KV/Compact" | "kv/compaction" => unary!(compact),
        "/etcdserverpb.Watch/Watch" | "watch" => |parts| handle_watch(parts).boxed(),
        "/etcdserverpb.Lease/LeaseGrant" | "lease/grant" => unary!(lease_grant),
        "/etcdserverpb.Lease/LeaseKeepAlive" | "lease/keepalive" => {
            |parts| handle_keep_alive(parts).boxed()
        }
        "/etcdserverpb.Lease/LeaseRevoke" | "lease/revoke" | "kv/lease/revoke" => {
            unary!(lease_revoke)
        }
        "/etcdserverpb.Lease/LeaseTimeToLive" | "lease/timetolive" | "kv/lease/timetolive" => {
            unary!(lease_time_to_live)
        }
        "/etcdserverpb.Lease/LeaseLeases" | "lease/leases" | "kv/lease/leases" => {
            unary!(lease_leases)
        }
        "/etcdserverpb.Cluster/MemberList" | "cluster/member/list" => unary!(member_list),
        "/etcdserverpb.Maintenance/Status" | "maintenance/status" => unary!(status),
        "/etcdserverpb.Maintenance/Alarm" | "maintenance/alarm" => unary!(alarm),
        "/etcdserverpb.Maintenance/Defragment" | "maintenance/defragment" => unary!(defragment),
        "/etcdserverpb.Maintenance/Snapshot" | "maintenance/snapshot" => {
            |parts| handle_snapshot(parts).boxed()
        }
        "/etcdserverpb.Auth/Authenticate" | "auth/authenticate" => unary!(authenticate),
        "/v3lockpb.Lock/Lock" | "lock/lock" => unary!(lock, abort_on_shutdown),
        "/v3lockpb.Lock/Unlock" | "lock/unlock" => unary!(unlock),
        "/v3electionpb.Election/Campaign" | "election/campaign" => {
            unary!(campaign, abort_on_shutdown)
        }
        "/v3electionpb.Election/Proclaim" | "election/proclaim" => unary!(proclaim),
        "/v3electionpb.Election/Leader" | "election/leader" => unary!(leader),
        "/v3electionpb.Election/Resign" | "election/resign" => unary!(resign),
        "/v3electionpb.Election/Observe" | "election/observe" => {
            |parts| handle_observe(parts).boxed()
        }
        "/grpc.health.v1.Health/Check" => unary!(health_check),
        "/grpc.health.v1.Health/Watch" => |parts| handle_health_watch(parts).boxed(),
        _ => return None,
    })
}

/// Calls of etcd that the gate doesn't serve: the start of the gRPC name, the start of the JSON path, and the
/// advice in the error. The first match counts.
const UNSUPPORTED_CALLS: &[(&str, &str, &str)] = &[
    ("Maintenance/Hash", "maintenance/hash", "run `raft-ctl hash`"),
    ("Maintenance/MoveLeader", "maintenance/transfer-leadership", "run `raft-ctl transfer-leader`"),
    ("Cluster/MemberAdd", "cluster/member/add", "run `raft-ctl members add`"),
    ("Cluster/MemberRemove", "cluster/member/remove", "run `raft-ctl members rm`"),
    ("Cluster/MemberPromote", "cluster/member/promote", "run `raft-ctl members promote`"),
    ("Cluster/MemberUpdate", "cluster/member/update", "see `raft-ctl members`"),
    ("Auth/Role", "auth/role/", "see `raft-ctl role`"),
    ("Auth/", "auth/", "see `raft-ctl user`"),
];

/// Begins to answer a request.
pub(super) fn handle_request(
    conn: &Arc<ClientConnection>,
    request: Request<Incoming>,
) -> BoxFuture<'static, HttpResponse> {
    conn.shared.metrics.requests.fetch_add(1, Ordering::Relaxed);
    let (head, body) = request.into_parts();
    let content_type = head.headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    let is_grpc =
        head.version == Version::HTTP_2 && content_type.starts_with(grpc::CONTENT_TYPE.as_ref());
    let protocol = if is_grpc { Protocol::Grpc } else { Protocol::Json };
    let expects_continue = head.version == Version::HTTP_11 && head.headers.contains_key(EXPECT);
    let requests = RequestReader::new(Arc::clone(conn), protocol, body, expects_continue);
    // The call holds its headers while it is open, so they count as its memory.
    let header_bytes: usize = head.headers.values().map(HeaderValue::len).sum();
    let bytes = CALL_OVERHEAD_BYTES + header_bytes + head.uri.host().map_or(0, str::len);
    let permit =
        if conn.is_rejected { None } else { conn.shared.call_memory.try_acquire_many(bytes) };
    let call = build_call_context(conn, &head, protocol);
    let responder = Responder { conn: Arc::clone(conn), user: call.user.clone(), protocol, permit };
    let route = find_route(&head, protocol);
    if responder.permit.is_none() {
        // Liveness probes still succeed: a gate that is only busy must not be restarted.
        return match route {
            Ok(Route::Probe(probe)) if probe.is_liveness() => {
                ready(probe.liveness_response()).boxed()
            }
            _ => reject(requests, responder, BUSY).boxed(),
        };
    }
    match route {
        Ok(Route::Handler(handler)) => handler(CallParts { call, requests, responder }),
        Ok(Route::Probe(probe)) => probe.respond(call, responder).boxed(),
        Err(error) => reject(requests, responder, error).boxed(),
    }
}

fn find_route(head: &Parts, protocol: Protocol) -> Result<Route, EtcdError> {
    // Only browsers send this header. Any page could otherwise reach a gate on its visitor's host.
    if head.headers.contains_key(ORIGIN) {
        return Err(EtcdError::new(Code::PermissionDenied, "web pages can't use this API"));
    }
    let path = head.uri.path();
    let name = match protocol {
        Protocol::Grpc => Some(path),
        Protocol::Json => JSON_PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix)),
    };
    let route = match (&head.method, protocol) {
        (&Method::POST, _) => name.and_then(api_handler).map(Route::Handler),
        (&Method::GET | &Method::HEAD, Protocol::Json) => page_handler(path)
            .map(Route::Handler)
            .or_else(|| HealthProbe::from_uri(&head.uri).map(Route::Probe)),
        _ => None,
    };
    route.ok_or_else(|| unsupported_error(path, name))
}

/// The error for a request without a route. `name` is as for [`api_handler`], if the path belongs to the API.
fn unsupported_error(path: &str, name: Option<&str>) -> EtcdError {
    let code = if name.is_some() { Code::Unimplemented } else { Code::NotFound };
    // A call that is served, but only with POST, needs no advice.
    let name = name.filter(|name| api_handler(name).is_none()).unwrap_or_default();
    let name = name.trim_start_matches("/etcdserverpb.");
    let has_prefix = |prefix: &&str| name.starts_with(prefix);
    let text =
        match UNSUPPORTED_CALLS.iter().find(|(grpc, json, _)| has_prefix(grpc) || has_prefix(json))
        {
            Some((_, _, hint)) => format!("raft-gate doesn't serve {path:.200}: {hint}"),
            None => format!(
                "raft-gate doesn't serve {path:.200} with this method; docs/etcd.md lists what it \
                 serves"
            ),
        };
    EtcdError::new(code, text)
}

/// Reads from the headers who the client is and what it prefers. In JSON, gRPC's metadata has the prefix
/// `grpc-metadata-`.
fn build_call_context(conn: &ClientConnection, head: &Parts, protocol: Protocol) -> CallContext {
    const TOKEN_HEADERS: [HeaderName; 3] = [
        HeaderName::from_static("token"),
        AUTHORIZATION,
        HeaderName::from_static("grpc-metadata-token"),
    ];
    const HAS_LEADER_HEADERS: [HeaderName; 2] =
        [HeaderName::from_static("hasleader"), HeaderName::from_static("grpc-metadata-hasleader")];
    let first_value = |names: &[HeaderName]| {
        let mut values = names.iter().filter_map(|name| head.headers.get(name));
        let value = values.find(|value| !value.is_empty())?;
        Some(String::from_utf8_lossy(value.as_bytes()))
    };
    let authority = head.uri.authority().map(|authority| authority.as_str().into());
    let authority = authority.or_else(|| first_value(&[HOST]));
    let host = authority.as_deref().and_then(authority_address);
    CallContext {
        api: Arc::clone(&conn.shared.api),
        user: first_value(&TOKEN_HEADERS)
            .map_or_else(|| conn.user.clone(), |token| UserIdentity::Token(token.into())),
        client_addr: conn.client_addr,
        gate_addrs: GateAddresses::new(protocol, &conn.local_addr, host),
        requires_leader: first_value(&HAS_LEADER_HEADERS).is_some_and(|value| value == "true"),
        deadline: super::deadline::from_headers(&head.headers),
    }
}

/// The `host:port` in an authority. Of the [malformed ones](super::authority), `http://HOST:PORT` still has
/// it, and `#initially=...` has none.
fn authority_address(authority: &str) -> Option<&str> {
    if authority.starts_with('#') { None } else { authority.rsplit('/').next() }
}

/// Answers with an error. It first discards the request, since a client that is still sending may not read.
async fn reject(requests: RequestReader, responder: Responder, error: EtcdError) -> HttpResponse {
    requests.discard().await;
    responder.error(&error)
}

async fn abort_on_shutdown<A>(
    response: impl Future<Output = Result<A, EtcdError>>,
    conn: &ClientConnection,
) -> Result<A, EtcdError> {
    tokio::select! {
        biased;
        response = response => response,
        () = conn.shared.shutdown_signal() => Err(STOPPED),
    }
}

/// The handler of a page that is read with GET.
fn page_handler(path: &str) -> Option<Handler> {
    Some(match path {
        "/version" => |CallParts { responder, .. }| {
            let (minor, _) = ETCD_VERSION.rsplit_once('.').unwrap_or_default();
            let body = format!(r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{minor}.0"}}"#);
            Box::pin(async { responder.plain(json::CONTENT_TYPE, Ok(body.into())) })
        },
        "/metrics" => |CallParts { call, responder, .. }| {
            let metrics = [
                &responder.conn.shared.metrics.collect()[..],
                &[call.api.cluster.health.metric()],
                &audit::metrics(),
                &certificate_metrics(),
            ]
            .concat();
            let body = format_prometheus(&metrics).into();
            Box::pin(async { responder.plain("text/plain; version=0.0.4", Ok(body)) })
        },
        _ => return None,
    })
}

/// Answers with a stream. In JSON its head waits for the first message, so that a refusal has a status.
async fn respond_with_stream<A: Message + JsonCodec + 'static>(
    responder: Responder,
    messages: MessageStream<A>,
) -> HttpResponse {
    let mut messages = responder.until_shutdown(messages);
    if responder.protocol == Protocol::Grpc {
        return responder.stream(messages);
    }
    match messages.next().await {
        Some(Err(error)) => responder.error(&error),
        first_message => responder.stream(stream::iter(first_message).chain(messages).boxed()),
    }
}

async fn handle_range(CallParts { call, mut requests, responder }: CallParts) -> HttpResponse {
    let request = match requests.read_unary().await {
        Ok(request) => request,
        Err(error) => return reject(requests, responder, error).await,
    };
    // A read could succeed while the node that this gate stands for is down. etcdctl must see that.
    if responder.protocol == Protocol::Grpc
        && is_health_check(&request)
        && let Err(error) = Box::pin(call.check_endpoint()).await
    {
        return responder.error(&error);
    }
    match call.range(request).await {
        Ok(range) if range.is_complete() => responder.buffered_range(range),
        // Boxed, so that the future of a short range stays small.
        Ok(range) => Box::pin(responder.long_range(range)).await,
        Err(error) => responder.error(&error),
    }
}

/// Whether this is the read by which `etcdctl endpoint health` judges a member.
fn is_health_check(request: &RangeRequest) -> bool {
    const KEY: &str = "health";
    request.key == KEY && *request == RangeRequest { key: KEY.into(), ..RangeRequest::default() }
}

async fn handle_observe(CallParts { call, mut requests, responder }: CallParts) -> HttpResponse {
    match requests.read_unary().await {
        Ok(request) => respond_with_stream(responder, call.observe(request)).await,
        Err(error) => reject(requests, responder, error).await,
    }
}

async fn handle_snapshot(CallParts { call, mut requests, responder }: CallParts) -> HttpResponse {
    match requests.read_unary::<Empty>().await {
        Ok(_) => respond_with_stream(responder, call.snapshot()).await,
        Err(error) => reject(requests, responder, error).await,
    }
}

async fn handle_keep_alive(CallParts { call, requests, responder }: CallParts) -> HttpResponse {
    let is_short = requests.content_length().is_some_and(|length| length <= SHORT_BODY_BYTES);
    let messages = call.lease_keep_alive(requests.into_messages());
    if responder.protocol == Protocol::Grpc || !is_short {
        return respond_with_stream(responder, messages).await;
    }
    // Most clients of the JSON API take this for a unary call. So a short body gets all its answers in one
    // page, and an error as the status.
    let body = messages.map_ok(|response| json::encode_streamed(&response)).try_concat().await;
    responder.plain(json::CONTENT_TYPE, body)
}

async fn handle_watch(CallParts { call, mut requests, responder }: CallParts) -> HttpResponse {
    if responder.protocol == Protocol::Grpc {
        let responses = call.serve_watches(
            Protocol::Grpc,
            requests.into_messages(),
            responder.shutdown_error(),
        );
        return responder.stream(responses);
    }
    // In JSON, the answer to the first request decides the status.
    let time_limit = responder.conn.start_time_limit();
    let first_message = match requests.next_message::<WatchRequest>().await {
        Ok(Some(first_message)) if first_message.create_request.is_some() => first_message,
        other => {
            let text = "a request to /v3/watch begins with a create_request";
            let error = other.err().unwrap_or(EtcdError::new(Code::Unimplemented, text));
            return reject(requests, responder, error).await;
        }
    };
    drop(time_limit);
    // Without a leader, the first message doesn't come. Whether the head may go out before it depends on the
    // client. One without a start revision takes the head as the start of its watch, so the head must wait.
    // Patroni has a start revision, and needs the head: it can't abandon a watch before it has got that.
    let has_revision =
        first_message.create_request.as_ref().is_some_and(|create| create.start_revision != 0);
    let may_send_head_early = has_revision && !call.requires_leader;
    let requests = stream::iter([Ok(first_message)]).chain(requests.into_messages()).boxed();
    let mut messages = call.serve_watches(Protocol::Json, requests, responder.shutdown_error());
    let first_response = if may_send_head_early {
        // After this time, the head goes out without the first message.
        timeout(responder.conn.shared.watch_head_timeout, messages.next()).await.unwrap_or(None)
    } else {
        messages.next().await
    };
    match first_response {
        // An outage is written like an error within a stream, and all else like that of a unary call.
        Some(Err(error)) if error.is_outage() => {
            responder.error_with(&error, json::encode_streamed_error)
        }
        Some(Err(error)) => responder.error(&error),
        first_response => responder.stream(stream::iter(first_response).chain(messages).boxed()),
    }
}
