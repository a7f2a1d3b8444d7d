//! Divides the text of a GraphQL query into its words, without memory. Mistakes in the text are
//! left to the parser.

/// Words of one query. The parser needs some hundred bytes for each.
pub(super) const WORDS_MAX: usize = 50_000;

/// The names, numbers, strings and punctuation of a query (GraphQL §2.1.6).
pub(super) fn words(query: &str) -> impl Iterator<Item = &str> {
    let mut rest = query;
    let all = std::iter::from_fn(move || {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n', ',', '\u{feff}']);
        let is_name = |one: char| one.is_ascii_alphanumeric() || one == '_';
        let end = match rest.chars().next()? {
            '"' => Some(string_length(rest.as_bytes())),
            '#' => rest.find(['\r', '\n']),
            '-' | '0'..='9' => rest[1..]
                .find(|one: char| !one.is_ascii_digit() && one != '.')
                .map(|end| end + 1),
            first if is_name(first) => rest.find(|one| !is_name(one)),
            first => Some(first.len_utf8()),
        };
        let word;
        (word, rest) = rest.split_at(end.unwrap_or(rest.len()));
        Some(word)
    });
    all.filter(|word| !word.starts_with('#'))
}

/// The length of the string at the start of `text`, with its quotes (GraphQL §2.9.4).
fn string_length(text: &[u8]) -> usize {
    let is_block = text.starts_with(b"\"\"\"");
    let quotes = &text[..if is_block { 3 } else { 1 }];
    let mut at = quotes.len();
    while let Some(rest @ [first, following @ ..]) = text.get(at..) {
        if rest.starts_with(quotes) {
            return at + quotes.len();
        }
        let is_escape = *first == b'\\' && (!is_block || following.starts_with(quotes));
        at += if is_escape { 1 + quotes.len() } else { 1 };
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_or_a_number_is_one_word_and_a_comment_is_none() {
        for (query, expected) in [
            ("{a(b:$c,d:[-1.5-2])}", "{|a|(|b|:|$|c|d|:|[|-1.5|-2|]|)|}"),
            ("a # b )\n ä", "a|ä"),
            (r#""\" ) \\" "" a"#, r#""\" ) \\"|""|a"#),
            (r#"""" " \""" \ """ a "\"#, r#"""" " \""" \ """|a|"\"#),
        ] {
            assert_eq!(Vec::from_iter(words(query)).join("|"), expected);
        }
    }
}
