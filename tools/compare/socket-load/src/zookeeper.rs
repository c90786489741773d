//! The ZooKeeper protocol. Integers are big-endian, and frames and strings are length-prefixed.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::Result;
use crate::protocol::{Operation, Protocol, Request};

// Opcodes.
const CREATE: i32 = 1;
const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const SYNC: i32 = 9;

// Fields of the connect request.
const PROTOCOL_VERSION: i32 = 0;
const NO_ZXID: i64 = 0;
const SESSION_TIMEOUT_MS: i32 = 30_000;
const NEW_SESSION: i64 = 0;
const NO_PASSWORD: [u8; 16] = [0; 16];
const NOT_READ_ONLY: u8 = 0;

const ACL_ENTRIES: i32 = 1;
const ALL_PERMISSIONS: i32 = 31;
const PERSISTENT: i32 = 0;
const ANY_VERSION: i32 = -1;
const NO_WATCH: u8 = 0;
const NO_ERROR: i32 = 0;

const LENGTH_BYTES: usize = 4;
const ZXID_BYTES: usize = 8;

pub struct ZooKeeper;

impl Protocol for ZooKeeper {
    fn handshake(&self, stream: &mut TcpStream) -> Result<()> {
        let mut request = Vec::new();
        put_frame(&mut request, |out| {
            out.extend(PROTOCOL_VERSION.to_be_bytes());
            out.extend(NO_ZXID.to_be_bytes());
            out.extend(SESSION_TIMEOUT_MS.to_be_bytes());
            out.extend(NEW_SESSION.to_be_bytes());
            put_string(&NO_PASSWORD, out);
            out.push(NOT_READ_ONLY);
        });
        stream.write_all(&request)?;
        let mut length = [0; LENGTH_BYTES];
        stream.read_exact(&mut length)?;
        // A server that rejects the session closes the connection, so the first request fails.
        let mut session = vec![0; u32::from_be_bytes(length) as usize];
        Ok(stream.read_exact(&mut session)?)
    }

    fn encode(&self, request: Request, out: &mut Vec<u8>) -> Result<()> {
        if request.operation == Operation::SyncGet {
            put_frame(out, |out| put_header(SYNC, request, out));
        }
        match request.operation {
            Operation::Create => put_frame(out, |out| {
                put_header(CREATE, request, out);
                put_string(&request.value(), out);
                out.extend(ACL_ENTRIES.to_be_bytes());
                out.extend(ALL_PERMISSIONS.to_be_bytes());
                put_string(b"world", out);
                put_string(b"anyone", out);
                out.extend(PERSISTENT.to_be_bytes());
            }),
            Operation::Put => put_frame(out, |out| {
                put_header(SET_DATA, request, out);
                put_string(&request.value(), out);
                out.extend(ANY_VERSION.to_be_bytes());
            }),
            Operation::Get | Operation::SyncGet => put_frame(out, |out| {
                put_header(GET_DATA, request, out);
                out.push(NO_WATCH);
            }),
            other => return Err(format!("ZooKeeper has no {other:?}").into()),
        }
        Ok(())
    }

    fn check_reply(&self, request: Request, input: &mut &[u8]) -> Option<bool> {
        if request.operation == Operation::SyncGet {
            let frame = take_string(input)?;
            if reply_body(frame, SYNC, request).is_none() {
                return Some(false);
            }
        }
        let frame = take_string(input)?;
        Some(match request.operation {
            Operation::Create => reply_body(frame, CREATE, request).is_some(),
            Operation::Put => reply_body(frame, SET_DATA, request).is_some(),
            _ => reply_body(frame, GET_DATA, request)
                .is_some_and(|mut body| take_string(&mut body) == Some(&request.value())),
        })
    }
}

/// Returns the request id, which the server echoes in its reply.
fn xid(opcode: i32, request: Request) -> i32 {
    request.key as i32 + opcode
}

/// Returns the body of a reply, or `None` if the reply is an error or belongs to another request.
fn reply_body(mut frame: &[u8], opcode: i32, request: Request) -> Option<&[u8]> {
    let reply_xid = take_i32(&mut frame)?;
    frame = frame.get(ZXID_BYTES..)?;
    let error = take_i32(&mut frame)?;
    (reply_xid == xid(opcode, request) && error == NO_ERROR).then_some(frame)
}

fn take_i32(input: &mut &[u8]) -> Option<i32> {
    let (bytes, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(i32::from_be_bytes(*bytes))
}

fn take_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_i32(input)?;
    input.split_off(..length as usize)
}

fn put_header(opcode: i32, request: Request, out: &mut Vec<u8>) {
    out.extend(xid(opcode, request).to_be_bytes());
    out.extend(opcode.to_be_bytes());
    put_string(&request.key_name(), out);
}

fn put_string(bytes: &[u8], out: &mut Vec<u8>) {
    put_frame(out, |out| out.extend_from_slice(bytes));
}

fn put_frame(out: &mut Vec<u8>, put_content: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend([0; LENGTH_BYTES]);
    put_content(out);
    let length = (out.len() - start - LENGTH_BYTES) as u32;
    out[start..][..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
}
