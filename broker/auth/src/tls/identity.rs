//! Reads the user from a client certificate: one defined field, taken unchanged.
//!
//! A field names no user if it is there twice, is empty, contains U+0000 or is not UTF-8 (CN
//! `device-7\0.evil`). The handshake then ends with an alert.

use std::sync::Arc;

use meridian_mqtt::text::Text;
use meridian_x509::{AlternativeName, Certificate};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};

/// The field of a client certificate that names the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdentityField {
    /// None: the certificate admits the client, and a password or token names the user.
    Off,
    /// The common name of the subject.
    CommonName,
    /// The subject alternative name of type DNS.
    SanDns,
    /// The subject alternative name of type URI.
    SanUri,
}

impl IdentityField {
    /// Returns the field with this name in the configuration.
    ///
    /// # Errors
    /// Names the valid values.
    pub fn named(name: &str) -> Result<Self, String> {
        match name {
            "off" => Ok(Self::Off),
            "cn" => Ok(Self::CommonName),
            "san_dns" => Ok(Self::SanDns),
            "san_uri" => Ok(Self::SanUri),
            other => Err(format!(
                "unknown certificate field `{other}`: write cn, san_dns, san_uri or off"
            )),
        }
    }

    /// The user that `certificate` names; `None` if it names none, or not exactly one.
    #[must_use]
    pub fn read(self, certificate: &CertificateDer<'_>) -> Option<Text> {
        let parsed = Certificate::parse(certificate).ok()?;
        let names: Vec<Option<&str>> = match self {
            Self::Off => return None,
            Self::CommonName => parsed.common_names().ok()?,
            Self::SanDns | Self::SanUri => {
                let names = parsed.alternative_names().ok()?.into_iter();
                names
                    .filter_map(|name| match (self, name) {
                        (Self::SanDns, AlternativeName::Dns(name))
                        | (Self::SanUri, AlternativeName::Uri(name)) => Some(Some(name)),
                        _ => None,
                    })
                    .collect()
            }
        };
        let [Some(name)] = names[..] else { return None };
        let name = Text::new(bytes::Bytes::copy_from_slice(name.as_bytes())).ok()?;
        (!name.is_empty()).then_some(name)
    }
}

/// A verifier that also requires the certificate to name a user.
#[derive(Debug)]
pub(super) struct NamedClients {
    pub(super) inner: Arc<dyn ClientCertVerifier>,
    pub(super) field: IdentityField,
}

impl ClientCertVerifier for NamedClients {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self
            .inner
            .verify_client_cert(end_entity, intermediates, now)?;
        if self.field != IdentityField::Off && self.field.read(end_entity).is_none() {
            // The alert is access_denied.
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(verified)
    }
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }
    fn offer_client_auth(&self) -> bool {
        self.inner.offer_client_auth()
    }
    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner
            .verify_tls12_signature(message, certificate, signed)
    }
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner
            .verify_tls13_signature(message, certificate, signed)
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair, SanType};

    use super::*;

    fn certificate(change: impl FnOnce(&mut CertificateParams)) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().clone()
    }
    fn common_name(value: DnValue) -> CertificateDer<'static> {
        certificate(|params| params.distinguished_name.push(DnType::CommonName, value))
    }
    fn read(field: IdentityField, certificate: &CertificateDer<'_>) -> Option<String> {
        field.read(certificate).map(|name| name.as_str().to_owned())
    }

    /// Attack S27.
    #[test]
    fn the_common_name_is_taken_as_it_stands_or_not_at_all() {
        let field = IdentityField::CommonName;
        for name in ["device-7", "a/b", "gerät-ß", "+", " device-7 ", "DEVICE-7"] {
            let made = common_name(DnValue::Utf8String(name.to_owned()));
            assert_eq!(read(field, &made).as_deref(), Some(name));
        }
        for name in ["device-7\0.evil", ""] {
            let made = common_name(DnValue::Utf8String(name.to_owned()));
            assert_eq!(read(field, &made), None, "{name:?}");
        }
        // RFC 5280 §4.1.2.4: a UTF8String that is not UTF-8.
        let mut broken = common_name(DnValue::Utf8String("device-7".to_owned())).to_vec();
        let at = broken.windows(8).rposition(|bytes| bytes == b"device-7");
        broken[at.unwrap()] = 0xff;
        assert_eq!(read(field, &broken.into()), None);
        let wide = rcgen::string::BmpString::try_from("device-7").unwrap();
        assert_eq!(read(field, &common_name(DnValue::BmpString(wide))), None);
        assert_eq!(read(field, &certificate(|_| ())), None);
    }

    /// S27: the values of other fields name no user.
    #[test]
    fn only_the_field_that_was_asked_for_counts() {
        let made = certificate(|params| {
            params
                .distinguished_name
                .push(DnType::CommonName, DnValue::Utf8String("cn-name".into()));
            params.subject_alt_names = vec![
                SanType::DnsName("dns-name".try_into().unwrap()),
                SanType::URI("urn:dev:7".try_into().unwrap()),
            ];
        });
        assert_eq!(
            read(IdentityField::CommonName, &made).as_deref(),
            Some("cn-name")
        );
        assert_eq!(
            read(IdentityField::SanDns, &made).as_deref(),
            Some("dns-name")
        );
        assert_eq!(
            read(IdentityField::SanUri, &made).as_deref(),
            Some("urn:dev:7")
        );
        let two = certificate(|params| {
            params.subject_alt_names = vec![
                SanType::DnsName("a".try_into().unwrap()),
                SanType::DnsName("b".try_into().unwrap()),
            ];
        });
        assert_eq!(
            read(IdentityField::SanDns, &two),
            None,
            "two names are none"
        );
        assert_eq!(read(IdentityField::SanUri, &two), None);
    }
}
