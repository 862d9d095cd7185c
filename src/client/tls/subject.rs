//! The subject of a certificate as ZooKeeper writes it in ACLs: RFC 2253, in the form of Java's
//! `X500Principal.getName()`. No I/O.

use der::asn1::{AnyRef, ObjectIdentifier};
use der::{Encode, Result, Tag, Tagged};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

/// The attributes that Java writes with their names.
const NAMES: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

/// Characters that Java escapes anywhere in a value.
const ESCAPED: &str = ",=+<>#;\"\\";

/// Returns the subject of a certificate; `None` if it is malformed.
pub fn subject_of(certificate: &CertificateDer<'_>) -> Option<String> {
    // The only way to a subject in rustls, also for certificates of version 1.
    let mut parsed = RootCertStore::empty();
    parsed.add(certificate.clone()).ok()?;
    format_name(&parsed.roots.first()?.subject)
}

/// Formats the contents of an encoded subject or issuer.
pub(super) fn format_name(contents: &[u8]) -> Option<String> {
    let mut names = Vec::new();
    for set in elements(contents).ok()?.iter().rev() {
        let attributes = elements(set.value()).ok()?.into_iter().map(format_attribute);
        names.push(attributes.collect::<Result<Vec<_>>>().ok()?.join("+"));
    }
    Some(names.join(","))
}

/// Splits the contents of a sequence or set, in the order of the certificate.
pub(super) fn elements(contents: &[u8]) -> Result<Vec<AnyRef<'_>>> {
    AnyRef::new(Tag::Sequence, contents)?.decode_as()
}

fn format_attribute(attribute: AnyRef<'_>) -> Result<String> {
    let [kind, value] = attribute.decode_as::<Vec<AnyRef<'_>>>()?[..] else {
        return Err(der::ErrorKind::Failed.into());
    };
    let kind = kind.decode_as::<ObjectIdentifier>()?.to_string();
    let name = NAMES.iter().find(|(known, _)| *known == kind).map(|(_, name)| *name);
    if let (Some(name), Some(text)) = (name, text_of(value)) {
        return Ok(format!("{name}={}", escape(&text)));
    }
    Ok(format!("{kind}=#{}", hex::encode(value.to_der()?)))
}

fn text_of(value: AnyRef<'_>) -> Option<String> {
    let bytes = value.value();
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String => {
            String::from_utf8(bytes.to_vec()).ok()
        }
        Tag::TeletexString => Some(bytes.iter().map(|byte| char::from(*byte)).collect()),
        Tag::BmpString => String::from_utf16be(bytes).ok(),
        _ => None,
    }
}

fn escape(text: &str) -> String {
    let is_space = |c: char| c == ' ' || c == '\r';
    let first = text.len() - text.trim_start_matches(is_space).len();
    let end = text.trim_end_matches(is_space).len();
    let mut out = String::with_capacity(text.len());
    for (place, c) in text.char_indices() {
        if c == '\0' {
            out.push_str("\\00");
            continue;
        }
        if ESCAPED.contains(c) || place < first || place >= end {
            out.push('\\');
        }
        out.push(c);
    }
    out
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair};

    use super::*;

    fn subject(attributes: &[(DnType, DnValue)]) -> String {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        for (kind, value) in attributes {
            params.distinguished_name.push(kind.clone(), value.clone());
        }
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        subject_of(certificate.der()).unwrap()
    }

    /// The expected texts are those of `X500Principal.getName()` in Java 17.
    #[test]
    fn subjects_are_written_as_in_java() {
        let text = |text: &str| DnValue::Utf8String(text.into());
        let email = DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]);
        let subject = subject(&[
            (DnType::CountryName, DnValue::PrintableString("DE".try_into().unwrap())),
            (DnType::OrganizationName, text("Größe, Inc. #1")),
            (DnType::CommonName, text(" a+b=c ")),
            (email, DnValue::Ia5String("a@b".try_into().unwrap())),
        ]);
        assert_eq!(
            subject,
            "1.2.840.113549.1.9.1=#1603614062,CN=\\ a\\+b\\=c\\ ,O=Größe\\, Inc. \\#1,C=DE"
        );
    }

    #[test]
    fn a_malformed_certificate_has_no_subject() {
        for bytes in [&b""[..], b"\x30\x00", b"\x30\x03\x30\x01\x00", &[0x30; 40]] {
            assert_eq!(subject_of(&CertificateDer::from(bytes)), None, "{bytes:?}");
        }
        assert_eq!(subject(&[]), "");
    }
}
