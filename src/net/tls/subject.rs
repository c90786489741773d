//! Parses the names of a certificate's subject. webpki exposes neither the Common Name nor all
//! kinds of subject alternative names.
//!
//! A certificate is DER: nested *elements*, each a tag, a length and a value. These are the parts
//! of RFC 5280 that matter here:
//!
//! ```text
//! Certificate       = SEQUENCE { signed part, algorithm, signature }
//! signed part       = SEQUENCE { ..., subject, ..., [3] SEQUENCE OF Extension }
//! subject           = SEQUENCE OF SET OF SEQUENCE { object identifier, text }
//! Extension         = SEQUENCE { object identifier, critical (optional), OCTET STRING }
//! alternative names = SEQUENCE OF names, in the OCTET STRING of their extension
//! ```

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

#[derive(Clone, Copy, PartialEq, Eq)]
struct DerElement<'a> {
    tag: u8,
    value: &'a [u8],
}

const OBJECT_IDENTIFIER_TAG: u8 = 0x06;
const UTF8_STRING_TAG: u8 = 0x0c;

/// The tags of `UTF8String`, `PrintableString`, `TeletexString` and `IA5String`.
const TEXT_TAGS: [u8; 4] = [UTF8_STRING_TAG, 0x13, 0x14, 0x16];

/// The tag `[3]`, which marks a certificate's extensions.
const EXTENSIONS_TAG: u8 = 0xa3;

/// The tags of the alternative name types.
const EMAIL_TAG: u8 = 0x81;
const DNS_TAG: u8 = 0x82;
const URI_TAG: u8 = 0x86;
const IP_ADDRESS_TAG: u8 = 0x87;

/// The largest length that is encoded in a single byte.
const MAX_SHORT_LENGTH: u8 = 0x7f;

/// The prefixes of a long-form length, which give the number of length bytes that follow.
const ONE_LENGTH_BYTE: u8 = 0x81;
const TWO_LENGTH_BYTES: u8 = 0x82;

/// The object identifier 2.5.4.3.
const COMMON_NAME_OID: DerElement<'_> =
    DerElement { tag: OBJECT_IDENTIFIER_TAG, value: &[0x55, 0x04, 0x03] };

/// The object identifier 2.5.29.17.
const SUBJECT_ALT_NAME_OID: DerElement<'_> =
    DerElement { tag: OBJECT_IDENTIFIER_TAG, value: &[0x55, 0x1d, 0x11] };

/// The maximum number of subject alternative names read from one certificate.
const MAX_ALT_NAMES: usize = 256;

/// The limits on the number of names in an error message, and on the length of each.
const MAX_DISPLAYED_NAMES: usize = 4;
const MAX_DISPLAYED_CHARS: usize = 128;

/// Returns all names, each prefixed with its type, as in `DNS:db.example.com` or `CN:Ann`.
pub(super) fn parse_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let alt_names = alternative_names(certificate).unwrap_or_default();
    let mut names: Vec<String> =
        alt_names.into_iter().take(MAX_ALT_NAMES).filter_map(format_alternative_name).collect();
    if let Some(name) = common_name(certificate) {
        names.push(format!("CN:{name}"));
    }
    names
}

/// Formats names for an error message.
pub(super) fn format_names(names: &[String]) -> String {
    let truncate =
        |name: &String| name.escape_debug().take(MAX_DISPLAYED_CHARS).collect::<String>();
    let displayed: Vec<String> = names.iter().take(MAX_DISPLAYED_NAMES).map(truncate).collect();
    match names.len() {
        0 => "no name".to_owned(),
        1..=MAX_DISPLAYED_NAMES => displayed.join(", "),
        _ => displayed.join(", ") + ", ...",
    }
}

fn alternative_names(certificate: &[u8]) -> Option<Vec<DerElement<'_>>> {
    let signed_part = *parse_sequence(certificate)?.first()?;
    let fields = parse_elements(signed_part.value)?;
    let extensions = fields.into_iter().find(|field| field.tag == EXTENSIONS_TAG)?;
    parse_sequence(extensions.value)?.into_iter().find_map(|extension| {
        match parse_elements(extension.value)?[..] {
            [SUBJECT_ALT_NAME_OID, .., octet_string] => parse_sequence(octet_string.value),
            _ => None,
        }
    })
}

/// Formats an alternative name with its type prefix. Returns `None` for an unsupported type.
fn format_alternative_name(name: DerElement<'_>) -> Option<String> {
    let kind = match name.tag {
        EMAIL_TAG => "email",
        DNS_TAG => "DNS",
        URI_TAG => "URI",
        IP_ADDRESS_TAG => return Some(format!("IP:{}", parse_ip_address(name.value)?)),
        _ => return None,
    };
    let text = str::from_utf8(name.value).ok()?;
    Some(format!("{kind}:{text}"))
}

fn parse_ip_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(ipv4) = <[u8; 4]>::try_from(bytes) {
        return Some(ipv4.into());
    }
    let ipv6 = <[u8; 16]>::try_from(bytes).ok()?;
    Some(ipv6.into())
}

pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    find_common_name(certificate.subject()).map(str::to_owned)
}

/// Finds the Common Name in a subject. If there are several, the last one wins, as in etcd.
fn find_common_name(subject: &[u8]) -> Option<&str> {
    let mut last = None;
    for set in parse_elements(subject)? {
        for attribute in parse_elements(set.value)? {
            if let [COMMON_NAME_OID, text] = parse_elements(attribute.value)?[..] {
                last = Some(text);
            }
        }
    }
    let text = last.filter(|text| TEXT_TAGS.contains(&text.tag))?;
    str::from_utf8(text.value).ok()
}

/// Parses the elements of the sequence at the start of `der`.
fn parse_sequence(der: &[u8]) -> Option<Vec<DerElement<'_>>> {
    let sequence = *parse_elements(der)?.first()?;
    parse_elements(sequence.value)
}

/// Splits `der` into consecutive elements. Returns `None` if it is malformed.
fn parse_elements(mut der: &[u8]) -> Option<Vec<DerElement<'_>>> {
    let mut elements = Vec::new();
    while let Some((&tag, after_tag)) = der.split_first() {
        let (length, after_length) = match after_tag {
            [length @ ..=MAX_SHORT_LENGTH, rest @ ..] | [ONE_LENGTH_BYTE, length, rest @ ..] => {
                (u16::from(*length), rest)
            }
            [TWO_LENGTH_BYTES, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
            _ => return None,
        };
        let (value, after_value) = after_length.split_at_checked(length.into())?;
        elements.push(DerElement { tag, value });
        der = after_value;
    }
    Some(elements)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last components of the object identifiers 2.5.4.3 and 2.5.4.10.
    const COMMON_NAME: u8 = 3;
    const ORGANIZATION: u8 = 10;

    const UTF16_STRING_TAG: u8 = 0x1e;
    const SEQUENCE_TAG: u8 = 0x30;
    const SET_TAG: u8 = 0x31;

    fn encode_element(tag: u8, value: &[u8]) -> Vec<u8> {
        let length = match (value.len() as u16).to_be_bytes() {
            [0, short @ ..=MAX_SHORT_LENGTH] => vec![short],
            [0, low] => vec![ONE_LENGTH_BYTE, low],
            [high, low] => vec![TWO_LENGTH_BYTES, high, low],
        };
        [&[tag], &length[..], value].concat()
    }

    fn encode_attribute(kind: u8, text_tag: u8, text: &[u8]) -> Vec<u8> {
        let identifier = encode_element(OBJECT_IDENTIFIER_TAG, &[0x55, 0x04, kind]);
        let pair = [identifier, encode_element(text_tag, text)].concat();
        encode_element(SET_TAG, &encode_element(SEQUENCE_TAG, &pair))
    }

    #[test]
    fn last_common_name_wins_and_other_attributes_are_ignored() {
        let ann = encode_attribute(COMMON_NAME, UTF8_STRING_TAG, b"ann");
        let root = encode_attribute(COMMON_NAME, UTF8_STRING_TAG, b"root");
        // The padding exercises each length encoding.
        for padding in [0, 150, 300] {
            let looks_like_root = [&root[..], &vec![b'x'; padding]].concat();
            let organization = encode_attribute(ORGANIZATION, UTF8_STRING_TAG, &looks_like_root);
            assert_eq!(find_common_name(&organization), None);
            assert_eq!(
                find_common_name(&[&root[..], &organization, &ann, &organization].concat()),
                Some("ann")
            );
        }
        let in_utf16 = encode_attribute(COMMON_NAME, UTF16_STRING_TAG, b"root");
        assert_eq!(find_common_name(&[&ann[..], &in_utf16].concat()), None);
        for end in 1..ann.len() {
            assert_eq!(find_common_name(&[&root[..], &ann[..end]].concat()), None);
        }
    }
}
