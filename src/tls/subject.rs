//! The names of a certificate's subject. webpki tells neither the Common Name nor all kinds of subject
//! alternative names.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

/// The tag and the value of the attribute's identifier, 2.5.4.3.
const COMMON_NAME: (u8, &[u8]) = (0x06, &[0x55, 0x04, 0x03]);

/// The same for the extension with the subject alternative names, 2.5.29.17.
const ALTERNATIVE_NAMES: (u8, &[u8]) = (0x06, &[0x55, 0x1d, 0x11]);

/// The tag of a certificate's extensions.
const EXTENSIONS: u8 = 0xa3;

/// The most subject alternative names that are read from one certificate.
const MAX_NAMES: usize = 256;

/// How many names a message shows, and how many characters of each.
const SHOWN_NAMES: usize = 4;
const SHOWN_CHARACTERS: usize = 128;

/// The tags of `UTF8String`, `PrintableString`, `TeletexString` and `IA5String`.
const TEXT_TAGS: [u8; 4] = [0x0c, 0x13, 0x14, 0x16];

/// All names, each with its kind, as `DNS:db.example.com` or `CN:Ann`.
pub(super) fn names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let alternative = alternative_names(certificate).unwrap_or_default();
    let alternative = alternative.into_iter().take(MAX_NAMES).filter_map(written);
    alternative.chain(common_name(certificate).map(|name| format!("CN:{name}"))).collect()
}

/// Writes names for a message.
pub(super) fn shown(names: &[String]) -> String {
    let show = |name: &String| name.escape_debug().take(SHOWN_CHARACTERS).collect::<String>();
    let shown: Vec<String> = names.iter().take(SHOWN_NAMES).map(show).collect();
    match names.len() {
        0 => "no name".to_owned(),
        1..=SHOWN_NAMES => shown.join(", "),
        _ => shown.join(", ") + ", ...",
    }
}

/// A certificate begins with its signed part, which ends with the extensions. The value of an extension
/// is its last element.
fn alternative_names(certificate: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let signed = elements(inside(certificate)?.first()?.1)?;
    let (_, extensions) = signed.into_iter().find(|(tag, _)| *tag == EXTENSIONS)?;
    inside(extensions)?.into_iter().find_map(|(_, extension)| match elements(extension)?[..] {
        [ALTERNATIVE_NAMES, .., (_, value)] => inside(value),
        _ => None,
    })
}

fn written((tag, value): (u8, &[u8])) -> Option<String> {
    let kind = match tag {
        0x81 => "email",
        0x82 => "DNS",
        0x86 => "URI",
        0x87 => {
            let short = <[u8; 4]>::try_from(value).map(IpAddr::from);
            let address = short.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from));
            return Some(format!("IP:{}", address.ok()?));
        }
        _ => return None,
    };
    Some(format!("{kind}:{}", str::from_utf8(value).ok()?))
}

pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    in_subject(EndEntityCert::try_from(certificate).ok()?.subject()).map(str::to_owned)
}

/// A subject is a list of sets of pairs. Of several Common Names the last one counts, as in etcd.
fn in_subject(subject: &[u8]) -> Option<&str> {
    let mut found = None;
    for (_, set) in elements(subject)? {
        for (_, pair) in elements(set)? {
            if let [COMMON_NAME, value] = elements(pair)?[..] {
                found = Some(value);
            }
        }
    }
    str::from_utf8(found.filter(|(tag, _)| TEXT_TAGS.contains(tag))?.1).ok()
}

/// The elements within the first one.
fn inside(der: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    elements(elements(der)?.first()?.1)
}

/// The tags and values of DER elements that follow each other.
fn elements(mut der: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut elements = Vec::new();
    while let Some((tag, rest)) = der.split_first() {
        let (length, rest) = match rest {
            [length, rest @ ..] if *length < 0x80 => (u16::from(*length), rest),
            [0x81, length, rest @ ..] => (u16::from(*length), rest),
            [0x82, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
            _ => return None,
        };
        let (value, rest) = rest.split_at_checked(length.into())?;
        elements.push((*tag, value));
        der = rest;
    }
    Some(elements)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORGANIZATION: u8 = 10;

    fn element(tag: u8, value: &[u8]) -> Vec<u8> {
        let length = match (value.len() as u16).to_be_bytes() {
            [0, short @ ..0x80] => vec![short],
            [0, low] => vec![0x81, low],
            [high, low] => vec![0x82, high, low],
        };
        [&[tag], &length[..], value].concat()
    }

    fn attribute(kind: u8, tag: u8, text: &[u8]) -> Vec<u8> {
        let pair = [element(0x06, &[0x55, 0x04, kind]), element(tag, text)].concat();
        element(0x31, &element(0x30, &pair))
    }

    #[test]
    fn the_last_common_name_counts_and_no_text_within_another_attribute() {
        let [ann, root] = [&b"ann"[..], b"root"].map(|name| attribute(3, 0x0c, name));
        for length in [0, 150, 300] {
            let other = attribute(ORGANIZATION, 0x0c, &[&root[..], &vec![b'x'; length]].concat());
            assert_eq!(in_subject(&other), None);
            assert_eq!(in_subject(&[&root[..], &other, &ann, &other].concat()), Some("ann"));
        }
        let in_utf16 = attribute(3, 0x1e, b"root");
        assert_eq!(in_subject(&[&ann[..], &in_utf16].concat()), None);
        for end in 1..ann.len() {
            assert_eq!(in_subject(&[&root[..], &ann[..end]].concat()), None);
        }
    }
}
