//! The *examiner* does what an operator does in an outage. As an admin, it asks one node for the age
//! of its data, a stale read, and its log. It prefers a node that has just started.
//!
//! See invariants/stale_reads.rs for the rules. In addition, a node that serves stale reads knows its
//! admin, and a rejection that only a leader can end says so.

use std::time::Duration;

use raft_client::HandshakeOptions;
use raft_model::{Index, StartNumber, Time};
use raft_state::kv::Query;
use raft_wire::{
    AdminRequest, Consistency, DataAge, LogRequest, RejectionCode, ReplyBody, RequestBody,
};

use super::auth::client_auth;
use super::connection::{ClientConnection, ConnectionEvent, endpoint};
use crate::simulation::event_queue::SimEvent;
use crate::simulation::invariants::CheckError;
use crate::simulation::network::SocketOwner;
use crate::simulation::random::Random;
use crate::simulation::report::recorder;
use crate::simulation::{Scenario, Simulation, SimulationPhase};

/// The examiner's client index in the network. No other client has one as high.
pub(crate) const EXAMINER_INDEX: usize = 250;

/// After this long, the examiner gives up on a node.
const TIMEOUT_NANOS: u64 = 1_000_000_000;

const AGE_REQUEST: u64 = 1;
const READ_REQUEST: u64 = 2;
const LOG_REQUEST: u64 = 3;

pub(crate) struct Examiner {
    rng: Random,
    examination: Option<Examination>,
}

struct Examination {
    connection: ClientConnection,
    host_id: usize,
    /// Identifies the process. The responses of another one are ignored.
    generation: u64,
    sent_at: u64,
    /// See [`Simulation::leaderless_state`].
    leaderless_state: Option<(Index, Option<Time>)>,
    /// `None` unless the node has said that it serves stale reads.
    bound: Option<DataAge>,
    response_count: u64,
}

impl Examiner {
    /// Returns `None` for the scenarios that measure what the cluster does undisturbed.
    pub(crate) fn new(scenario: &Scenario) -> Option<Examiner> {
        let rng = Random::stream(scenario.seed, "examiner");
        (scenario.has_usual_clients() && scenario.accident().is_none())
            .then_some(Examiner { rng, examination: None })
    }
}

impl Simulation {
    /// Examines a random node unless an examination is under way, and schedules the next one.
    pub(crate) fn on_examiner_timer(&mut self) {
        let (now, host_count) = (self.now, self.hosts.len() as u64);
        let Some(examiner) = &mut self.examiner else { return };
        let (host_id, delay) =
            (examiner.rng.below(host_count), examiner.rng.between(10_000_000, 400_000_000));
        if examiner.examination.as_ref().is_none_or(|exam| exam.sent_at + TIMEOUT_NANOS < now) {
            self.examine(host_id as usize);
        }
        if self.phase == SimulationPhase::Faulty {
            self.queue.push(now + delay, SimEvent::ExaminerTimer);
        }
    }

    /// Abandons the current examination, and sends the requests to this host's node.
    pub(crate) fn examine(&mut self, host_id: usize) {
        let leaderless_state = self.leaderless_state(host_id);
        let host = &self.hosts[host_id];
        let Some(examiner) = self.examiner.as_mut().filter(|_| host.driver().is_some()) else {
            return;
        };
        examiner.examination = None;
        let handshake = HandshakeOptions::new(self.scenario.cluster_name(), StartNumber(1))
            .with_auth(&client_auth(&self.scenario));
        let target = endpoint(host.address_index + 1);
        let opened = ClientConnection::open(
            &self.network,
            SocketOwner::Client(EXAMINER_INDEX),
            target,
            &handshake,
        );
        let Some(mut connection) = opened else { return };
        for (id, body) in requests() {
            connection.channel.queue_request(id, Duration::from_secs(1), body);
        }
        examiner.examination = Some(Examination {
            connection,
            host_id,
            generation: host.generation,
            sent_at: self.now,
            leaderless_state,
            bound: None,
            response_count: 0,
        });
    }

    pub(crate) fn wake_examiner(&mut self, connection_id: usize) {
        let examination = self.examiner.as_mut().and_then(|examiner| examiner.examination.take());
        let Some(mut exam) = examination else { return };
        while let Some(event) = exam.connection.poll(connection_id) {
            let reply = match event {
                ConnectionEvent::Accepted => continue,
                ConnectionEvent::Reply(reply) if self.is_examined_process(&exam) => reply,
                _ => return,
            };
            if let Err(message) = self.check_examination(&mut exam, reply.id, &reply.body) {
                return self.report_violation(format!("node {}: {message}", exam.host_id + 1));
            }
            exam.response_count += 1;
        }
        if let Some(examiner) = &mut self.examiner {
            examiner.examination = Some(exam).filter(|exam| exam.response_count < LOG_REQUEST);
        }
    }

    /// Whether the responses come from the intended process. Another may have taken its address.
    fn is_examined_process(&self, exam: &Examination) -> bool {
        let host = &self.hosts[exam.host_id];
        let occupant = self.network.borrow().host_by_address[host.address_index];
        host.generation == exam.generation && occupant == Some(exam.host_id)
    }

    /// The commit index and the last leader contact of a node that has no leader and nothing to
    /// apply. If both are the same at two times, the node was in that state in between.
    fn leaderless_state(&self, host_id: usize) -> Option<(Index, Option<Time>)> {
        let driver = self.hosts[host_id].driver()?;
        let (raft, applied) = (driver.raft(), driver.state().applied().index);
        (raft.term_and_leader().1.is_none() && applied == raft.commit_index())
            .then(|| (applied, raft.leader_contact_time()))
    }

    fn check_examination(
        &self,
        exam: &mut Examination,
        request_id: u64,
        reply: &ReplyBody,
    ) -> Result<(), CheckError> {
        let floor = self.hosts[exam.host_id].read_floor.served;
        let is_leaderless = exam.leaderless_state.is_some()
            && exam.leaderless_state == self.leaderless_state(exam.host_id);
        match (request_id, reply) {
            (AGE_REQUEST, ReplyBody::Answer { answer, .. }) => {
                exam.bound = Some(DataAge::decode(answer).map_err(|error| error.to_string())?);
            }
            (READ_REQUEST, ReplyBody::Answer { read_index, .. }) => {
                if *read_index < floor {
                    return Err(format!("stale reads: it went back to {read_index}, from {floor}"));
                }
                if exam.leaderless_state.is_some_and(|(_, contact)| contact.is_none()) {
                    recorder::mark("world", "stale read after a lone start");
                }
                let age = exam.bound.and_then(|bound| bound.for_read(*read_index, Duration::ZERO));
                if let Some(age) = age {
                    return self.check_data_age(*read_index, age, exam.sent_at);
                }
            }
            (_, ReplyBody::Refused { code: RejectionCode::NotYet, text, .. }) if is_leaderless => {
                return Err(format!("only a leader can end this rejection: {text}"));
            }
            (_, ReplyBody::Refused { text, .. })
                if is_leaderless
                    && exam.bound.is_some()
                    && self.auth_history.is_admin_known_at(floor) =>
            {
                return Err(format!("it serves stale reads, but rejects its admin: {text}"));
            }
            (LOG_REQUEST, ReplyBody::Log(_))
                if is_leaderless && self.auth_history.is_admin_known_at(floor) =>
            {
                recorder::mark("world", "secured node examined");
            }
            _ => {}
        }
        Ok(())
    }
}

fn requests() -> [(u64, RequestBody); 3] {
    let stale_read =
        |query: Vec<u8>| RequestBody::Read { consistency: Consistency::Stale, query: query.into() };
    let (mut age_query, mut query) = (Vec::new(), Vec::new());
    AdminRequest::DataAge.encode(&mut age_query);
    // Every state machine has sessions.
    Query::Session { name: b"examiner" }.encode(&mut query);
    [
        (AGE_REQUEST, stale_read(age_query)),
        (READ_REQUEST, stale_read(query)),
        (LOG_REQUEST, RequestBody::Log(LogRequest { behind: Vec::new(), until: None })),
    ]
}
