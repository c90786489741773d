//! Buffers for `O_DIRECT`, which needs them to start at a sector boundary. Any other buffer is copied.

/// The sector size of all common devices divides this.
pub(crate) const ALIGNMENT: usize = 4096;

/// Returns `length` bytes of `buffer` that start at a multiple of `alignment`.
pub(crate) fn aligned_slice(buffer: &mut Vec<u8>, length: usize, alignment: usize) -> &mut [u8] {
    if buffer.len() < length + alignment {
        buffer.resize(length + alignment, 0);
    }
    let padding = buffer.as_ptr().align_offset(alignment);
    &mut buffer[padding..padding + length]
}

/// Replaces the content of `buffer` with padding, and returns its length. The next `capacity` bytes
/// are appended at an aligned address.
pub(crate) fn start_aligned(buffer: &mut Vec<u8>, capacity: usize) -> usize {
    buffer.clear();
    buffer.reserve(capacity + ALIGNMENT);
    let padding = buffer.as_ptr().align_offset(ALIGNMENT);
    buffer.resize(padding, 0);
    padding
}
