//! Topics with the same messages in another form: `$protobuf/geo/hel/truck/position` has the
//! positions of `geo/hel/truck/position` in protobuf.
//!
//! Clients of MQTT 3.1.1 have no other means to ask for a content type. The rights to such a topic,
//! and its shard, are those of the topic without the prefix.

use super::{TopicFilter, TopicName};

/// Beginning of these topics, and of the filters for them.
pub const PROTOBUF: &str = "$protobuf/";

impl TopicName {
    /// The topic without [`PROTOBUF`]; `None` if it does not begin with that.
    pub fn without_protobuf(&self) -> Option<TopicName> {
        let rest = self.as_str().strip_prefix(PROTOBUF)?;
        TopicName::new(self.text().slice_ref(rest)).ok()
    }
}

impl TopicFilter {
    /// The filter for the topics without [`PROTOBUF`], and without the group of a shared
    /// subscription; `None` if the pattern does not begin with that.
    pub fn without_protobuf(&self) -> Option<TopicFilter> {
        let rest = self.pattern().strip_prefix(PROTOBUF)?;
        TopicFilter::new(self.text().slice_ref(rest)).ok()
    }
}
