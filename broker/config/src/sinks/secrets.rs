//! Secrets of sinks: in the configuration, or in files that it names.

use meridian_sinks::ConfiguredSecret;
use meridian_sinks::kafka::KafkaOptions;

use super::SinkSection;
use crate::secrets::read_secret;

impl SinkSection<'_> {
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
        for name in KafkaOptions::SECRETS {
            let key = format!("property_files.{name}");
            let path = self.path(&key);
            if let Some(detail) = path.and_then(|path| options.property_file(name, path).err()) {
                self.mistake(&key, detail);
            }
        }
    }
}
