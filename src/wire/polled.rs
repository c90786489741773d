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
/// use raft_wire::Polled;
///
/// let mut stream = &b"all of it"[..];
/// let mut polled = Polled::new(&mut stream, false);
/// assert_eq!(polled.read(&mut [0; 64]).unwrap(), 9);
/// assert_eq!(polled.read(&mut [0; 64]).unwrap_err().kind(), ErrorKind::WouldBlock);
/// ```
#[derive(Debug)]
pub struct Polled<'a, S> {
    stream: &'a mut S,
    has_ended: bool,
    is_drained: bool,
}

impl<'a, S: Read> Polled<'a, S> {
    /// For the reads after one poll. If the poll reported an end or an error, the stream is read up
    /// to that point, because no later poll reports it again.
    pub fn new(stream: &'a mut S, has_ended: bool) -> Polled<'a, S> {
        Polled { stream, has_ended, is_drained: false }
    }
}

impl<S: Read> Read for Polled<'_, S> {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        if self.is_drained {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = self.stream.read(room)?;
        self.is_drained = !self.has_ended && count > 0 && count < room.len();
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns these numbers of bytes, the last first, then the end of the stream.
    struct Chunks(Vec<usize>);

    impl Read for Chunks {
        fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
            Ok(self.0.pop().map_or(0, |count| count.min(room.len())))
        }
    }

    #[test]
    fn a_full_read_may_have_left_something() {
        let mut stream = Chunks(vec![3, 8]);
        let mut polled = Polled::new(&mut stream, false);
        assert_eq!(polled.read(&mut [0; 8]).unwrap(), 8);
        assert_eq!(polled.read(&mut [0; 8]).unwrap(), 3);
        assert_eq!(polled.read(&mut [0; 8]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn an_end_that_the_poll_reported_is_read() {
        let mut stream = Chunks(vec![3]);
        let mut polled = Polled::new(&mut stream, true);
        assert_eq!(polled.read(&mut [0; 8]).unwrap(), 3);
        assert_eq!(polled.read(&mut [0; 8]).unwrap(), 0);
    }
}
