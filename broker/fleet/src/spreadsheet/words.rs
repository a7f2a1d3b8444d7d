//! Compares the words in a file with those of the dashboard, in all its languages.

use std::collections::HashMap;
use std::sync::LazyLock;

use unicode_normalization::UnicodeNormalization as _;

/// The keys of the dashboard's texts, by the [`plain`] form of each translation.
static KEYS: LazyLock<HashMap<String, Vec<String>>> = LazyLock::new(|| {
    let languages: HashMap<String, HashMap<String, String>> =
        serde_json::from_str(include_str!("../notifications/texts.json"))
            .expect("the build writes valid texts");
    let mut keys: HashMap<String, Vec<String>> = HashMap::new();
    for (key, text) in languages.into_values().flatten() {
        keys.entry(plain(&text)).or_default().push(key);
    }
    keys
});

/// A text in lower case and without accents.
pub fn folded(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let is_kept = |letter: &char| !('\u{300}'..='\u{36f}').contains(letter);
    text.to_lowercase().nfkd().filter(is_kept).collect()
}

/// The letters and digits of a [`folded`] text. Germans without the key `ä` type `ae`.
pub fn plain(text: &str) -> String {
    let letters = folded(text).replace(|letter: char| !letter.is_alphanumeric(), "");
    letters.replace("ae", "a")
}

/// The rest of the key below `prefix` that has this text: `van` for `icon.` and "Furgoneta".
pub fn key_of(prefix: &str, text: &str) -> Option<&'static str> {
    let keys = KEYS.get(&plain(text))?;
    keys.iter().find_map(|key| key.strip_prefix(prefix))
}
