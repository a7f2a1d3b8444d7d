//! Gives all spellings of a distinguished name (RFC 4514) one form, in which they are compared.

/// A byte of a name, and whether it was escaped. An escaped byte separates nothing.
type NameByte = (u8, bool);

/// The name in lower case, with uniform escapes, and without spaces around its separators. A text
/// that is no distinguished name only gets lower case.
#[must_use]
pub fn comparable_dn(name: &str) -> String {
    parsed(name).unwrap_or_else(|| name.to_lowercase())
}

fn parsed(name: &str) -> Option<String> {
    let mut levels = Vec::new();
    for level in unescaped(name)?.split(|byte| *byte == (b',', false)) {
        let mut pairs = Vec::new();
        for pair in level.split(|byte| *byte == (b'+', false)) {
            let at = pair.iter().position(|byte| *byte == (b'=', false))?;
            pairs.push(format!("{}={}", text(&pair[..at])?, text(&pair[at + 1..])?));
        }
        // The attributes of one level have no order.
        pairs.sort();
        levels.push(pairs.join("+"));
    }
    Some(levels.join(","))
}

fn unescaped(name: &str) -> Option<Vec<NameByte>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let (mut rest, mut bytes) = (name.bytes(), Vec::new());
    while let Some(mut byte) = rest.next() {
        let is_escaped = byte == b'\\';
        if is_escaped {
            byte = rest.next()?;
            if let Some(high) = digit(byte) {
                byte = u8::try_from(16 * high + digit(rest.next()?)?).ok()?;
            }
        }
        bytes.push((byte, is_escaped));
    }
    Some(bytes)
}

fn text(mut bytes: &[NameByte]) -> Option<String> {
    while let [(b' ', false), rest @ ..] | [rest @ .., (b' ', false)] = bytes {
        bytes = rest;
    }
    let text = String::from_utf8(bytes.iter().map(|(byte, _)| *byte).collect()).ok()?;
    let escape = |text: String, special: char| text.replace(special, &format!("\\{special}"));
    Some(r"\,+=".chars().fold(text.to_lowercase(), escape))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_equal_if_their_parts_are() {
        for (one, other, is_equal) in [
            (r"cn=Fleet\, north,o=a", r"CN=Fleet\2C north, O = A", true),
            ("cn=SÜD", r"cn=S\C3\BCd", true),
            ("cn=a+ou=b,o=c", "ou=b+cn=a,o=c", true),
            (r"cn=a\\,o=b", r"cn=a\5c,o=b", true),
            ("Desk", "desk", true),
            (r"cn=a\,o=b", "cn=a,o=b", false),
            (r"cn=a\2Co\3Db", r"cn=a\\,o=b", false),
            (r"cn=a\+o=b", "cn=a+o=b", false),
            (r"cn=a\ ", "cn=a", false),
            (r"cn=\ff", r"cn=\fe", false),
        ] {
            assert_eq!(
                comparable_dn(one) == comparable_dn(other),
                is_equal,
                "{one} {other}"
            );
        }
    }
}
