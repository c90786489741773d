//! Reading from a non-blocking stream with one system call less.

use std::io::{self, Read};

/// A non-blocking stream that is read until a read returns fewer bytes than it had room for.
///
/// Such a read has taken everything that was there. The next poll reports new data, if it reports
/// each arrival as edge-triggered epoll does. So the usual last read, which finds nothing, isn't
/// necessary. That saves one system call for each message when messages arrive one by one.
///
/// ```
/// use std::io::{ErrorKind, Read};
/// use raft_wire::PolledStream;
///
/// let mut stream = &b"all of it"[..];
/// let mut polled = PolledStream::new(&mut stream, false);
/// assert_eq!(polled.read(&mut [0; 64]).unwrap(), 9);
/// assert_eq!(polled.read(&mut [0; 64]).unwrap_err().kind(), ErrorKind::WouldBlock);
/// ```
#[derive(Debug)]
pub struct PolledStream<'a, S> {
    stream: &'a mut S,
    is_closed: bool,
    is_drained: bool,
}

impl<'a, S: Read> PolledStream<'a, S> {
    /// For the reads after one poll. If the poll reported an end or an error, the stream is read up
    /// to that point, because no later poll reports it again.
    pub fn new(stream: &'a mut S, is_closed: bool) -> PolledStream<'a, S> {
        PolledStream { stream, is_closed, is_drained: false }
    }
}

impl<S: Read> Read for PolledStream<'_, S> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.is_drained {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = self.stream.read(buf)?;
        self.is_drained = !self.is_closed && count > 0 && count < buf.len();
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns these numbers of bytes, the last first, then the end of the stream.
    struct ChunkedReader(Vec<usize>);

    impl Read for ChunkedReader {
        fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
            Ok(self.0.pop().map_or(0, |count| count.min(buf.len())))
        }
    }

    #[test]
    fn reading_continues_until_a_short_read() {
        let mut stream = ChunkedReader(vec![3, 8]);
        let mut polled = PolledStream::new(&mut stream, false);
        assert_eq!(polled.read(&mut [0; 8]).unwrap(), 8);
        assert_eq!(polled.read(&mut [0; 8]).unwrap(), 3);
        assert_eq!(polled.read(&mut [0; 8]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn closed_stream_is_read_to_eof() {
        let mut stream = ChunkedReader(vec![3]);
        let mut polled = PolledStream::new(&mut stream, true);
        assert_eq!(polled.read(&mut [0; 8]).unwrap(), 3);
        assert_eq!(polled.read(&mut [0; 8]).unwrap(), 0);
    }
}
