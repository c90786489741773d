//! Which path does what, in both protocols.
//!
//! [`answer`] is called for each HTTP request. It tells gRPC from JSON, reserves memory for the call, reads
//! the client's identity from the headers, and finds the route: a call of the API ([`api_handler`]), a page
//! such as `/version` ([`page_handler`]), or a health probe. A handler reads the requests, calls a method of
//! [`Call`], and writes the answers. Most are unary and come from one macro; the others end this file.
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
use raft_commands::etcd::problem::{BUSY, Code, Problem};
use tokio::time::timeout;

use self::probes::{Probe, watch_health};
use super::answers::{Answers, Response, STOPPED};
use super::connection::Peer;
use super::requests::Requests;
use super::{CALL_BYTES, Protocol, grpc, json};
use crate::audit;
use crate::etcd::api::{Call, Messages, User, VERSION};
use crate::etcd::fields::Json;
use crate::etcd::members::Reached;
use crate::etcd::messages::{Empty, RangeRequest, WatchRequest};
use crate::files::certificate_metrics;
use crate::metrics::prometheus;

/// What the paths of the JSON API begin with. Clients of etcd before 3.4 use the last two.
const JSON_PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

/// Keepalives in a JSON body of up to this length are answered together.
const SHORT_BODY_BYTES: u64 = 16 << 10;

/// A call with its two directions.
struct Exchange {
    call: Call,
    requests: Requests,
    answers: Answers,
}

type Handler = fn(Exchange) -> BoxFuture<'static, Response>;

/// What answers a request.
enum Route {
    Handler(Handler),
    Probe(Probe),
}

/// The handler of a unary call: it reads one request, awaits this method of [`Call`], and writes its answer.
///
/// The optional second argument is a function that wraps the method's future. Calls that may wait for ever
/// name [`unless_stopped`], so that they don't keep the gate from stopping.
macro_rules! unary {
    ($method:ident $(, $wrapper:ident)?) => {
        |Exchange { call, mut requests, answers }| {
            Box::pin(async move {
                let answer = match requests.single().await {
                    Ok(request) => call.$method(request),
                    Err(problem) => return refuse(requests, answers, problem).await,
                };
                $(let answer = $wrapper(answer, &answers.peer);)?
                let answer = answer.await;
                answers.single(answer)
            })
        }
    };
}

/// The handler for the name of a gRPC method, or for a path of the JSON API without its prefix.
fn api_handler(name: &str) -> Option<Handler> {
    Some(match name {
        "/etcdserverpb.KV/Put" | "kv/put" => unary!(put),
        "/etcdserverpb.KV/Range" | "kv/range" => |exchange| range(exchange).boxed(),
        "/etcdserverpb.KV/Txn" | "kv/txn" => unary!(txn),
        "/etcdserverpb.KV/DeleteRange" | "kv/deleterange" => unary!(delete_range),
        "/etcdserverpb.KV/Compact" | "kv/compaction" => unary!(compact),
        "/etcdserverpb.Watch/Watch" | "watch" => |exchange| watch(exchange).boxed(),
        "/etcdserverpb.Lease/LeaseGrant" | "lease/grant" => unary!(lease_grant),
        "/etcdserverpb.Lease/LeaseKeepAlive" | "lease/keepalive" => {
            |exchange| keep_alive(exchange).boxed()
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
            |exchange| snapshot(exchange).boxed()
        }
        "/etcdserverpb.Auth/Authenticate" | "auth/authenticate" => unary!(authenticate),
        "/v3lockpb.Lock/Lock" | "lock/lock" => unary!(lock, unless_stopped),
        "/v3lockpb.Lock/Unlock" | "lock/unlock" => unary!(unlock),
        "/v3electionpb.Election/Campaign" | "election/campaign" => unary!(campaign, unless_stopped),
        "/v3electionpb.Election/Proclaim" | "election/proclaim" => unary!(proclaim),
        "/v3electionpb.Election/Leader" | "election/leader" => unary!(leader),
        "/v3electionpb.Election/Resign" | "election/resign" => unary!(resign),
        "/v3electionpb.Election/Observe" | "election/observe" => {
            |exchange| observe(exchange).boxed()
        }
        "/grpc.health.v1.Health/Check" => unary!(health_check),
        "/grpc.health.v1.Health/Watch" => |exchange| watch_health(exchange).boxed(),
        _ => return None,
    })
}

/// Calls of etcd that the gate doesn't serve: the start of the gRPC name, the start of the JSON path, and the
/// advice in the error. The first match counts.
const REPLACED: &[(&str, &str, &str)] = &[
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
pub(super) fn answer(peer: &Arc<Peer>, request: Request<Incoming>) -> BoxFuture<'static, Response> {
    peer.shared.metrics.requests.fetch_add(1, Ordering::Relaxed);
    let (head, body) = request.into_parts();
    let content_type = head.headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    let is_grpc =
        head.version == Version::HTTP_2 && content_type.starts_with(grpc::CONTENT_TYPE.as_ref());
    let protocol = if is_grpc { Protocol::Grpc } else { Protocol::Json };
    let awaits_continue = head.version == Version::HTTP_11 && head.headers.contains_key(EXPECT);
    let requests = Requests::new(Arc::clone(peer), protocol, body, awaits_continue);
    // The call holds its headers while it is open, so they count as its memory.
    let header_bytes: usize = head.headers.values().map(HeaderValue::len).sum();
    let bytes = CALL_BYTES + header_bytes + head.uri.host().map_or(0, str::len);
    let permit = if peer.is_refused { None } else { peer.shared.call_bytes.take_many(bytes) };
    let call = call_of(peer, &head, protocol);
    let answers = Answers { peer: Arc::clone(peer), user: call.user.clone(), protocol, permit };
    let route = route(&head, protocol);
    if answers.permit.is_none() {
        // Liveness probes still succeed: a gate that is only busy must not be restarted.
        return match route {
            Ok(Route::Probe(probe)) if probe.is_liveness() => ready(probe.alive()).boxed(),
            _ => refuse(requests, answers, BUSY).boxed(),
        };
    }
    match route {
        Ok(Route::Handler(handler)) => handler(Exchange { call, requests, answers }),
        Ok(Route::Probe(probe)) => probe.answer(call, answers).boxed(),
        Err(problem) => refuse(requests, answers, problem).boxed(),
    }
}

fn route(head: &Parts, protocol: Protocol) -> Result<Route, Problem> {
    // Only browsers send this header. Any page could otherwise reach a gate on its visitor's host.
    if head.headers.contains_key(ORIGIN) {
        return Err(Problem::new(Code::PermissionDenied, "web pages can't use this API"));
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
            .or_else(|| Probe::of(&head.uri).map(Route::Probe)),
        _ => None,
    };
    route.ok_or_else(|| not_served(path, name))
}

/// The error for a request without a route. `name` is as for [`api_handler`], if the path belongs to the API.
fn not_served(path: &str, name: Option<&str>) -> Problem {
    let code = if name.is_some() { Code::Unimplemented } else { Code::NotFound };
    // A call that is served, but only with POST, needs no advice.
    let name = name.filter(|name| api_handler(name).is_none()).unwrap_or_default();
    let name = name.trim_start_matches("/etcdserverpb.");
    let begins = |start: &&str| name.starts_with(start);
    let text = match REPLACED.iter().find(|(grpc, json, _)| begins(grpc) || begins(json)) {
        Some((_, _, advice)) => format!("raft-gate doesn't serve {path:.200}: {advice}"),
        None => format!(
            "raft-gate doesn't serve {path:.200} with this method; docs/etcd.md lists what it \
             serves"
        ),
    };
    Problem::new(code, text)
}

/// Reads from the headers who the client is and what it prefers. In JSON, gRPC's metadata has the prefix
/// `grpc-metadata-`.
fn call_of(peer: &Peer, head: &Parts, protocol: Protocol) -> Call {
    const TOKEN: [HeaderName; 3] = [
        HeaderName::from_static("token"),
        AUTHORIZATION,
        HeaderName::from_static("grpc-metadata-token"),
    ];
    const HAS_LEADER: [HeaderName; 2] =
        [HeaderName::from_static("hasleader"), HeaderName::from_static("grpc-metadata-hasleader")];
    let first_value = |names: &[HeaderName]| {
        let mut values = names.iter().filter_map(|name| head.headers.get(name));
        let value = values.find(|value| !value.is_empty())?;
        Some(String::from_utf8_lossy(value.as_bytes()))
    };
    let authority = head.uri.authority().map(|authority| authority.as_str().into());
    let authority = authority.or_else(|| first_value(&[HOST]));
    let host = authority.as_deref().and_then(address_in);
    Call {
        api: Arc::clone(&peer.shared.api),
        user: first_value(&TOKEN)
            .map_or_else(|| peer.user.clone(), |token| User::Token(token.into())),
        address: peer.address,
        reached: Reached::new(protocol, &peer.local, host),
        requires_leader: first_value(&HAS_LEADER).is_some_and(|value| value == "true"),
        deadline: super::deadline::of(&head.headers),
    }
}

/// The `host:port` in an authority. Of the [malformed ones](super::authority), `http://HOST:PORT` still has
/// it, and `#initially=...` has none.
fn address_in(authority: &str) -> Option<&str> {
    if authority.starts_with('#') { None } else { authority.rsplit('/').next() }
}

/// Answers with an error. It first discards the request, since a client that is still sending may not read.
async fn refuse(requests: Requests, answers: Answers, problem: Problem) -> Response {
    requests.discard().await;
    answers.error(&problem)
}

async fn unless_stopped<A>(
    answer: impl Future<Output = Result<A, Problem>>,
    peer: &Peer,
) -> Result<A, Problem> {
    tokio::select! {
        biased;
        answer = answer => answer,
        () = peer.shared.stopping() => Err(STOPPED),
    }
}

/// The handler of a page that is read with GET.
fn page_handler(path: &str) -> Option<Handler> {
    Some(match path {
        "/version" => |Exchange { answers, .. }| {
            let (minor, _) = VERSION.rsplit_once('.').unwrap_or_default();
            let page = format!(r#"{{"etcdserver":"{VERSION}","etcdcluster":"{minor}.0"}}"#);
            Box::pin(async { answers.page(json::CONTENT_TYPE, Ok(page.into())) })
        },
        "/metrics" => |Exchange { call, answers, .. }| {
            let metrics = [
                &answers.peer.shared.metrics.list()[..],
                &[call.api.cluster.health.metric()],
                &audit::metrics(),
                &certificate_metrics(),
            ]
            .concat();
            let page = prometheus(&metrics).into();
            Box::pin(async { answers.page("text/plain; version=0.0.4", Ok(page)) })
        },
        _ => return None,
    })
}

/// Answers with a stream. In JSON its head waits for the first message, so that a refusal has a status.
async fn answer_with_stream<A: Message + Json + 'static>(
    answers: Answers,
    messages: Messages<A>,
) -> Response {
    let mut messages = answers.until_stop(messages);
    if answers.protocol == Protocol::Grpc {
        return answers.stream(messages);
    }
    match messages.next().await {
        Some(Err(problem)) => answers.error(&problem),
        first => answers.stream(stream::iter(first).chain(messages).boxed()),
    }
}

async fn range(Exchange { call, mut requests, answers }: Exchange) -> Response {
    let request = match requests.single().await {
        Ok(request) => request,
        Err(problem) => return refuse(requests, answers, problem).await,
    };
    // A read could succeed while the node that this gate stands for is down. etcdctl must see that.
    if answers.protocol == Protocol::Grpc
        && is_health_check(&request)
        && let Err(problem) = Box::pin(call.check_endpoint()).await
    {
        return answers.error(&problem);
    }
    match call.range(request).await {
        Ok(range) if range.is_whole() => answers.whole_range(range),
        // Boxed, so that the future of a short range stays small.
        Ok(range) => Box::pin(answers.long_range(range)).await,
        Err(problem) => answers.error(&problem),
    }
}

/// Whether this is the read by which `etcdctl endpoint health` judges a member.
fn is_health_check(request: &RangeRequest) -> bool {
    const KEY: &str = "health";
    request.key == KEY && *request == RangeRequest { key: KEY.into(), ..RangeRequest::default() }
}

async fn observe(Exchange { call, mut requests, answers }: Exchange) -> Response {
    match requests.single().await {
        Ok(request) => answer_with_stream(answers, call.observe(request)).await,
        Err(problem) => refuse(requests, answers, problem).await,
    }
}

async fn snapshot(Exchange { call, mut requests, answers }: Exchange) -> Response {
    match requests.single::<Empty>().await {
        Ok(_) => answer_with_stream(answers, call.snapshot()).await,
        Err(problem) => refuse(requests, answers, problem).await,
    }
}

async fn keep_alive(Exchange { call, requests, answers }: Exchange) -> Response {
    let is_short = requests.length().is_some_and(|length| length <= SHORT_BODY_BYTES);
    let messages = call.lease_keep_alive(requests.into_messages());
    if answers.protocol == Protocol::Grpc || !is_short {
        return answer_with_stream(answers, messages).await;
    }
    // Most clients of the JSON API take this for a unary call. So a short body gets all its answers in one
    // page, and an error as the status.
    let page = messages.map_ok(|answer| json::encode_streamed(&answer)).try_concat().await;
    answers.page(json::CONTENT_TYPE, page)
}

async fn watch(Exchange { call, mut requests, answers }: Exchange) -> Response {
    if answers.protocol == Protocol::Grpc {
        let responses =
            call.serve_watches(Protocol::Grpc, requests.into_messages(), answers.stop());
        return answers.stream(responses);
    }
    // In JSON, the answer to the first request decides the status.
    let time_limit = answers.peer.start_time_limit();
    let first = match requests.next::<WatchRequest>().await {
        Ok(Some(first)) if first.create_request.is_some() => first,
        other => {
            let text = "a request to /v3/watch begins with a create_request";
            let problem = other.err().unwrap_or(Problem::new(Code::Unimplemented, text));
            return refuse(requests, answers, problem).await;
        }
    };
    drop(time_limit);
    // Without a leader, the first message doesn't come. Whether the head may go out before it depends on the
    // client. One without a start revision takes the head as the start of its watch, so the head must wait.
    // Patroni has a start revision, and needs the head: it can't abandon a watch before it has got that.
    let has_revision =
        first.create_request.as_ref().is_some_and(|create| create.start_revision != 0);
    let may_send_head_early = has_revision && !call.requires_leader;
    let requests = stream::iter([Ok(first)]).chain(requests.into_messages()).boxed();
    let mut messages = call.serve_watches(Protocol::Json, requests, answers.stop());
    let created = if may_send_head_early {
        // After this time, the head goes out without the first message.
        timeout(answers.peer.shared.head_time, messages.next()).await.unwrap_or(None)
    } else {
        messages.next().await
    };
    match created {
        // An outage is written like an error within a stream, and all else like that of a unary call.
        Some(Err(problem)) if problem.is_outage() => {
            answers.error_as(&problem, json::streamed_error)
        }
        Some(Err(problem)) => answers.error(&problem),
        created => answers.stream(stream::iter(created).chain(messages).boxed()),
    }
}
