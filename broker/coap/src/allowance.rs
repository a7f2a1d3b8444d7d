//! Limits what is sent to an address that may be forged.
//!
//! An attacker could forge the address of a victim, and have the broker flood it. Until a client
//! has proved that it receives at its address, it gets at most three times the bytes that came from
//! there.

/// Bytes that are sent for each received byte (RFC 9175 §2.4).
const FACTOR: usize = 3;
/// Bytes that may be saved up.
const SAVED_MAX: usize = 16 << 10;

/// The bytes that may be sent to the client.
#[derive(Debug)]
pub(crate) struct SendAllowance {
    /// `None` for an address that is proved.
    bytes_left: Option<usize>,
}

impl SendAllowance {
    pub(crate) fn new(is_proved: bool) -> Self {
        SendAllowance {
            bytes_left: (!is_proved).then_some(0),
        }
    }

    pub(crate) fn is_proved(&self) -> bool {
        self.bytes_left.is_none()
    }

    pub(crate) fn prove(&mut self) {
        self.bytes_left = None;
    }

    pub(crate) fn received(&mut self, bytes: usize) {
        if let Some(left) = &mut self.bytes_left {
            *left = (*left + FACTOR * bytes).min(SAVED_MAX);
        }
    }

    /// The largest answer to a request of `bytes` bytes.
    pub(crate) fn answer_bytes_max(&self, bytes: usize) -> usize {
        self.bytes_left.map_or(usize::MAX, |_| FACTOR * bytes)
    }

    /// Whether a datagram may be sent now. If so, it counts.
    pub(crate) fn take(&mut self, bytes: usize) -> bool {
        let Some(left) = &mut self.bytes_left else {
            return true;
        };
        let rest = left.checked_sub(bytes);
        *left = rest.unwrap_or(*left);
        rest.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_may_be_forged_gets_three_times_what_came_from_it() {
        let mut allowance = SendAllowance::new(false);
        assert!(!allowance.take(1));
        allowance.received(10);
        assert!(allowance.take(20) && !allowance.take(11) && allowance.take(10));
        allowance.prove();
        assert!(allowance.take(10_000));
    }
}
