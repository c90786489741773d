//! Parses private keys in the formats that a node accepts: PKCS #8, SEC1 and PKCS #1.
//!
//! `rcgen` reads only PKCS #8, which is a SEC1 or PKCS #1 key together with an algorithm
//! identifier. Keys in those two formats are therefore wrapped:
//!
//! ```text
//! SEQUENCE { version 0, SEQUENCE { algorithm }, OCTET STRING { the key in SEC1 or PKCS #1 } }
//! ```

use rcgen::KeyPair;

// DER tags.
const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 0x04;

/// The INTEGER 0 in DER.
const VERSION_0: &[u8] = b"\x02\x01\x00";

// The algorithm identifiers of PKCS #8 in DER: id-ecPublicKey with a curve (RFC 5480), and
// rsaEncryption.
const P_256: &[u8] =
    b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
const P_384: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x05\x2b\x81\x04\x00\x22";
const RSA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00";

const UNUSABLE_KEY_MESSAGE: &str =
    "the private key is damaged, has a password, or is of a kind that isn't supported";

/// Parses the first private key in a PEM file. The error never quotes the file.
pub(super) fn parse_pem(text: &[u8]) -> Result<KeyPair, String> {
    let sections = pem::parse_many(text).map_err(|_| "not a PEM file")?;
    let section = sections.iter().find(|section| section.tag().ends_with("PRIVATE KEY"));
    let section = section.ok_or("there is no private key in it")?;
    let key = section.contents();
    let candidates = match section.tag() {
        // The tag doesn't name the curve, so both are tried.
        "EC PRIVATE KEY" => vec![wrap_in_pkcs8(P_256, key), wrap_in_pkcs8(P_384, key)],
        "RSA PRIVATE KEY" => vec![wrap_in_pkcs8(RSA, key)],
        _ => vec![key.to_vec()],
    };
    let key_pair = candidates.into_iter().find_map(|pkcs8| KeyPair::try_from(pkcs8).ok());
    key_pair.ok_or_else(|| UNUSABLE_KEY_MESSAGE.to_owned())
}

fn wrap_in_pkcs8(algorithm: &[u8], key: &[u8]) -> Vec<u8> {
    let algorithm = encode_der(SEQUENCE, algorithm);
    let key = encode_der(OCTET_STRING, key);
    encode_der(SEQUENCE, &[VERSION_0, &algorithm, &key].concat())
}

/// Encodes a DER value: tag, length and content.
fn encode_der(tag: u8, content: &[u8]) -> Vec<u8> {
    /// A length below this value is encoded as a single byte. Otherwise the first byte has this bit
    /// set, and gives the number of length bytes that follow.
    const LONG_FORM: u8 = 0x80;

    let mut encoded = vec![tag];
    if content.len() < usize::from(LONG_FORM) {
        encoded.push(content.len() as u8);
    } else {
        let padded_length = content.len().to_be_bytes();
        let length: Vec<u8> = padded_length.into_iter().skip_while(|byte| *byte == 0).collect();
        encoded.push(LONG_FORM | length.len() as u8);
        encoded.extend(length);
    }
    encoded.extend(content);
    encoded
}
