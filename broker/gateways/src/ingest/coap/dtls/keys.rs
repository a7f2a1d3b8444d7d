//! The file with the keys of devices: `NAME:KEY` lines, as mosquitto has them.

use std::collections::HashMap;
use std::path::Path;

/// Shortest and longest key, bytes.
const KEY_BYTES: std::ops::RangeInclusive<usize> = 16..=64;

/// Keys by the name that a device sends, which is its user.
#[derive(Default)]
pub(crate) struct PreSharedKeys(HashMap<Box<[u8]>, Box<[u8]>>);

impl PreSharedKeys {
    /// Reads a file.
    ///
    /// # Errors
    /// Names the line, and quotes no key.
    pub(crate) fn load(path: &Path) -> Result<Self, String> {
        let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
        Self::parse(&text)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut keys = HashMap::new();
        for (at, line) in text.lines().enumerate() {
            let (number, line) = (at + 1, line.trim());
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            // A name may have a colon, a key cannot.
            let pair = line.rsplit_once(':').filter(|(name, _)| !name.is_empty());
            let Some((name, key)) = pair else {
                return Err(format!("line {number}: write NAME:KEY"));
            };
            let key = from_hex(key).filter(|key| KEY_BYTES.contains(&key.len()));
            let Some(key) = key else {
                return Err(format!(
                    "line {number}: the key of {name} must be {} to {} bytes in hexadecimal, such \
                     as from `openssl rand -hex 32`",
                    KEY_BYTES.start(),
                    KEY_BYTES.end(),
                ));
            };
            if keys.insert(name.as_bytes().into(), key.into()).is_some() {
                return Err(format!("line {number}: {name} has a key already"));
            }
        }
        Ok(PreSharedKeys(keys))
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.0.get(name).map(|key| &**key)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u32>> = text.chars().map(|digit| digit.to_digit(16)).collect();
    let digits = digits.filter(|digits| digits.len().is_multiple_of(2))?;
    let byte = |[high, low]: &[u32; 2]| u8::try_from(high * 16 + low).ok();
    digits.as_chunks().0.iter().map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_and_a_wrong_line_is_named_without_its_key() {
        let key = "00112233445566778899aAbBcCdDeEfF";
        let text = format!("# devices\n\ntruck-7:{key}\nurn:dev:1:{key}\n");
        let keys = PreSharedKeys::parse(&text).expect("valid");
        assert_eq!(keys.get(b"truck-7").map(<[u8]>::len), Some(16));
        assert_eq!(keys.get(b"urn:dev:1"), keys.get(b"truck-7"));
        assert_eq!(keys.get(b"truck"), None);
        for wrong in ["x", ":00", "a:zz", "a:0011", &format!("a:{key}\na:{key}")] {
            let mistake = PreSharedKeys::parse(wrong).err().expect("refused");
            assert!(
                mistake.starts_with("line ") && !mistake.contains(key),
                "{mistake}"
            );
        }
    }
}
