//! Secrets of sinks: in the configuration, or in files that it names.

use meridian_sinks::ConfiguredSecret;
use meridian_sinks::kafka::KafkaOptions;

use super::Section;
use crate::config::read_secret;

impl Section<'_> {
    /// Reads a secret from `key`, or from the file at `key` with the suffix `_file`.
    pub(super) fn secret(&mut self, key: &str, is_needed: bool) -> Option<ConfiguredSecret> {
        let path = self.path(&format!("{key}_file"));
        let full_key = self.key(key);
        let text = read_secret(self.reader, &full_key);
        match (text, path) {
            (Some(text), None) => Some(ConfiguredSecret::Text(text.expose().clone())),
            (None, Some(path)) => Some(ConfiguredSecret::File(path)),
            (Some(_), Some(_)) => {
                let detail = format!("is given twice: remove it or {key}_file");
                self.mistake(key, detail);
                None
            }
            (None, None) => {
                // An empty secret is already reported.
                if is_needed && !self.reader.has_mistake(&full_key) {
                    self.mistake(key, format!("is missing: set it, or {key}_file"));
                }
                None
            }
        }
    }

    /// `[sinks.NAME.property_files]`: files with the secret properties of a Kafka client.
    pub(super) fn property_files(&mut self, options: &mut KafkaOptions) {
        let section = self.key("property_files");
        for (name, path) in self.reader.texts_below(&section) {
            let added = match &*path {
                "" => Err("is empty: write the path of the file".to_owned()),
                path => options.property_file(&name, self.base.join(path)),
            };
            if let Err(detail) = added {
                self.mistake(&format!("property_files.{name}"), detail);
            }
        }
    }
}
