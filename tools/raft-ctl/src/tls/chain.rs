//! Relates certificates to the CAs that they come from.

use x509_parser::asn1_rs::FromDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Name;

use super::certificate::Certificate;

/// The maximum number of intermediate CAs that are considered.
const MAX_INTERMEDIATES: usize = 16;

/// The maximum number of CAs that a message names. ca.pem may be a bundle of hundreds.
const MAX_NAMED_CAS: usize = 4;

impl Certificate {
    /// The name of a CA, for messages.
    pub(crate) fn ca_name(&self) -> String {
        format_name(self.parsed().subject())
    }

    /// The name of the CA that has signed the certificate, for messages.
    pub(crate) fn issuer_name(&self) -> String {
        format_name(self.parsed().issuer())
    }

    /// Whether this CA is one of `cas`. Nodes know a CA only by its name and key, so it stays the
    /// same if it is signed again.
    pub(crate) fn is_among(&self, cas: &[Certificate]) -> bool {
        let has_same_key =
            |ca: &Certificate| ca.parsed().public_key().raw == self.parsed().public_key().raw;
        cas.iter().any(|ca| ca.subject == self.subject && has_same_key(ca))
    }

    fn parsed(&self) -> X509Certificate<'_> {
        X509Certificate::from_der(&self.der).expect("the certificate was parsed before").1
    }
}

/// Returns the one of `cas` that the first certificate of `chain` comes from, directly or through
/// the intermediate CAs that follow it.
pub(crate) fn find_ca<'a>(
    chain: &[Certificate],
    cas: &'a [Certificate],
) -> Option<&'a Certificate> {
    let (mut certificate, intermediates) = chain.split_first()?;
    let mut unused: Vec<&Certificate> = intermediates.iter().take(MAX_INTERMEDIATES).collect();
    loop {
        if let Some(ca) = cas.iter().find(|ca| certificate.is_signed_by(ca)) {
            return Some(ca);
        }
        let issuer = unused.iter().position(|issuer| certificate.is_signed_by(issuer))?;
        certificate = unused.swap_remove(issuer);
    }
}

/// Names the CA that `chain` comes from: one of `cas`, or else its direct issuer.
pub(crate) fn describe_ca(chain: &[Certificate], cas: &[Certificate]) -> Option<String> {
    let ca_name = find_ca(chain, cas).map(Certificate::ca_name);
    ca_name.or_else(|| chain.first().map(Certificate::issuer_name))
}

/// Lists the names of CAs, each in quotes.
pub(crate) fn format_cas(names: &[String]) -> String {
    let quoted: Vec<_> = names.iter().take(MAX_NAMED_CAS).map(|name| format!("{name:?}")).collect();
    match names.len() - quoted.len() {
        0 => quoted.join(", "),
        omitted => format!("{} and {omitted} more", quoted.join(", ")),
    }
}

/// The Common Name, or the whole name if it has none.
fn format_name(name: &X509Name<'_>) -> String {
    let common_name = name.iter_common_name().last().and_then(|part| part.as_str().ok());
    common_name.map_or_else(|| name.to_string(), str::to_owned)
}
