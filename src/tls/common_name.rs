//! The Common Name of a certificate, by which etcd's clients name their user. webpki tells only the
//! encoded subject.

use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

/// The tag and the value of the attribute's identifier, 2.5.4.3.
const COMMON_NAME: (u8, &[u8]) = (0x06, &[0x55, 0x04, 0x03]);

/// The tags of `UTF8String`, `PrintableString`, `TeletexString` and `IA5String`.
const TEXT_TAGS: [u8; 4] = [0x0c, 0x13, 0x14, 0x16];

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
