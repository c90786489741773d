//! End-to-end tests of the `raft-gate` process: its command line, startup, protocols and shutdown.

#[cfg(test)]
mod command_line;
#[cfg(test)]
mod deadlines;
#[cfg(test)]
mod grpc;
#[cfg(test)]
mod http;
#[cfg(test)]
mod large_ranges;
#[cfg(test)]
mod lifecycle;
#[cfg(test)]
mod like_redis;
#[cfg(test)]
mod load;
#[cfg(test)]
mod locks;
#[cfg(test)]
mod restart;
#[cfg(test)]
mod sentinel;
#[cfg(test)]
mod sentinel_port;
#[cfg(test)]
mod sessions;
#[cfg(test)]
mod support;
#[cfg(test)]
mod tls;
