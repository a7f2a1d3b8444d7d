//! Finds the code that a packet may have and that is nearest to the reason.
//!
//! Callers pass the reason as they know it. Each packet of 5.0 has its own table of codes.

use crate::codec::tables;
use crate::reason::ReasonCode::{self, *};

/// Nearest code for CONNACK (table 3.1) [MQTT-3.2.2-8].
pub(super) fn in_connack(reason: ReasonCode) -> ReasonCode {
    nearest(reason, tables::is_connack)
}

/// Nearest code for PUBACK and PUBREC (tables 3.4 and 3.5) [MQTT-3.4.2-1] [MQTT-3.5.2-1].
pub(super) fn in_puback(reason: ReasonCode) -> ReasonCode {
    nearest(reason, tables::is_received)
}

/// Nearest code for SUBACK (table 3.8) [MQTT-3.9.3-2].
pub(super) fn in_suback(reason: ReasonCode) -> ReasonCode {
    nearest(reason, tables::is_granted)
}

/// Nearest code for UNSUBACK (table 3.9) [MQTT-3.11.3-2].
pub(super) fn in_unsuback(reason: ReasonCode) -> ReasonCode {
    nearest(reason, tables::is_unsubscribed)
}

/// Nearest code for a server's DISCONNECT (table 3.10) [MQTT-3.14.2-1].
pub(super) fn in_disconnect(reason: ReasonCode) -> ReasonCode {
    nearest(reason, tables::is_from_server)
}

/// Whether the reason is a fault of the server alone, and will pass.
pub(super) fn is_passing_fault(reason: ReasonCode) -> bool {
    matches!(reason, ServerUnavailable | ServerBusy | ServerShuttingDown)
}

fn nearest(reason: ReasonCode, may_bear: fn(u8) -> bool) -> ReasonCode {
    let others: &[ReasonCode] = match reason {
        ServerUnavailable | ServerBusy | ServerShuttingDown | SessionTakenOver => {
            &[ServerUnavailable, ServerBusy]
        }
        BadUserNameOrPassword | Banned | BadAuthenticationMethod | AdministrativeAction => {
            &[NotAuthorized]
        }
        MessageRateTooHigh | ConnectionRateExceeded | ReceiveMaximumExceeded => &[QuotaExceeded],
        _ => &[],
    };
    let mut candidates = [reason].into_iter().chain(others.iter().copied());
    // Every table has `UnspecifiedError`.
    candidates
        .find(|candidate| may_bear(candidate.as_u8()))
        .unwrap_or(UnspecifiedError)
}
