//! The Redis protocol (RESP).

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};

use crate::Result;
use crate::plan::LoadPlan;
use crate::protocol::{Operation, Protocol, Request};

const SCRIPT: &[u8] = b"return redis.call('incr', KEYS[1])";
const LINE_END: &[u8] = b"\r\n";

/// How a client learns that its write is durable.
#[derive(PartialEq, Eq)]
pub enum Durability {
    /// The reply to the write implies durability.
    Reply,
    /// `WAITAOF 1 1 0` follows in the same packet.
    WaitAof,
}

pub struct Resp {
    durability: Durability,
    script_digest: String,
}

impl Resp {
    /// Loads the script into the server.
    pub fn new(plan: &LoadPlan, durability: Durability) -> Result<Resp> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, plan.port))?;
        let mut command = Vec::new();
        put_command(&[b"SCRIPT", b"LOAD", SCRIPT], &mut command)?;
        stream.write_all(&command)?;
        let mut lines = BufReader::new(stream).lines();
        let header = lines.next().ok_or("SCRIPT LOAD got no reply")??;
        if !header.starts_with('$') {
            return Err(format!("SCRIPT LOAD got {header}").into());
        }
        let script_digest = lines.next().ok_or("SCRIPT LOAD got no digest")??;
        Ok(Resp { durability, script_digest })
    }

    fn needs_waitaof(&self, request: Request) -> bool {
        self.durability == Durability::WaitAof && !request.is_read()
    }
}

impl Protocol for Resp {
    fn encode(&self, request: Request, out: &mut Vec<u8>) -> Result<()> {
        let key = request.key_name();
        let value = request.value();
        match request.operation {
            Operation::Create | Operation::Put => put_command(&[b"SET", &key, &value], out)?,
            Operation::Get => put_command(&[b"GET", &key], out)?,
            Operation::Push => put_command(&[b"LPUSH", b"list", &value], out)?,
            Operation::SetField => put_command(&[b"HSET", b"hash", &key, &value], out)?,
            Operation::Script => {
                // Counters must not share keys with the string values.
                let mut counter = key;
                counter[0] = b'c';
                put_command(&[b"EVALSHA", self.script_digest.as_bytes(), b"1", &counter], out)?;
            }
            Operation::SyncGet => return Err("only ZooKeeper has sync-get".into()),
        }
        if self.needs_waitaof(request) {
            put_command(&[b"WAITAOF", b"1", b"1", b"0"], out)?;
        }
        Ok(())
    }

    fn check_reply(&self, request: Request, input: &mut &[u8]) -> Option<bool> {
        let line = take_line(input)?;
        let is_valid = match request.operation {
            Operation::Create | Operation::Put => line == b"+OK",
            Operation::Get | Operation::SyncGet => {
                is_positive(b'$', line) && take_line(input)? == request.value()
            }
            Operation::Push | Operation::Script => is_positive(b':', line),
            Operation::SetField => line == b":0" || line == b":1",
        };
        if is_valid && self.needs_waitaof(request) {
            check_waitaof_reply(input)
        } else {
            Some(is_valid)
        }
    }
}

/// Consumes the reply to `WAITAOF`, and returns whether the primary and at least one replica have
/// synced.
fn check_waitaof_reply(input: &mut &[u8]) -> Option<bool> {
    if take_line(input)? != b"*2" {
        return Some(false);
    }
    let primaries = take_line(input)?;
    let replicas = take_line(input)?;
    Some(is_positive(b':', primaries) && is_positive(b':', replicas))
}

/// Whether `line` has the type byte `kind`, followed by a positive number.
fn is_positive(kind: u8, line: &[u8]) -> bool {
    matches!(line, [first, b'1'..=b'9', ..] if *first == kind)
}

fn take_line<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = input.windows(LINE_END.len()).position(|pair| pair == LINE_END)?;
    let line = &input[..length];
    *input = &input[length + LINE_END.len()..];
    Some(line)
}

fn put_command(args: &[&[u8]], out: &mut Vec<u8>) -> Result<()> {
    write!(out, "*{}\r\n", args.len())?;
    for arg in args {
        write!(out, "${}\r\n", arg.len())?;
        out.extend_from_slice(arg);
        out.extend_from_slice(LINE_END);
    }
    Ok(())
}
