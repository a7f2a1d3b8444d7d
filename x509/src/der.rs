//! The encoding of certificates: nested values, each with a tag and a length (ITU-T X.690).

use jiff::civil::DateTime;
use jiff::fmt::strtime;

use crate::Malformed;

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const UTF8_STRING: u8 = 0x0c;
pub(crate) const PRINTABLE_STRING: u8 = 0x13;
pub(crate) const UTC_TIME: u8 = 0x17;
pub(crate) const GENERALIZED_TIME: u8 = 0x18;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;

/// These bits of a tag are all set if further bytes of the tag follow. X.509 has no such tags.
const LONG_TAG: u8 = 0x1f;

/// Values that follow each other. Each method removes the first one.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Values<'a>(pub(crate) &'a [u8]);

impl<'a> Values<'a> {
    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns the tag and the content.
    pub(crate) fn any(&mut self) -> Result<(u8, &'a [u8]), Malformed> {
        let (tag, length, rest) = match *self.0 {
            [tag, ..] if tag & LONG_TAG == LONG_TAG => return Err(Malformed),
            [tag, length @ ..=0x7f, ref rest @ ..] => (tag, usize::from(length), rest),
            [tag, form @ 0x81..=0x84, ref rest @ ..] => {
                let split = rest.split_at_checked(usize::from(form - 0x80));
                let (digits, rest) = split.ok_or(Malformed)?;
                let append = |length, digit: &u8| length << 8 | usize::from(*digit);
                (tag, digits.iter().fold(0, append), rest)
            }
            _ => return Err(Malformed),
        };
        let (content, rest) = rest.split_at_checked(length).ok_or(Malformed)?;
        self.0 = rest;
        Ok((tag, content))
    }

    /// Returns the content, or removes nothing if the value has another tag.
    pub(crate) fn optional(&mut self, tag: u8) -> Result<Option<&'a [u8]>, Malformed> {
        match self.0.first() == Some(&tag) {
            true => Ok(Some(self.any()?.1)),
            false => Ok(None),
        }
    }

    pub(crate) fn required(&mut self, tag: u8) -> Result<&'a [u8], Malformed> {
        self.optional(tag)?.ok_or(Malformed)
    }

    pub(crate) fn sequence(&mut self) -> Result<Values<'a>, Malformed> {
        self.required(SEQUENCE).map(Values)
    }

    /// Returns the digits of a number without leading zeros, so that equal numbers are equal bytes.
    pub(crate) fn number(&mut self) -> Result<&'a [u8], Malformed> {
        let digits = self.required(INTEGER)?;
        Ok(&digits[digits.iter().take_while(|digit| **digit == 0).count()..])
    }

    /// Returns epoch seconds (RFC 5280 §4.1.2.5).
    pub(crate) fn time_s(&mut self) -> Result<i64, Malformed> {
        let (century, digits): (&[u8], _) = match self.any()? {
            (UTC_TIME, digits @ [b'0'..=b'4', ..]) => (b"20", digits),
            (UTC_TIME, digits) => (b"19", digits),
            (GENERALIZED_TIME, digits) => (b"", digits),
            _ => return Err(Malformed),
        };
        let text = [century, digits].concat();
        let split = text.iter().position(|byte| !byte.is_ascii_digit());
        let (time, zone) = text.split_at(split.ok_or(Malformed)?);
        // RFC 5280 wants seconds and `Z`, but OpenSSL reads the other forms of X.680, too.
        let format = match time.len() {
            12 => "%Y%m%d%H%M",
            14 => "%Y%m%d%H%M%S",
            _ => return Err(Malformed),
        };
        let offset_s = match zone {
            b"Z" => 0,
            _ => strtime::parse("%z", zone)
                .ok()
                .and_then(|zone| zone.offset())
                .ok_or(Malformed)?
                .seconds(),
        };
        // Not a `Timestamp`, which ends before the last day of the year 9999.
        let time = DateTime::strptime(format, time).map_err(|_| Malformed)?;
        let epoch = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
        Ok(time.duration_since(epoch).as_secs() - i64::from(offset_s))
    }
}

/// Returns the value of the extension `id`. `tagged` has the list of all extensions, if there is
/// one. An extension must not be there twice (RFC 5280 §4.2).
pub(crate) fn extension<'a>(
    tagged: Option<&'a [u8]>,
    id: &[u8],
) -> Result<Option<Values<'a>>, Malformed> {
    let Some(tagged) = tagged else {
        return Ok(None);
    };
    let (mut all, mut found) = (Values(tagged).sequence()?, None);
    while !all.is_empty() {
        let mut extension = all.sequence()?;
        if extension.required(OID)? == id {
            let _is_critical = extension.optional(BOOLEAN)?;
            let value = Values(extension.required(OCTET_STRING)?);
            if found.replace(value).is_some() {
                return Err(Malformed);
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time_s(tag: u8, text: &str) -> Result<i64, Malformed> {
        Values(&[&[tag, text.len() as u8], text.as_bytes()].concat()).time_s()
    }

    /// The expected values are those of `date -u +%s`.
    #[test]
    fn years_with_two_digits_are_from_1950_to_2049() {
        assert_eq!(time_s(UTC_TIME, "500101000000Z"), Ok(-631_152_000));
        assert_eq!(time_s(UTC_TIME, "491231235959Z"), Ok(2_524_607_999));
        let never = time_s(GENERALIZED_TIME, "99991231235959Z");
        assert_eq!(never, Ok(253_402_300_799));
    }

    #[test]
    fn a_time_needs_a_real_date_and_a_zone_but_no_seconds() {
        for right in ["2701040000Z", "270104013000+0130", "2701032300-0100"] {
            assert_eq!(time_s(UTC_TIME, right), Ok(1_799_020_800), "{right}");
        }
        for wrong in [
            "270230000000Z",
            "27010100Z",
            "270101000000",
            "270101000000ZZ",
            "",
        ] {
            assert_eq!(time_s(UTC_TIME, wrong), Err(Malformed), "{wrong}");
        }
    }

    #[test]
    fn a_value_must_end_within_its_container() {
        assert_eq!(Values(&[4, 0x82, 0, 1, 7, 8]).any(), Ok((4, &[7][..])));
        let endless = [4, 0x84, 0xff, 0xff, 0xff, 0xff, 0];
        for wrong in [
            &[4][..],
            &[4, 1],
            &[4, 0x80, 0, 0],
            &[4, 0x82, 0],
            &[0x1f, 0],
            &endless,
        ] {
            assert_eq!(Values(wrong).any(), Err(Malformed), "{wrong:?}");
        }
    }

    #[test]
    fn an_extension_that_is_there_twice_has_no_value() {
        let one = [SEQUENCE, 6, OID, 1, 9, OCTET_STRING, 1, 7];
        let once = [&[SEQUENCE, 8][..], &one].concat();
        assert_eq!(extension(Some(&once), &[9]).unwrap().unwrap().0, [7]);
        assert!(extension(Some(&once), &[8]).unwrap().is_none());
        let twice = [&[SEQUENCE, 16][..], &one, &one].concat();
        assert!(extension(Some(&twice), &[9]).is_err());
    }
}
