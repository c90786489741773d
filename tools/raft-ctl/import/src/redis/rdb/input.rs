//! Reads the numbers and strings of an RDB file.
//!
//! The first byte determines how a number, or the length of a string, is encoded:
//!
//! ```text
//! 00nnnnnn            a number of 6 bits
//! 01nnnnnn nnnnnnnn   a number of 14 bits
//! 10000000            a number of 32 bits follows, big-endian
//! 10000001            a number of 64 bits follows, big-endian
//! 11000000 to ..10    a string that is an integer: 1, 2 or 4 bytes follow, little-endian
//! 11000011            a compressed string: its stored length, its length, and the data follow
//! ```

use std::fmt::Display;
use std::io::{self, Read, Seek, SeekFrom};

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Table};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;

// The first bytes of the table above.
const NUMBER_14_BITS: u8 = 0x40;
const NUMBER_32_BITS: u8 = 0x80;
const NUMBER_64_BITS: u8 = 0x81;
const STRING_AS_I8: u8 = 0xc0;
const STRING_AS_I16: u8 = 0xc1;
const STRING_AS_I32: u8 = 0xc2;
const STRING_COMPRESSED: u8 = 0xc3;

/// Longer strings are skipped. The limit exceeds the cluster's maximum value size, and the size of
/// any packed collection under typical Redis settings.
const MAX_STRING_BYTES: u64 = 16 << 20;

/// The file ends with a checksum of all that precedes it.
pub(crate) const CHECKSUM_BYTES: u64 = 8;

/// The checksum that Redis writes with `rdbchecksum no`.
const NO_CHECKSUM: u64 = 0;

/// How much of the file is read at once to compute the checksum.
const CHECKSUM_CHUNK_BYTES: u64 = 64 << 10;

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

pub(super) type Result<T> = std::result::Result<T, CliError>;

/// A cursor in an RDB file. It never moves beyond the end.
pub(super) struct RdbInput<R> {
    file: R,
    /// The offset of the next byte to read.
    pub(super) position: u64,
    pub(super) size: u64,
    /// The length of the last string that exceeded [`MAX_STRING_BYTES`]. Such a string is read as
    /// empty, so that parsing can continue. `RdbReader` resets this field before each key, and
    /// checks it after the key's value.
    pub(super) oversized_string_len: Option<u64>,
}

/// How a string is stored.
enum StringHeader {
    /// The string is the decimal form of this number. No data follows.
    Integer(i64),
    Plain {
        length: u64,
    },
    Compressed {
        stored_length: u64,
        length: u64,
    },
}

/// Encodes a number or a length. It uses only the shortest and the longest form.
pub(crate) fn encode_number(number: u64) -> Vec<u8> {
    match u8::try_from(number) {
        Ok(small) if small < NUMBER_14_BITS => vec![small],
        _ => [&[NUMBER_64_BITS], &number.to_be_bytes()[..]].concat(),
    }
}

fn io_error(error: io::Error) -> CliError {
    CliError::local_io("the Redis dump can't be read", error)
}

impl<R: Read + Seek> RdbInput<R> {
    pub(super) fn new(mut file: R) -> Result<RdbInput<R>> {
        let size = file.seek(SeekFrom::End(0)).map_err(io_error)?;
        file.rewind().map_err(io_error)?;
        Ok(RdbInput { file, position: 0, size, oversized_string_len: None })
    }

    /// Builds the error for corruption detected at the current position.
    pub(super) fn corruption_error(&self, reason: impl Display) -> CliError {
        let message = format!("the Redis dump is damaged before byte {}: {reason}", self.position);
        CliError::new(ErrorCode::BadInput, message).hint("`redis-check-rdb` may give more details")
    }

    pub(super) fn remaining_bytes(&self) -> u64 {
        self.size - self.position
    }

    /// Reads the whole file, and returns whether its checksum is valid or disabled.
    pub(super) fn verify_checksum(&mut self) -> Result<bool> {
        let mut digest = CRC.digest();
        let mut buffer = vec![0; CHECKSUM_CHUNK_BYTES as usize];
        self.seek_to(0)?;
        while self.remaining_bytes() > CHECKSUM_BYTES {
            let chunk_bytes = CHECKSUM_CHUNK_BYTES.min(self.remaining_bytes() - CHECKSUM_BYTES);
            let chunk = &mut buffer[..chunk_bytes as usize];
            self.read_exact(chunk)?;
            digest.update(chunk);
        }
        let stored_checksum = u64::from_le_bytes(self.read_array()?);
        Ok(stored_checksum == NO_CHECKSUM || stored_checksum == digest.finalize())
    }

    /// `position` must be within the file.
    pub(super) fn seek_to(&mut self, position: u64) -> Result<()> {
        let distance = position.cast_signed() - self.position.cast_signed();
        self.position = position;
        // Unlike an absolute seek, a relative one keeps the buffer of a `BufReader`.
        self.file.seek_relative(distance).map_err(io_error)
    }

    /// The position after `count` more bytes. Fails if the file has fewer.
    fn position_after(&self, count: u64) -> Result<u64> {
        match self.position.checked_add(count) {
            Some(end) if end <= self.size => Ok(end),
            _ => Err(self.corruption_error("it ends too early")),
        }
    }

    pub(super) fn skip_bytes(&mut self, count: u64) -> Result<()> {
        let end = self.position_after(count)?;
        self.seek_to(end)
    }

    fn read_exact(&mut self, buffer: &mut [u8]) -> Result<()> {
        self.position = self.position_after(buffer.len() as u64)?;
        self.file.read_exact(buffer).map_err(io_error)
    }

    pub(super) fn read_array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut array = [0; N];
        self.read_exact(&mut array)?;
        Ok(array)
    }

    pub(super) fn read_byte(&mut self) -> Result<u8> {
        let [byte] = self.read_array()?;
        Ok(byte)
    }

    /// Reads a Unix time in milliseconds.
    pub(super) fn read_time_ms(&mut self) -> Result<i64> {
        self.read_array().map(i64::from_le_bytes)
    }

    pub(super) fn read_number(&mut self) -> Result<u64> {
        let first_byte = self.read_byte()?;
        self.read_rest_of_number(first_byte)
    }

    pub(super) fn skip_numbers(&mut self, count: usize) -> Result<()> {
        for _ in 0..count {
            self.read_number()?;
        }
        Ok(())
    }

    fn read_rest_of_number(&mut self, first_byte: u8) -> Result<u64> {
        match first_byte {
            ..NUMBER_14_BITS => Ok(first_byte.into()),
            NUMBER_14_BITS..NUMBER_32_BITS => {
                let high_byte = first_byte - NUMBER_14_BITS;
                let low_byte = self.read_byte()?;
                Ok(u16::from_be_bytes([high_byte, low_byte]).into())
            }
            NUMBER_32_BITS => Ok(u32::from_be_bytes(self.read_array()?).into()),
            NUMBER_64_BITS => Ok(u64::from_be_bytes(self.read_array()?)),
            _ => Err(self.corruption_error("expected a length")),
        }
    }

    fn read_string_header(&mut self) -> Result<StringHeader> {
        Ok(match self.read_byte()? {
            STRING_AS_I8 => StringHeader::Integer(i8::from_le_bytes(self.read_array()?).into()),
            STRING_AS_I16 => StringHeader::Integer(i16::from_le_bytes(self.read_array()?).into()),
            STRING_AS_I32 => StringHeader::Integer(i32::from_le_bytes(self.read_array()?).into()),
            STRING_COMPRESSED => {
                let stored_length = self.read_number()?;
                let length = self.read_number()?;
                StringHeader::Compressed { stored_length, length }
            }
            first_byte => StringHeader::Plain { length: self.read_rest_of_number(first_byte)? },
        })
    }

    pub(super) fn skip_string(&mut self) -> Result<()> {
        match self.read_string_header()? {
            StringHeader::Integer(_) => Ok(()),
            StringHeader::Plain { length } => self.skip_bytes(length),
            StringHeader::Compressed { stored_length, .. } => self.skip_bytes(stored_length),
        }
    }

    pub(super) fn read_string(&mut self) -> Result<Bytes> {
        match self.read_string_header()? {
            StringHeader::Integer(number) => Ok(number.to_string().into()),
            StringHeader::Plain { length } => self.read_bytes(length),
            StringHeader::Compressed { stored_length, length } => {
                if length.max(stored_length) > MAX_STRING_BYTES {
                    return self.skip_oversized(stored_length, length);
                }
                let compressed = self.read_bytes(stored_length)?;
                match lzf::decompress(&compressed, length as usize) {
                    Ok(string) if string.len() as u64 == length => Ok(string.into()),
                    _ => Err(self.corruption_error("a compressed string is malformed")),
                }
            }
        }
    }

    pub(super) fn read_bytes(&mut self, count: u64) -> Result<Bytes> {
        if count > MAX_STRING_BYTES {
            return self.skip_oversized(count, count);
        }
        let mut bytes = vec![0; count as usize];
        self.read_exact(&mut bytes)?;
        Ok(bytes.into())
    }

    /// Skips an oversized string, records its length, and returns an empty string in its place.
    fn skip_oversized(&mut self, stored_length: u64, length: u64) -> Result<Bytes> {
        self.oversized_string_len = Some(length);
        self.skip_bytes(stored_length)?;
        Ok(Bytes::new())
    }
}
