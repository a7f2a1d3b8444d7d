//! Takes a JSON text apart without building a tree, which can need a hundred times its size.

use serde::Deserialize as _;
use serde_json::value::RawValue;

/// The texts of the items of a valid array. For an object, each name is followed by its value.
pub fn json_items(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let next = rest
            .trim_start()
            .strip_prefix(['[', '{', ',', ':'])?
            .trim_start();
        let item = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(next));
        let item = item.ok()?.get();
        rest = &next[item.len()..];
        Some(item)
    })
}

/// The names in a valid object, each with the text of its value. A name that is no Unicode keeps
/// its quotes and escapes.
pub fn json_entries(object: &str) -> impl Iterator<Item = (String, &str)> {
    let mut items = json_items(object);
    std::iter::from_fn(move || {
        let name = items.next()?;
        let name = serde_json::from_str(name).unwrap_or_else(|_| name.to_owned());
        Some((name, items.next()?))
    })
}

/// Estimates the memory of a text as a [`serde_json::Value`], without the bytes of its strings.
#[must_use]
pub fn json_tree_bytes(text: &[u8]) -> usize {
    let (mut sum, mut is_in_string, mut bytes) = (0, false, text.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            _ if is_in_string => {}
            // An array begins with room for 4 values, and an object with room for 11 members.
            b'[' => sum += 128,
            b'{' => sum += 640,
            b',' => sum += 32,
            b':' => sum += 64,
            _ => {}
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_and_members_keep_their_texts() {
        let items = Vec::from_iter(json_items(r#" [ 1.50 , "],", [[], 2],{"a": null}] "#));
        assert_eq!(items, ["1.50", r#""],""#, "[[], 2]", r#"{"a": null}"#]);
        assert_eq!(json_items("[ ]").count(), 0);
        let members = Vec::from_iter(json_entries(r#"{"\u0061" : [1], "b":2}"#));
        assert_eq!(members, [("a".to_owned(), "[1]"), ("b".to_owned(), "2")]);
    }

    #[test]
    fn brackets_in_strings_need_no_memory() {
        assert_eq!(
            json_tree_bytes(br#"["{\"{,\\",0]"#),
            json_tree_bytes(b"[0,0]")
        );
    }
}
