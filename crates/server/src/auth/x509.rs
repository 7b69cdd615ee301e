//! Extracts public keys and common names from X.509 structures.
//!
//! Parsing follows BER, a superset of DER, because some encoders write lengths that are not minimal.

use jsonwebtoken::DecodingKey;
use pelton_tls::{PemError, parse_public_key};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use yasna::tags::{TAG_IA5STRING, TAG_PRINTABLESTRING, TAG_UTF8STRING};
use yasna::{ASN1Result, BERReader};

use super::error::FileError;

const COMMON_NAME: &[u64] = &[2, 5, 4, 3];
const RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const EC: &[u64] = &[1, 2, 840, 10_045, 2, 1];
const P256: &[u64] = &[1, 2, 840, 10_045, 3, 1, 7];

/// Parses a public key in PEM, or in DER as written by `pulsar tokens create-key-pair`.
pub(super) fn public_key(bytes: &[u8]) -> Result<DecodingKey, FileError> {
    let key = match parse_public_key(bytes) {
        Ok(der) => decode_public_key(&der),
        Err(PemError::Missing(_)) => decode_public_key(bytes),
        Err(error) => return Err(error.into()),
    };
    key.ok_or(FileError::UnsupportedPublicKey)
}

fn decode_public_key(der: &[u8]) -> Option<DecodingKey> {
    let mut key = None;
    // The only error after `key` is set is trailing data, such as a newline from an editor.
    let _ = yasna::parse_ber(der, |reader| {
        key = read_public_key_info(reader)?;
        Ok(())
    });
    key
}

/// Reads a `SubjectPublicKeyInfo`. Returns `None` for an unsupported algorithm or curve.
fn read_public_key_info(reader: BERReader<'_, '_>) -> ASN1Result<Option<DecodingKey>> {
    reader.read_sequence(|info| {
        let (algorithm, parameters) = info.next().read_sequence(|fields| {
            Ok((
                fields.next().read_der()?,
                fields.read_optional(|field| field.read_der())?,
            ))
        })?;
        let (key, _bits) = info.next().read_bitvec_bytes()?;
        if is_oid(&algorithm, RSA) {
            return Ok(Some(DecodingKey::from_rsa_der(&key)));
        }
        let is_p256 =
            is_oid(&algorithm, EC) && parameters.is_some_and(|curve| is_oid(&curve, P256));
        Ok(is_p256.then(|| DecodingKey::from_ec_der(&key)))
    })
}

/// The common name of the leaf certificate in a verified chain, which is the client's role.
pub(crate) fn common_name(chain: Option<&[CertificateDer<'_>]>) -> Option<String> {
    // rustls exposes a certificate's subject only through a trust anchor.
    let mut store = RootCertStore::empty();
    store.add(chain?.first()?.clone()).ok()?;
    last_common_name(&store.roots.first()?.subject)
}

/// The last common name is the most specific one. Other attributes are not decoded, so they may
/// use any string type.
fn last_common_name(subject: &[u8]) -> Option<String> {
    // rustls strips the outer SEQUENCE.
    let subject =
        yasna::construct_der(|der| der.write_sequence(|seq| seq.next().write_der(subject)));
    let mut last = None;
    let mut read_attribute = |attribute: BERReader<'_, '_>| {
        attribute.read_sequence(|fields| {
            let (oid, value) = (fields.next().read_der()?, fields.next().read_tagged_der()?);
            if is_oid(&oid, COMMON_NAME) {
                last = Some(value);
            }
            Ok(())
        })
    };
    yasna::parse_ber(&subject, |name| {
        name.read_sequence_of(|rdn| rdn.read_set_of(&mut read_attribute))
    })
    .ok()?;
    last.filter(|name| name.pcbit() == yasna::PCBit::Primitive)
        .filter(|name| [TAG_UTF8STRING, TAG_PRINTABLESTRING, TAG_IA5STRING].contains(&name.tag()))
        .and_then(|name| String::from_utf8(name.value().to_vec()).ok())
        .filter(|name| !name.is_empty())
}

fn is_oid(der: &[u8], expected: &[u64]) -> bool {
    yasna::parse_ber(der, |reader| reader.read_oid()).is_ok_and(|oid| oid.components() == expected)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEQUENCE: u8 = 0x30;
    const SET: u8 = 0x31;
    const OBJECT_ID: u8 = 0x06;

    /// Encodes a relative distinguished name with the single attribute 2.5.4.`id`.
    fn rdn(id: u8, kind: u8, text: &[u8]) -> Vec<u8> {
        let length = |extra: usize| (text.len() + extra) as u8;
        let mut der = vec![
            SET,
            length(9),
            SEQUENCE,
            length(7),
            OBJECT_ID,
            3,
            0x55,
            0x04,
            id,
        ];
        der.extend([kind, length(0)]);
        der.extend(text);
        der
    }

    #[test]
    fn role_is_the_last_common_name() {
        let unit = rdn(11, 0x0c, b"unit");
        let outer = rdn(3, 0x13, b"outer");
        let inner = rdn(3, 0x0c, b"inner");
        let role = |parts: &[&[u8]]| last_common_name(&parts.concat());
        assert_eq!(role(&[&outer, &unit]).as_deref(), Some("outer"));
        assert_eq!(role(&[&outer, &inner, &unit]).as_deref(), Some("inner"));
        assert_eq!(role(&[&unit]), None);
        assert_eq!(role(&[&rdn(3, 0x0c, b"")]), None);
        assert_eq!(role(&[&outer, &rdn(3, 0x1e, b"\0x")]), None, "BMPString");
        assert_eq!(role(&[&outer[..9]]), None, "truncated");
        let universal_string = rdn(11, 0x1c, b"\0\0\0x");
        assert_eq!(role(&[&universal_string, &inner]).as_deref(), Some("inner"));
        assert_eq!(role(&[&rdn(3, 0x13, b"a_b@c")]).as_deref(), Some("a_b@c"));
        let long_form_length = [SET, 0x81];
        assert_eq!(
            role(&[&long_form_length, &inner[1..]]).as_deref(),
            Some("inner")
        );
    }
}
