//! A wrapper for non-blocking streams that skips the final `read` system call, which would only
//! return `WouldBlock`.

use std::io::{self, Read};

/// A non-blocking stream that is considered drained after a short read.
///
/// A read that doesn't fill its buffer has consumed all available data. The next poll reports any
/// new data, provided that it reports every arrival, as edge-triggered epoll does. The usual final
/// read that returns `WouldBlock` is therefore unnecessary. That saves one system call per message
/// when messages arrive one at a time.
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
    /// Wraps `stream` for the reads that follow one poll. Set `is_closed` if the poll reported EOF
    /// or an error. The stream is then read up to that point, because no later poll reports it
    /// again.
    pub fn new(stream: &'a mut S, is_closed: bool) -> PolledStream<'a, S> {
        PolledStream { stream, is_closed, is_drained: false }
    }
}

impl<S: Read> Read for PolledStream<'_, S> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.is_drained {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let bytes_read = self.stream.read(buf)?;
        self.is_drained = !self.is_closed && bytes_read > 0 && bytes_read < buf.len();
        Ok(bytes_read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns reads of the given lengths, from last to first, and then EOF.
    struct ChunkedReader(Vec<usize>);

    impl Read for ChunkedReader {
        fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
            Ok(self.0.pop().map_or(0, |len| len.min(buf.len())))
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
