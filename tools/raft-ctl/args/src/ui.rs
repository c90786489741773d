//! The options of `ui`.

use std::net::{Ipv4Addr, SocketAddr};

use clap::Args;

/// `ui`
#[derive(Args, Debug)]
pub struct UiArgs {
    /// Port, or loopback address and port (default: a free port)
    #[arg(long, value_name = "ADDRESS", default_value = "0", hide_default_value = true,
          value_parser = parse_loopback_addr)]
    pub listen: SocketAddr,
}

fn parse_loopback_addr(text: &str) -> Result<SocketAddr, String> {
    let address = match text.strip_prefix("localhost:").unwrap_or(text).parse::<u16>() {
        Ok(port) => (Ipv4Addr::LOCALHOST, port).into(),
        Err(_) => text.parse::<SocketAddr>().map_err(|_| "expected 8080 or 127.0.0.1:8080")?,
    };
    if address.ip().is_loopback() {
        Ok(address)
    } else {
        Err("the page isn't encrypted, so it is served only on loopback; from another \
                      machine, use `ssh -L 8080:127.0.0.1:8080 HOST` and --listen 8080"
            .to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_are_accepted() {
        for text in ["8080", "localhost:8080", "127.0.0.1:8080"] {
            assert_eq!(parse_loopback_addr(text).unwrap().to_string(), "127.0.0.1:8080");
        }
        assert_eq!(parse_loopback_addr("[::1]:1").unwrap().to_string(), "[::1]:1");
        for text in ["0.0.0.0:8080", "[::]:8080", "192.0.2.1:8080"] {
            assert!(parse_loopback_addr(text).unwrap_err().contains("ssh -L"), "{text}");
        }
        assert!(parse_loopback_addr("65536").unwrap_err().contains("expected"));
    }
}
