//! Which path does what.

use raft_node::model::{Index, LogId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::fields::Long;
use super::header::Headers;
use super::http::Head;
use super::kv::Answered;
use super::members::Members;
use super::messages::{
    AuthenticateRequest, AuthenticateResponse, EmptyRequest, Headed, LeaseRequest,
    MemberListResponse, StatusResponse, Streamed,
};
use super::pool::{Pool, User};
use super::problem::{AUTH_FAILED, AUTH_OFF, Code, NO_LEADER, Problem, USER_EMPTY};
use super::store::Store;
use super::{kv, lease};
use crate::cluster::check_leader;

/// The version of etcd whose API this is. From 3.4 on, clients use the paths that begin with `/v3`.
const VERSION: &str = "3.5.0";

/// The most objects in a request. The largest transaction of etcd has fewer.
const MAX_OBJECTS: usize = 4096;

/// Answers requests of etcd's API, except for watches.
#[derive(Debug)]
pub(super) struct Api {
    pub(super) pool: Pool,
    pub(super) headers: Headers,
    pub(super) members: Members,
    /// Whether only clients are served that have logged in.
    pub(super) requires_login: bool,
}

impl Api {
    /// The answer in JSON.
    pub(super) fn answer(&self, head: &Head, body: &[u8]) -> Result<Vec<u8>, Problem> {
        match (head.method.as_str(), head.path.as_str()) {
            ("GET" | "HEAD", "/version") => Ok(version()),
            ("GET" | "HEAD", "/health") => self.health(),
            ("POST", path) => match path.strip_prefix("/v3/") {
                Some(path) => self.call(path, head, body),
                None => Err(not_served(&head.path)),
            },
            _ => Err(not_served(&head.path)),
        }
    }

    fn call(&self, path: &str, head: &Head, body: &[u8]) -> Result<Vec<u8>, Problem> {
        match path {
            "auth/authenticate" => return self.authenticate(head, body),
            // Patroni asks for this before it logs in.
            "cluster/member/list" => return self.members(head, body),
            _ => {}
        }
        self.user(head)?;
        match path {
            "kv/range" => self.with(head, body, kv::range),
            "kv/put" => self.with(head, body, kv::put),
            "kv/deleterange" => self.with(head, body, kv::delete_range),
            "kv/txn" => self.with(head, body, kv::txn),
            "lease/grant" => self.with(head, body, lease::grant),
            "lease/revoke" | "kv/lease/revoke" => self.with(head, body, lease::revoke),
            "lease/timetolive" | "kv/lease/timetolive" => {
                self.with(head, body, lease::time_to_live)
            }
            "lease/keepalive" => self.keep_alive(head, body),
            "maintenance/status" => self.status(head, body),
            _ => Err(not_served(&head.path)),
        }
    }

    /// The user who sends a request.
    pub(super) fn user(&self, head: &Head) -> Result<User, Problem> {
        match &head.token {
            None if self.requires_login => Err(USER_EMPTY),
            token => Ok(token.clone()),
        }
    }

    /// The password of a user is its token, which the client sends from then on.
    fn authenticate(&self, head: &Head, body: &[u8]) -> Result<Vec<u8>, Problem> {
        let AuthenticateRequest { name, password: token } = one(body)?;
        let (owner, has_permissions) = self.pool.with(&None, |store| store.owner(&token))?;
        if !has_permissions && !self.requires_login {
            return Err(AUTH_OFF);
        }
        if owner != Some(name) {
            return Err(AUTH_FAILED);
        }
        let id = self.pool.with(&Some(token.as_str().into()), |store| store.now())?;
        Ok(to_json(&self.headed(head, (id, AuthenticateResponse { token }))))
    }

    /// Reads a request, and carries it out with a connection to the cluster.
    fn with<Q: DeserializeOwned + Default, A: Serialize>(
        &self,
        head: &Head,
        body: &[u8],
        act: impl FnOnce(&mut Store<'_>, Q) -> Answered<A>,
    ) -> Result<Vec<u8>, Problem> {
        let request = one(body)?;
        let answer = self.pool.with(&head.token, |store| act(store, request))?;
        Ok(to_json(&self.headed(head, answer)))
    }

    fn headed<A>(&self, head: &Head, (id, body): (LogId, A)) -> Headed<A> {
        Headed { header: self.headers.of(self.members.own_id(head), id), body }
    }

    /// Each object in the request has one in the answer.
    fn keep_alive(&self, head: &Head, body: &[u8]) -> Result<Vec<u8>, Problem> {
        let mut answers = Vec::new();
        for request in requests::<LeaseRequest>(body)? {
            let request = request?;
            let answer = self.pool.with(&head.token, |store| lease::keep_alive(store, request))?;
            answers.extend(to_json(&Streamed { result: self.headed(head, answer) }));
            answers.push(b'\n');
        }
        Ok(answers)
    }

    fn health(&self) -> Result<Vec<u8>, Problem> {
        self.pool.with(&None, |store| Ok(check_leader(store.client)?))?;
        Ok(br#"{"health":"true"}"#.to_vec())
    }

    /// Names the gates, also while the cluster has no leader. Clients ask another one of them when this one
    /// doesn't answer.
    fn members(&self, head: &Head, body: &[u8]) -> Result<Vec<u8>, Problem> {
        one::<EmptyRequest>(body)?;
        // As that of etcd, this header has no revision.
        let header = self.headers.as_of(self.members.own_id(head), Index::ZERO, &self.pool);
        if head.requires_leader && header.raft_term == Long(0) {
            return Err(NO_LEADER);
        }
        let body = MemberListResponse { members: self.members.list(head) };
        Ok(to_json(&Headed { header, body }))
    }

    fn status(&self, head: &Head, body: &[u8]) -> Result<Vec<u8>, Problem> {
        one::<EmptyRequest>(body)?;
        let ask = |store: &mut Store<'_>| Ok((store.now()?, store.client.status()?));
        let (id, status) = self.pool.with(&head.token, ask)?;
        let header = self.headers.of(self.members.own_id(head), id);
        let leader = status.leader.map(|node| {
            let member = status.configuration.members().iter().find(|member| member.id == node);
            self.members.leader_id(head, member.map_or("", |member| member.address.as_str()))
        });
        let bytes = Long::of(status.state_bytes);
        let response = StatusResponse {
            raft_term: header.raft_term,
            version: VERSION.to_owned(),
            db_size: bytes,
            db_size_in_use: bytes,
            leader: leader.unwrap_or_default(),
            raft_index: Long::of(status.commit.0),
            raft_applied_index: Long::of(status.applied.0),
        };
        Ok(to_json(&Headed { header, body: response }))
    }
}

fn version() -> Vec<u8> {
    let cluster = VERSION.rsplit_once('.').map_or(VERSION, |(minor, _)| minor);
    format!(r#"{{"etcdserver":"{VERSION}","etcdcluster":"{cluster}.0"}}"#).into_bytes()
}

fn not_served(path: &str) -> Problem {
    let text = format!(
        "raft-gate doesn't serve {path} with this method; docs/etcd.md lists what it serves"
    );
    Problem::new(if path.starts_with("/v3/") { Code::Unimplemented } else { Code::NotFound }, text)
}

/// Reads the objects of a request, one after the other.
pub(super) fn requests<'a, Q: DeserializeOwned + 'a>(
    body: &'a [u8],
) -> Result<impl Iterator<Item = Result<Q, Problem>> + 'a, Problem> {
    // Bytes are in base64, which has no braces.
    if memchr::memchr_iter(b'{', body).count() > MAX_OBJECTS {
        let text = format!("a request has at most {MAX_OBJECTS} objects");
        return Err(Problem::new(Code::InvalidArgument, text));
    }
    let objects = serde_json::Deserializer::from_slice(body).into_iter::<Option<Q>>();
    let malformed = |error: serde_json::Error| {
        Problem::new(Code::InvalidArgument, format!("the request can't be read: {error}"))
    };
    Ok(objects.map(move |object| object.map_err(malformed)).filter_map(Result::transpose))
}

/// Reads the only object of a request. Clients may send nothing in place of an empty one.
fn one<Q: DeserializeOwned + Default>(body: &[u8]) -> Result<Q, Problem> {
    Ok(requests(body)?.next().transpose()?.unwrap_or_default())
}

pub(super) fn to_json(answer: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(answer).expect("every answer has a form in JSON")
}
