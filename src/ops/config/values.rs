//! Parses and formats individual configuration values: durations, sizes, addresses, names and
//! paths.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ParseOptions;
use raft_model::{ClusterId, MAX_ADDRESS_BYTES, NodeId};

use super::settings::{Address, ListenAddress};
use crate::duration::parse_precise_duration;

/// Duration units in milliseconds, largest first.
const DURATION_UNITS: &[(&str, u64)] =
    &[("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Size units in bytes, largest first.
const SIZE_UNITS: &[(&str, u64)] =
    &[("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// The maximum length of a host name. RFC 1035 allows 253 bytes, but `host:port` must fit into a
/// member address in the cluster configuration.
const MAX_HOST_BYTES: usize = MAX_ADDRESS_BYTES as usize - ":65535".len();

/// The maximum length of a node label or cluster name.
pub(super) const MAX_NAME_BYTES: usize = 64;

/// Accepts the same values as Python's `getboolean`, ignoring case.
pub(super) fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

pub(super) fn format_bool(value: bool) -> String {
    (if value { "True" } else { "False" }).to_owned()
}

/// Parses an integer that consists only of digits.
pub(super) fn parse_count(text: &str) -> Option<u64> {
    let all_digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if all_digits { text.parse().ok() } else { None }
}

/// Parses a duration as in raft.ini, such as `150ms`, `1.5s` or `1h 30m`. A number without a unit
/// means milliseconds, and fractions of a millisecond are rejected.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    let duration = parse_count(text.trim())
        .map(Duration::from_millis)
        .or_else(|| parse_precise_duration(text))?;
    // This also rejects more milliseconds than a `u64` holds.
    (Duration::from_millis(duration.as_millis() as u64) == duration).then_some(duration)
}

pub(super) fn format_duration(value: Duration) -> String {
    let milliseconds = u64::try_from(value.as_millis()).unwrap_or(u64::MAX);
    format_with_unit(milliseconds, DURATION_UNITS)
}

/// Parses a size as in raft.ini, such as `64KiB`, `1.5GiB` or `2MB`. A number without a unit means
/// bytes. `64M` is rejected, since it could be binary or decimal.
#[must_use]
pub fn parse_size(text: &str) -> Option<u64> {
    let text = text.replace(char::is_whitespace, " ");
    // `1.024` has a thousands separator, and bytesize would read it as 1 byte.
    let is_in_bytes = !text.contains(|ch: char| ch.is_alphabetic() && !"bB".contains(ch));
    if is_in_bytes && text.contains('.') {
        return None;
    }
    let size = ParseOptions::default().reject_short_units().parse(&text).ok()?;
    // bytesize saturates on overflow.
    Some(size.as_u64()).filter(|bytes| *bytes < u64::MAX)
}

pub(super) fn format_size(bytes: u64) -> String {
    format_with_unit(bytes, SIZE_UNITS)
}

/// Parses a node's memory limit. A node can't run with less than the lower bound.
pub(super) fn parse_max_memory(text: &str) -> Result<u64, String> {
    parse_size(text)
        .filter(|bytes| (64 << 20..=64 << 40).contains(bytes))
        .ok_or_else(|| "must be a size of 64MiB..64TiB, such as 4GiB".to_owned())
}

/// Formats `number` in the largest unit that divides it evenly, as the manual shows values.
/// bytesize would round, and humantime would write `1s 500ms` for `1500ms`.
fn format_with_unit(number: u64, units: &[(&str, u64)]) -> String {
    let divides = |scale: u64| number >= scale && number.is_multiple_of(scale);
    let best_unit = units.iter().find(|(_, scale)| divides(*scale)).or(units.last());
    match best_unit {
        Some((unit, scale)) => format!("{}{unit}", number / scale),
        None => number.to_string(),
    }
}

/// Parses a host name or an IP address. An IPv6 address may have brackets. Addresses are returned
/// in their canonical form.
pub(super) fn parse_host(text: &str) -> Result<String, String> {
    let unbracketed =
        text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(address) = unbracketed.parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    if text.contains("://") {
        return Err("must be a host alone, without a scheme such as http://".to_owned());
    }
    if text.matches(':').count() == 1 || text.contains("]:") {
        return Err("must be a host alone; the port has a key of its own".to_owned());
    }
    let is_dns_label = |part: &str| {
        !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    let is_host_name = text.len() <= MAX_HOST_BYTES && text.split('.').all(is_dns_label);
    // A resolver would accept 127.1 or 10.0.0 as an address, but not as the intended one.
    let is_numeric = text.split('.').next_back().is_some_and(|part| parse_count(part).is_some());
    if is_host_name && !is_numeric {
        Ok(text.to_owned())
    } else {
        Err("must be a host name or an IP address, such as 10.0.0.1 or ::1".to_owned())
    }
}

/// Parses a port, which can't be 0.
pub(super) fn parse_port(text: &str) -> Result<u16, String> {
    parse_count(text)
        .and_then(|number| u16::try_from(number).ok())
        .filter(|port| *port != 0)
        .ok_or_else(|| "must be 1..65535".to_owned())
}

/// Parses a host with an optional port.
pub(super) fn parse_listen_address(text: &str) -> Result<ListenAddress, String> {
    let syntax_error = || "must be HOST or HOST:PORT, such as 0.0.0.0 or [::]:3111".to_owned();
    if let Ok(host) = parse_host(text) {
        return Ok(ListenAddress { host, port: None });
    }
    let (host, port) = text.rsplit_once(':').ok_or_else(syntax_error)?;
    if host.contains(':') && !host.starts_with('[') {
        return Err(syntax_error());
    }
    let host = parse_host(host).map_err(|_| syntax_error())?;
    let port = parse_port(port).map_err(|reason| format!("the port {reason}"))?;
    Ok(ListenAddress { host, port: Some(port) })
}

impl FromStr for Address {
    type Err = String;

    /// Parses `host:port`, with brackets around an IPv6 address.
    fn from_str(text: &str) -> Result<Address, String> {
        match parse_listen_address(text) {
            Ok(ListenAddress { host, port: Some(port) }) => Ok(Address { host, port }),
            Ok(ListenAddress { port: None, .. }) => {
                Err("must be HOST:PORT; the port is missing".into())
            }
            Err(_) if text.contains("://") => {
                Err("must be HOST:PORT, without a scheme such as http://".into())
            }
            Err(_) if text.rsplit_once(':').is_some_and(|(host, _)| parse_host(host).is_ok()) => {
                Err("must be HOST:PORT, with a port of 1..65535".into())
            }
            Err(_) => Err("must be HOST:PORT, such as 10.0.0.1:3111 or [::1]:3111".into()),
        }
    }
}

/// Parses a node label. It can't be all digits, since `-n 3` refers to a node id.
pub(super) fn parse_label(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if text.is_empty() || text.len() > MAX_NAME_BYTES || !text.bytes().all(is_allowed) {
        return Err(format!("must be 1..{MAX_NAME_BYTES} letters, digits, \"-\", \"_\" or \".\""));
    }
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("a label must not be all digits; it would be mistaken for a node id".to_owned());
    }
    Ok(text.to_owned())
}

pub(super) fn parse_cluster_name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > MAX_NAME_BYTES || text.chars().any(char::is_control) {
        return Err(format!("must be 1..{MAX_NAME_BYTES} bytes of text"));
    }
    Ok(text.to_owned())
}

pub(super) fn parse_node_id(text: &str) -> Result<NodeId, String> {
    parse_count(text)
        .and_then(|number| u16::try_from(number).ok())
        .and_then(NodeId::new)
        .ok_or_else(|| "must be 1..65535".to_owned())
}

/// Parses 32 hexadecimal digits; dashes are ignored.
pub(super) fn parse_cluster_id(text: &str) -> Result<ClusterId, String> {
    let digits: String = text.chars().filter(|character| *character != '-').collect();
    let is_hex = digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    match u128::from_str_radix(&digits, 16) {
        Ok(number) if is_hex && number != 0 => Ok(ClusterId(number)),
        _ => Err("must be 32 hexadecimal digits, not all 0".to_owned()),
    }
}

pub(super) fn parse_directory(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() || text.chars().any(char::is_control) {
        return Err("must be the path of a directory".to_owned());
    }
    if text.starts_with('~') {
        return Err("\"~\" isn't expanded here; write the whole path".to_owned());
    }
    Ok(PathBuf::from(text))
}

pub(super) fn parse_file(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() || text.ends_with('/') || text.chars().any(char::is_control) {
        return Err("must be the path of a file".to_owned());
    }
    parse_directory(text)
}

#[cfg(test)]
mod tests {
    use super::super::settings::Address;
    use super::*;

    #[test]
    fn duration_unit_defaults_to_milliseconds() {
        let milliseconds = |text: &str| parse_duration(text).map(|value| value.as_millis());
        assert_eq!(milliseconds("12000"), Some(12_000));
        assert_eq!(milliseconds("150ms"), Some(150));
        assert_eq!(milliseconds("2 s"), Some(2_000));
        assert_eq!(milliseconds("5m"), Some(300_000));
        assert_eq!(milliseconds("1H"), Some(3_600_000));
        assert_eq!(milliseconds("5M"), Some(300_000));
        assert_eq!(milliseconds("1.5s"), Some(1_500));
        assert_eq!(milliseconds("1m 30s"), Some(90_000));
        for invalid in
            ["", "ms", "1.5", "0.5ms", "-1", "+1", "1 2", "2x", "1s1", "99999999999999999999"]
        {
            assert_eq!(milliseconds(invalid), None, "{invalid}");
        }
        assert_eq!(milliseconds("1S500MS"), Some(1_500));
        for ambiguous in ["1M15d", "1y 6 M", "1 5s", "1m 1 5s", "1. 5s"] {
            assert_eq!(milliseconds(ambiguous), None, "{ambiguous}");
        }
    }

    #[test]
    fn overflowing_durations_are_rejected() {
        for units in ["d", "s", "s1000ms", ".5s 0.5s"] {
            assert_eq!(parse_duration(&format!("{}{units}", u64::MAX)), None, "{units}");
        }
    }

    #[test]
    fn sizes_accept_binary_and_decimal_units() {
        assert_eq!(parse_size("4096"), Some(4096));
        assert_eq!(parse_size("64KiB"), Some(64 << 10));
        assert_eq!(parse_size("64 mib"), Some(64 << 20));
        assert_eq!(parse_size("1GiB"), Some(1 << 30));
        assert_eq!(parse_size("2MB"), Some(2_000_000));
        assert_eq!(parse_size("1.5GiB"), Some(3 << 29));
        assert_eq!(parse_size("64\u{a0}MiB"), Some(64 << 20));
        for invalid in ["", "1.024", "1.5 B", "6 4MiB", "64M", "MiB", "-1", "0x10", "16777216TiB"] {
            assert_eq!(parse_size(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn durations_and_sizes_use_largest_exact_unit() {
        assert_eq!(format_duration(Duration::from_millis(12_000)), "12s");
        assert_eq!(format_duration(Duration::from_millis(1_500)), "1500ms");
        assert_eq!(format_duration(Duration::from_millis(0)), "0ms");
        assert_eq!(format_size(64 << 20), "64MiB");
        assert_eq!(format_size(1_000_000), "1000000B");
        assert_eq!(format_size(0), "0B");
    }

    #[test]
    fn hosts_are_names_or_addresses() {
        assert_eq!(parse_host("127.0.0.1").unwrap(), "127.0.0.1");
        assert_eq!(parse_host("[::1]").unwrap(), "::1");
        assert_eq!(parse_host("FE80:0::1").unwrap(), "fe80::1");
        assert_eq!(parse_host("db-3.example.org").unwrap(), "db-3.example.org");
        for invalid in ["", "a b", "127.0.0", "10.0.0.256", "a..b", "a:1", "x/y", "[::1", ":::"] {
            assert!(parse_host(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn address_errors_name_the_mistake() {
        for (text, reason) in
            [("http://a", "scheme"), ("http://a:1", "scheme"), ("[::1]:1", "port")]
        {
            assert!(parse_host(text).unwrap_err().contains(reason), "{text}");
        }
        for (text, reason) in
            [("tcp://a:1", "scheme"), ("a:70000", "1..65535"), ("a b:1", "such as")]
        {
            assert!(text.parse::<Address>().unwrap_err().contains(reason), "{text}");
        }
    }

    #[test]
    fn longest_host_and_port_fit_in_member_address() {
        let longest = format!("{}.example", "a.".repeat(120) + "b");
        assert_eq!(longest.len(), MAX_HOST_BYTES);
        let host = parse_host(&longest).unwrap();
        let address = Address { host, port: u16::MAX };
        assert!(address.to_string().len() <= usize::from(MAX_ADDRESS_BYTES));
        assert!(parse_host(&format!("{longest}s")).is_err());
    }

    #[test]
    fn listen_address_port_is_optional() {
        let listen = |text: &str| {
            parse_listen_address(text).ok().map(|address| (address.host, address.port))
        };
        assert_eq!(listen("0.0.0.0"), Some(("0.0.0.0".to_owned(), None)));
        assert_eq!(listen("0.0.0.0:99"), Some(("0.0.0.0".to_owned(), Some(99))));
        assert_eq!(listen("::"), Some(("::".to_owned(), None)));
        assert_eq!(listen("[::]:99"), Some(("::".to_owned(), Some(99))));
        for invalid in ["", ":99", "a:0", "a:65536", "::1]:5", "a:b:c"] {
            assert_eq!(listen(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn cluster_id_is_32_hex_digits() {
        let id = parse_cluster_id("00112233-4455-6677-8899-aabbccddeeff").unwrap();
        assert_eq!(id.0, 0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);
        assert_eq!(parse_cluster_id(&id.to_string()), Ok(id));
        for invalid in ["", "0", "6f1d2c", &"0".repeat(32), "+0112233445566778899aabbccddeeff"] {
            assert!(parse_cluster_id(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn booleans_accept_python_spellings() {
        for text in ["True", "yes", "ON", "1"] {
            assert_eq!(parse_bool(text), Some(true));
        }
        for text in ["False", "no", "OFF", "0"] {
            assert_eq!(parse_bool(text), Some(false));
        }
        assert_eq!(parse_bool("maybe"), None);
    }
}
