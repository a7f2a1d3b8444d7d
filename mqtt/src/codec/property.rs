//! Properties of MQTT 5.0 (§2.2.2): one table with the type of each and the packets that may have
//! it.
//!
//! Packets do not check single properties: [`read`] passes a value on only if the table allows it.
//! Rules about two properties at once, such as authentication data without a method, are checked by
//! the packet.

use bytes::Bytes;

use super::CodecRole;
use super::error::CodecError;
use super::reader::BodyReader;
use crate::reason::ReasonCode;
use crate::text::Text;
use crate::topic::TopicName;

/// Packet or will that carries properties. The two directions are separate where their rules
/// differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub(super) enum PropertyCarrier {
    Connect = 1,
    Will = 1 << 1,
    ConnAck = 1 << 2,
    PublishToServer = 1 << 3,
    PublishToClient = 1 << 4,
    /// PUBACK, PUBREC, PUBREL and PUBCOMP allow the same properties.
    Ack = 1 << 5,
    Subscribe = 1 << 6,
    SubAck = 1 << 7,
    Unsubscribe = 1 << 8,
    UnsubAck = 1 << 9,
    DisconnectToServer = 1 << 10,
    DisconnectToClient = 1 << 11,
    Auth = 1 << 12,
}

impl PropertyCarrier {
    pub(super) const fn publish(reader: CodecRole) -> Self {
        match reader {
            CodecRole::Server => Self::PublishToServer,
            CodecRole::Client => Self::PublishToClient,
        }
    }

    pub(super) const fn disconnect(reader: CodecRole) -> Self {
        match reader {
            CodecRole::Server => Self::DisconnectToServer,
            CodecRole::Client => Self::DisconnectToClient,
        }
    }

    /// The same packet in the other direction.
    const fn reversed(self) -> Self {
        match self {
            Self::PublishToServer => Self::PublishToClient,
            Self::PublishToClient => Self::PublishToServer,
            Self::DisconnectToServer => Self::DisconnectToClient,
            Self::DisconnectToClient => Self::DisconnectToServer,
            other => other,
        }
    }
}

/// The data type of a value (5.0 table 2.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PropertyType {
    Byte,
    TwoBytes,
    FourBytes,
    VarInt,
    Text,
    /// A string that must be a topic name.
    Topic,
    Binary,
    Pair,
}

/// One row of the table.
#[derive(Debug)]
pub(super) struct PropertyRule {
    pub(super) property: Property,
    pub(super) kind: PropertyType,
    /// Set of [`PropertyCarrier`]s that may have the property. In another packet it is malformed
    /// (0x81, §2.2.2.2), or a protocol error (0x82) if only the direction is wrong.
    carriers: u32,
    /// Set of [`PropertyCarrier`]s in which it may be repeated. In others, a second one is a
    /// protocol error (0x82).
    repeats: u32,
    /// Numbers: smallest and largest legal value.
    range: (u32, u32),
    /// Reason code for a value outside `range`, or for an invalid topic name.
    out_of_range: ReasonCode,
}

macro_rules! properties {
    ($($name:ident = $id:literal $kind:ident [$($carrier:ident)+] repeats [$($repeat:ident)*]
       $min:literal..=$max:literal else $error:ident;)+) => {
        /// The identifier of a property (5.0 table 2.4).
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        pub(super) enum Property { $($name = $id,)+ }

        /// Every property, by ascending identifier.
        pub(super) const TABLE: &[PropertyRule] = &[$(PropertyRule {
            property: Property::$name,
            kind: PropertyType::$kind,
            carriers: 0 $(| PropertyCarrier::$carrier as u32)+,
            repeats: 0 $(| PropertyCarrier::$repeat as u32)*,
            range: ($min, $max),
            out_of_range: ReasonCode::$error,
        },)+];
    };
}

properties! {
    PayloadFormat = 0x01 Byte [Will PublishToServer PublishToClient] repeats [] 0..=1 else ProtocolError;
    MessageExpiry = 0x02 FourBytes [Will PublishToServer PublishToClient] repeats [] 0..=0xFFFF_FFFF else ProtocolError;
    ContentType = 0x03 Text [Will PublishToServer PublishToClient] repeats [] 0..=0 else ProtocolError;
    ResponseTopic = 0x08 Topic [Will PublishToServer PublishToClient] repeats [] 0..=0 else ProtocolError;
    CorrelationData = 0x09 Binary [Will PublishToServer PublishToClient] repeats [] 0..=0 else ProtocolError;
    SubscriptionIdentifier = 0x0B VarInt [PublishToClient Subscribe] repeats [PublishToClient]
        1..=268_435_455 else ProtocolError;
    SessionExpiry = 0x11 FourBytes [Connect ConnAck DisconnectToServer] repeats [] 0..=0xFFFF_FFFF else ProtocolError;
    AssignedClientIdentifier = 0x12 Text [ConnAck] repeats [] 0..=0 else ProtocolError;
    ServerKeepAlive = 0x13 TwoBytes [ConnAck] repeats [] 0..=0xFFFF else ProtocolError;
    AuthenticationMethod = 0x15 Text [Connect ConnAck Auth] repeats [] 0..=0 else ProtocolError;
    AuthenticationData = 0x16 Binary [Connect ConnAck Auth] repeats [] 0..=0 else ProtocolError;
    RequestProblemInformation = 0x17 Byte [Connect] repeats [] 0..=1 else ProtocolError;
    WillDelay = 0x18 FourBytes [Will] repeats [] 0..=0xFFFF_FFFF else ProtocolError;
    RequestResponseInformation = 0x19 Byte [Connect] repeats [] 0..=1 else ProtocolError;
    ResponseInformation = 0x1A Text [ConnAck] repeats [] 0..=0 else ProtocolError;
    ServerReference = 0x1C Text [ConnAck DisconnectToClient] repeats [] 0..=0 else ProtocolError;
    ReasonString = 0x1F Text [ConnAck Ack SubAck UnsubAck DisconnectToServer DisconnectToClient Auth] repeats []
        0..=0 else ProtocolError;
    ReceiveMaximum = 0x21 TwoBytes [Connect ConnAck] repeats [] 1..=0xFFFF else ProtocolError;
    TopicAliasMaximum = 0x22 TwoBytes [Connect ConnAck] repeats [] 0..=0xFFFF else ProtocolError;
    TopicAlias = 0x23 TwoBytes [PublishToServer PublishToClient] repeats [] 1..=0xFFFF else TopicAliasInvalid;
    MaximumQoS = 0x24 Byte [ConnAck] repeats [] 0..=1 else ProtocolError;
    RetainAvailable = 0x25 Byte [ConnAck] repeats [] 0..=1 else ProtocolError;
    User = 0x26 Pair
        [Connect Will ConnAck PublishToServer PublishToClient Ack Subscribe SubAck Unsubscribe UnsubAck
         DisconnectToServer DisconnectToClient Auth]
        repeats
        [Connect Will ConnAck PublishToServer PublishToClient Ack Subscribe SubAck Unsubscribe UnsubAck
         DisconnectToServer DisconnectToClient Auth]
        0..=0 else ProtocolError;
    MaximumPacketSize = 0x27 FourBytes [Connect ConnAck] repeats [] 1..=0xFFFF_FFFF else ProtocolError;
    WildcardSubscriptionAvailable = 0x28 Byte [ConnAck] repeats [] 0..=1 else ProtocolError;
    SubscriptionIdentifiersAvailable = 0x29 Byte [ConnAck] repeats [] 0..=1 else ProtocolError;
    SharedSubscriptionAvailable = 0x2A Byte [ConnAck] repeats [] 0..=1 else ProtocolError;
}

const ID_MAX: usize = 0x2A;

/// Identifier to row of [`TABLE`].
const ROWS: [Option<&PropertyRule>; ID_MAX + 1] = {
    let mut rows = [None; ID_MAX + 1];
    let mut row = 0;
    while row < TABLE.len() {
        rows[TABLE[row].property as usize] = Some(&TABLE[row]);
        row += 1;
    }
    rows
};

impl Property {
    pub(super) fn rule(self) -> &'static PropertyRule {
        ROWS[self as usize].expect("every property has a row")
    }
}

/// Value of a property, checked against its row.
#[derive(Debug)]
pub(super) enum PropertyValue {
    Number(u32),
    Text(Text),
    Topic(TopicName),
    Binary(Bytes),
    Pair(Text, Text),
}

/// Reads the property length and the properties, and hands each to `accept`.
pub(super) fn read(
    reader: &mut BodyReader,
    carrier: PropertyCarrier,
    mut accept: impl FnMut(Property, PropertyValue),
) -> Result<(), CodecError> {
    let bytes = reader.varint()?;
    if bytes == 0 {
        return Ok(());
    }
    let outer = reader.narrow(bytes)?;
    let mut seen = 0_u64;
    while reader.remaining() > 0 {
        let id = reader.varint()?;
        let rule = ROWS
            .get(id as usize)
            .copied()
            .flatten()
            .ok_or(CodecError::malformed(
                "an unknown property identifier [§2.2.2.2]",
            ))?;
        rule.check_place(carrier, seen & (1 << id) != 0)?;
        seen |= 1 << id;
        accept(rule.property, rule.read_value(reader)?);
    }
    reader.widen(outer);
    Ok(())
}

impl PropertyRule {
    fn check_place(&self, carrier: PropertyCarrier, seen: bool) -> Result<(), CodecError> {
        if self.carriers & carrier as u32 == 0 {
            return Err(match self.carriers & carrier.reversed() as u32 {
                0 => CodecError::malformed("a property that its packet cannot have [§2.2.2.2]"),
                _ => CodecError::protocol(
                    "a property that the sender of this packet must not use [MQTT-3.3.4-6], [MQTT-3.14.2-2], [§3.14.2.2.5]",
                ),
            });
        }
        if seen && self.repeats & carrier as u32 == 0 {
            return Err(CodecError::protocol(
                "a property is included more than once [§2.2.2.2]",
            ));
        }
        Ok(())
    }

    fn read_value(&self, reader: &mut BodyReader) -> Result<PropertyValue, CodecError> {
        let number = match self.kind {
            PropertyType::Byte => reader.u8()?.into(),
            PropertyType::TwoBytes => reader.u16()?.into(),
            PropertyType::FourBytes => reader.u32()?,
            PropertyType::VarInt => reader.varint()?,
            PropertyType::Text => return Ok(PropertyValue::Text(reader.text()?)),
            PropertyType::Binary => return Ok(PropertyValue::Binary(reader.binary()?)),
            PropertyType::Pair => return Ok(PropertyValue::Pair(reader.text()?, reader.text()?)),
            PropertyType::Topic => {
                let topic = TopicName::new(reader.text()?);
                return topic.map(PropertyValue::Topic).map_err(|_| {
                    CodecError::new(
                        self.out_of_range,
                        "the response topic is not a valid topic name [MQTT-3.3.2-14]",
                    )
                });
            }
        };
        if number < self.range.0 || number > self.range.1 {
            return Err(CodecError::new(
                self.out_of_range,
                "a property's value is not allowed [§2.2.2.2]",
            ));
        }
        Ok(PropertyValue::Number(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_ascending_and_complete_5_0_table_2_4() {
        let ids = TABLE
            .iter()
            .map(|rule| rule.property as u8)
            .collect::<Vec<_>>();
        assert!(ids.is_sorted());
        let expected = [
            1, 2, 3, 8, 9, 11, 17, 18, 19, 21, 22, 23, 24, 25, 26, 28, 31,
        ];
        assert_eq!(ids[..17], expected);
        assert_eq!(ids[17..], (33..=42).collect::<Vec<_>>());
    }

    #[test]
    fn only_pairs_and_subscription_identifiers_repeat_5_0_section_2_2_2_2() {
        for rule in TABLE {
            assert_eq!(
                rule.repeats & !rule.carriers,
                0,
                "{:?} repeats only where it may stand",
                rule.property
            );
            let repeats = matches!(
                rule.property,
                Property::User | Property::SubscriptionIdentifier
            );
            assert_eq!(rule.repeats != 0, repeats, "{:?}", rule.property);
        }
    }
}
