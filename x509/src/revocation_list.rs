//! The fields of a list of revoked certificates (RFC 5280 §5.1).

use crate::Malformed;
use crate::der::{self, Values};

const EXTENSIONS: u8 = 0xa0;
/// The object identifier 2.5.29.20.
const LIST_NUMBER: &[u8] = &[0x55, 29, 20];

/// See the module.
#[derive(Debug, Clone)]
pub struct RevocationList<'a> {
    /// The encoded name of the issuer, as in its certificates.
    pub issuer: &'a [u8],
    /// The serial numbers of the revoked certificates, without leading zeros.
    pub serials: Vec<&'a [u8]>,
    issued_s: i64,
    number: Option<&'a [u8]>,
}

impl<'a> RevocationList<'a> {
    /// Reads a list in DER.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut signed = Values(bytes).sequence()?.sequence()?;
        let _version = signed.optional(der::INTEGER)?;
        let _algorithm = signed.sequence()?;
        let issuer = signed.required(der::SEQUENCE)?;
        let issued_s = signed.time_s()?;
        // The time of the next list.
        signed.optional(der::UTC_TIME)?;
        signed.optional(der::GENERALIZED_TIME)?;
        let mut revoked = Values(signed.optional(der::SEQUENCE)?.unwrap_or_default());
        let mut serials = Vec::new();
        while !revoked.is_empty() {
            serials.push(revoked.sequence()?.number()?);
        }
        let number = der::extension(signed.optional(EXTENSIONS)?, LIST_NUMBER)?;
        // Otherwise a list with an unknown field might seem to revoke nothing.
        if !signed.is_empty() {
            return Err(Malformed);
        }
        Ok(RevocationList {
            issuer,
            serials,
            issued_s,
            number: number.map(|mut value| value.number()).transpose()?,
        })
    }

    /// A value that is higher for a later list of the same issuer.
    #[must_use]
    pub fn edition(&self) -> impl Ord + use<> {
        let number = self.number.map(|digits| (digits.len(), digits.to_vec()));
        (self.issued_s, number)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair,
        RevokedCertParams, date_time_ymd,
    };

    use super::*;
    use crate::Certificate;

    fn list(day: u8, number: u64, serials: &[u64]) -> Vec<u8> {
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: date_time_ymd(2027, 1, 1),
            reason_code: Some(rcgen::RevocationReason::KeyCompromise),
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2027, 1, day),
            next_update: date_time_ymd(2049 + i32::from(day), 1, 1),
            crl_number: number.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let issuer = Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
        list.signed_by(&issuer).unwrap().der().to_vec()
    }

    #[test]
    fn a_list_names_certificates_as_they_name_themselves() {
        let mut certificate = CertificateParams::default();
        certificate.serial_number = Some(0xff.into());
        let certificate = certificate
            .self_signed(&KeyPair::generate().unwrap())
            .unwrap();
        let certificate = Certificate::parse(certificate.der()).unwrap();
        let bytes = list(1, 1, &[0x0102, 0xff]);
        let read = RevocationList::parse(&bytes).unwrap();
        assert_eq!(read.issuer, certificate.issuer);
        assert_eq!(read.serials, [&[1, 2], certificate.serial]);
        assert!(
            RevocationList::parse(&list(1, 1, &[]))
                .unwrap()
                .serials
                .is_empty()
        );
        for end in 0..bytes.len() {
            assert!(RevocationList::parse(&bytes[..end]).is_err(), "{end}");
        }
    }

    #[test]
    fn of_two_lists_from_the_same_second_the_one_with_the_higher_number_is_later() {
        let edition = |(day, number)| {
            RevocationList::parse(&list(day, number, &[]))
                .unwrap()
                .edition()
        };
        let editions = [(1, 0x7f), (1, 0xff), (1, 0x100), (2, 1)].map(edition);
        assert!(editions.is_sorted_by(|earlier, later| earlier < later));
    }
}
