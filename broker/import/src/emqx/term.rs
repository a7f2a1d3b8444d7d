//! Values of Erlang, in which EMQX writes its rules and its tables.

/// Deeper values are refused, so that no file can overflow the stack.
pub(super) const DEPTH_MAX: usize = 32;

/// A value. It has no `Debug`, because it may hold a hash.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ErlangTerm {
    Atom(String),
    Integer(i64),
    /// A binary, or a string of a text file.
    Bytes(Vec<u8>),
    List(Vec<ErlangTerm>),
    Tuple(Vec<ErlangTerm>),
    /// A value of a type that no rule and no user has.
    Other,
}

impl ErlangTerm {
    pub(super) fn atom(&self) -> Option<&str> {
        match self {
            ErlangTerm::Atom(name) => Some(name),
            _ => None,
        }
    }

    pub(super) fn list(&self) -> Option<&[ErlangTerm]> {
        match self {
            ErlangTerm::List(items) => Some(items),
            _ => None,
        }
    }

    pub(super) fn tuple(&self) -> Option<&[ErlangTerm]> {
        match self {
            ErlangTerm::Tuple(items) => Some(items),
            _ => None,
        }
    }

    /// The first element of a tuple that begins with an atom, and the others.
    pub(super) fn tagged(&self) -> Option<(&str, &[ErlangTerm])> {
        let (first, others) = self.tuple()?.split_first()?;
        Some((first.atom()?, others))
    }

    /// The text of an atom, a binary in UTF-8, or a list of characters.
    pub(super) fn text(&self) -> Option<String> {
        let character = |item: &ErlangTerm| match item {
            ErlangTerm::Integer(code) => char::from_u32(u32::try_from(*code).ok()?),
            _ => None,
        };
        match self {
            ErlangTerm::Atom(name) => Some(name.clone()),
            ErlangTerm::Bytes(bytes) => String::from_utf8(bytes.clone()).ok(),
            ErlangTerm::List(items) => items.iter().map(character).collect(),
            _ => None,
        }
    }
}
