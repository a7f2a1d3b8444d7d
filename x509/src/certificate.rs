//! The fields of a certificate (RFC 5280 §4.1).

use crate::Malformed;
use crate::der::{self, Values};

const VERSION: u8 = 0xa0;
const ISSUER_UNIQUE_ID: u8 = 0x81;
const SUBJECT_UNIQUE_ID: u8 = 0x82;
const EXTENSIONS: u8 = 0xa3;
/// The tags of alternative names (RFC 5280 §4.2.1.6).
const DNS_NAME: u8 = 0x82;
const URI: u8 = 0x86;
const IP_ADDRESS: u8 = 0x87;
/// The object identifier 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
/// The object identifier 2.5.29.17.
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 29, 17];

/// Validity period of a certificate, in epoch seconds (RFC 5280 §4.1.2.5).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The first second.
    pub from_s: i64,
    /// The last second.
    pub until_s: i64,
}

/// A further name of the subject of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlternativeName<'a> {
    /// The name of a host.
    Dns(&'a str),
    /// Such as a SPIFFE id.
    Uri(&'a str),
    /// Should have 4 or 16 bytes.
    IpAddress(&'a [u8]),
    /// Such as a mail address.
    Other,
}

/// See the module.
#[derive(Debug, Clone, Copy)]
pub struct Certificate<'a> {
    /// The serial number, without leading zeros.
    pub serial: &'a [u8],
    /// The encoded name of the issuer, for comparisons.
    pub issuer: &'a [u8],
    /// The encoded name of the subject.
    pub subject: &'a [u8],
    /// When the certificate is valid.
    pub validity: Validity,
    /// The encoded object identifier of the algorithm with which the issuer has signed.
    pub signature_algorithm: &'a [u8],
    extensions: Option<&'a [u8]>,
}

impl<'a> Certificate<'a> {
    /// Reads a certificate in DER.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut whole = Values(bytes).sequence()?;
        let mut signed = whole.sequence()?;
        let signature_algorithm = whole.sequence()?.required(der::OID)?;
        let _signature = whole.required(der::BIT_STRING)?;

        signed.optional(VERSION)?;
        let serial = signed.number()?;
        let _same_algorithm = signed.sequence()?;
        let issuer = signed.required(der::SEQUENCE)?;
        let mut period = signed.sequence()?;
        let (from_s, until_s) = (period.time_s()?, period.time_s()?);
        let subject = signed.required(der::SEQUENCE)?;
        let _public_key = signed.sequence()?;
        signed.optional(ISSUER_UNIQUE_ID)?;
        signed.optional(SUBJECT_UNIQUE_ID)?;
        Ok(Certificate {
            serial,
            issuer,
            subject,
            validity: Validity { from_s, until_s },
            signature_algorithm,
            extensions: signed.optional(EXTENSIONS)?,
        })
    }

    /// The common names of the subject. `None` stands for one that is not in UTF-8.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn common_names(&self) -> Result<Vec<Option<&'a str>>, Malformed> {
        let (mut parts, mut names) = (Values(self.subject), Vec::new());
        while !parts.is_empty() {
            let mut attributes = Values(parts.required(der::SET)?);
            while !attributes.is_empty() {
                let mut attribute = attributes.sequence()?;
                if attribute.required(der::OID)? == COMMON_NAME {
                    names.push(match attribute.any()? {
                        // The types whose bytes are UTF-8 (RFC 5280 §4.1.2.4).
                        (der::UTF8_STRING | der::PRINTABLE_STRING, name) => text(name).ok(),
                        _ => None,
                    });
                }
            }
        }
        Ok(names)
    }

    /// The alternative names of the subject, if it has any.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn alternative_names(&self) -> Result<Vec<AlternativeName<'a>>, Malformed> {
        let mut names = Vec::new();
        let Some(mut value) = der::extension(self.extensions, SUBJECT_ALT_NAME)? else {
            return Ok(names);
        };
        let mut list = value.sequence()?;
        while !list.is_empty() {
            names.push(match list.any()? {
                (DNS_NAME, name) => AlternativeName::Dns(text(name)?),
                (URI, name) => AlternativeName::Uri(text(name)?),
                (IP_ADDRESS, address) => AlternativeName::IpAddress(address),
                _ => AlternativeName::Other,
            });
        }
        Ok(names)
    }
}

fn text(bytes: &[u8]) -> Result<&str, Malformed> {
    str::from_utf8(bytes).map_err(|_| Malformed)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, SanType, date_time_ymd};

    use super::*;

    /// An authority, and a certificate that it has issued.
    fn chain() -> [rcgen::Certificate; 2] {
        let (authority, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        let mut device = CertificateParams::new(["a.example".into(), "10.0.0.1".into()]).unwrap();
        device.subject_alt_names.extend([
            SanType::URI("urn:dev:7".try_into().unwrap()),
            SanType::Rfc822Name("a@a.example".try_into().unwrap()),
        ]);
        device
            .distinguished_name
            .push(DnType::OrganizationName, "fleet");
        device
            .distinguished_name
            .push(DnType::CommonName, "gerät-7");
        device.serial_number = Some(0x8001.into());
        device.not_before = date_time_ymd(2027, 1, 4);
        device.not_after = date_time_ymd(2050, 1, 1);
        let device = device.signed_by(&key, &Issuer::from_params(&authority, &key));
        [authority.self_signed(&key).unwrap(), device.unwrap()]
    }

    #[test]
    fn the_fields_are_those_that_the_issuer_has_written() {
        let chain = chain();
        let [authority, device] = chain
            .each_ref()
            .map(|one| Certificate::parse(one.der()).unwrap());
        assert_eq!(device.serial, [0x80, 0x01]);
        assert_eq!(device.issuer, authority.subject);
        assert_ne!(device.issuer, device.subject);
        let Validity { from_s, until_s } = device.validity;
        assert_eq!((from_s, until_s), (1_799_020_800, 2_524_608_000));
        assert_eq!(device.common_names(), Ok(vec![Some("gerät-7")]));
        let names = vec![
            AlternativeName::Dns("a.example"),
            AlternativeName::IpAddress(&[10, 0, 0, 1]),
            AlternativeName::Uri("urn:dev:7"),
            AlternativeName::Other,
        ];
        assert_eq!(device.alternative_names(), Ok(names));
        assert_eq!(authority.alternative_names(), Ok(Vec::new()));
    }

    #[test]
    fn a_shortened_certificate_is_refused_and_a_changed_one_causes_no_panic() {
        let whole = chain()[1].der().to_vec();
        let mut unreadable = 0;
        for at in 0..whole.len() {
            assert!(Certificate::parse(&whole[..at]).is_err(), "{at}");
            for byte in 0..=u8::MAX {
                let mut changed = whole.clone();
                changed[at] = byte;
                let names = Certificate::parse(&changed).map(|certificate| {
                    certificate.common_names().is_ok() & certificate.alternative_names().is_ok()
                });
                unreadable += usize::from(names == Ok(false));
            }
        }
        assert!(unreadable > 0, "no change has reached the names");
    }
}
