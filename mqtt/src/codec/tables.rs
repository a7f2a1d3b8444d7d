//! Reason codes that each packet of 5.0 may have.

/// CONNACK, 5.0 table 3.1.
pub(crate) fn is_connack(code: u8) -> bool {
    matches!(
        code,
        0x00 | 0x80..=0x8A | 0x8C | 0x90 | 0x95 | 0x97 | 0x99..=0x9D | 0x9F
    )
}

/// PUBACK and PUBREC, 5.0 table 3.4 and 3.5.
pub(crate) fn is_received(code: u8) -> bool {
    matches!(
        code,
        0x00 | 0x10 | 0x80 | 0x83 | 0x87 | 0x90 | 0x91 | 0x97 | 0x99
    )
}

/// PUBREL and PUBCOMP, 5.0 table 3.6 and 3.7.
pub(crate) fn is_released(code: u8) -> bool {
    matches!(code, 0x00 | 0x92)
}

/// SUBACK, 5.0 table 3.8.
pub(crate) fn is_granted(code: u8) -> bool {
    matches!(
        code,
        0x00..=0x02 | 0x80 | 0x83 | 0x87 | 0x8F | 0x91 | 0x97 | 0x9E | 0xA1 | 0xA2
    )
}

/// UNSUBACK, 5.0 table 3.9.
pub(crate) fn is_unsubscribed(code: u8) -> bool {
    matches!(code, 0x00 | 0x11 | 0x80 | 0x83 | 0x87 | 0x8F | 0x91)
}

/// DISCONNECT from a client, 5.0 table 3.10.
pub(crate) fn is_from_client(code: u8) -> bool {
    matches!(code, 0x00 | 0x04 | 0x80..=0x83 | 0x90 | 0x93..=0x99)
}

/// DISCONNECT from a server, 5.0 table 3.10.
pub(crate) fn is_from_server(code: u8) -> bool {
    matches!(code, 0x00 | 0x80..=0x83 | 0x87 | 0x89 | 0x8B | 0x8D..=0x90 | 0x93..=0xA2)
}
