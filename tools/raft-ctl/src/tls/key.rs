//! Reads private keys in the forms that a node takes: PKCS #8, SEC1 and PKCS #1.

use rcgen::KeyPair;

const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 0x04;
const VERSION_0: &[u8] = b"\x02\x01\x00";

// The algorithm identifiers of PKCS #8 in DER: id-ecPublicKey with a curve (RFC 5480), and rsaEncryption.
const P_256: &[u8] =
    b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
const P_384: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x05\x2b\x81\x04\x00\x22";
const RSA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00";

/// Reads the first private key of a PEM file. The error never quotes the file.
pub(super) fn read(text: &[u8]) -> Result<KeyPair, String> {
    let parts = pem::parse_many(text).map_err(|_| "not a PEM file")?;
    let part = parts.iter().find(|part| part.tag().ends_with("PRIVATE KEY"));
    let part = part.ok_or("there is no private key in it")?;
    // The library reads only PKCS #8, which is one of the other forms after the name of its algorithm.
    let wrapped = |algorithm| {
        let (algorithm, key) = (der(SEQUENCE, algorithm), der(OCTET_STRING, part.contents()));
        der(SEQUENCE, &[VERSION_0, &algorithm, &key].concat())
    };
    let forms = match part.tag() {
        "EC PRIVATE KEY" => vec![wrapped(P_256), wrapped(P_384)],
        "RSA PRIVATE KEY" => vec![wrapped(RSA)],
        _ => vec![part.contents().to_vec()],
    };
    forms.into_iter().find_map(|form| KeyPair::try_from(form).ok()).ok_or_else(|| {
        "the private key is damaged, has a password, or is of a kind that isn't supported"
            .to_owned()
    })
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let length = &length[content.len().leading_zeros() as usize / 8..];
    match content.len() {
        short @ 0..0x80 => [&[tag, short as u8], content].concat(),
        _ => [&[tag, 0x80 | length.len() as u8], length, content].concat(),
    }
}
