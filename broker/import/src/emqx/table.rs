//! Reads a table of `emqx ctl data export`: a backup of Mnesia.
//!
//! The file is a `disk_log` of Erlang: a header, and then items with their size, a mark and a value
//! in the external term format.

use std::collections::BTreeMap;

use super::term::{DEPTH_MAX, ErlangTerm};
use crate::source::SourceFile;

const FILE_MARK: [u8; 4] = [1, 2, 3, 4];
const HEADER_BYTES: usize = 8;
const ITEM_MARK: &[u8] = b"bWLA";
/// From this size on, an item has an MD5 digest of its size before its value.
const DIGEST_FROM_BYTES: usize = 65_528;
const FORMAT_VERSION: u8 = 131;

pub(super) fn is_table(file: &SourceFile) -> bool {
    file.bytes.starts_with(&FILE_MARK)
}

/// The records of the table `name`: the other fields by the key.
pub(super) fn read_table(
    file: &SourceFile,
    name: &str,
) -> Result<BTreeMap<ErlangTerm, Vec<ErlangTerm>>, String> {
    let damaged = || {
        format!(
            "{}: the table is incomplete or damaged; export it again",
            file.name
        )
    };
    let mut items = TermBytes(file.bytes.get(HEADER_BYTES..).ok_or_else(damaged)?);
    let (mut records, mut is_named) = (BTreeMap::new(), false);
    while !items.0.is_empty() {
        let item = items.item().ok_or_else(damaged)?;
        match item.tagged().ok_or_else(damaged)? {
            ("schema", [table, ..]) => is_named |= table.atom() == Some(name),
            // A key alone stands for a record that was deleted during the export.
            (table, [key]) if table == name => {
                records.remove(key);
            }
            (table, [key, fields @ ..]) if table == name => {
                records.insert(key.clone(), fields.to_vec());
            }
            _ => {}
        }
    }
    match is_named {
        true => Ok(records),
        false => Err(format!("{}: expected the table mnesia/{name}", file.name)),
    }
}

struct TermBytes<'a>(&'a [u8]);

impl<'a> TermBytes<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    /// A number of `width` bytes, the highest one first.
    fn number(&mut self, width: usize) -> Option<usize> {
        let bytes = self.take(width)?.iter();
        Some(bytes.fold(0, |number, byte| (number << 8) | usize::from(*byte)))
    }

    /// Bytes behind their number.
    fn sized(&mut self, width: usize) -> Option<&'a [u8]> {
        let count = self.number(width)?;
        self.take(count)
    }

    fn item(&mut self) -> Option<ErlangTerm> {
        let size = self.number(4)?;
        self.take(ITEM_MARK.len())
            .filter(|mark| *mark == ITEM_MARK)?;
        self.take(if size >= DIGEST_FROM_BYTES { 16 } else { 0 })?;
        TermBytes(self.take(size)?.strip_prefix(&[FORMAT_VERSION])?).term(0)
    }

    /// Values behind their number, `each` for one.
    fn terms(&mut self, width: usize, each: usize, depth: usize) -> Option<Vec<ErlangTerm>> {
        let count = self.number(width)?.checked_mul(each)?;
        (0..count).map(|_| self.term(depth + 1)).collect()
    }

    fn term(&mut self, depth: usize) -> Option<ErlangTerm> {
        let atom = |name: &[u8]| ErlangTerm::Atom(String::from_utf8_lossy(name).into_owned());
        let integer = |byte: &u8| ErlangTerm::Integer(i64::from(*byte));
        // The tags of the external term format.
        Some(match self.number(1).filter(|_| depth <= DEPTH_MAX)? {
            97 => integer(self.take(1)?.first()?),
            98 => ErlangTerm::Integer(i32::from_be_bytes(self.take(4)?.try_into().ok()?).into()),
            100 | 118 => atom(self.sized(2)?),
            115 | 119 => atom(self.sized(1)?),
            104 => ErlangTerm::Tuple(self.terms(1, 1, depth)?),
            105 => ErlangTerm::Tuple(self.terms(4, 1, depth)?),
            106 => ErlangTerm::List(Vec::new()),
            107 => ErlangTerm::List(self.sized(2)?.iter().map(integer).collect()),
            108 => {
                let items = self.terms(4, 1, depth)?;
                self.number(1).filter(|tail| *tail == 106)?;
                ErlangTerm::List(items)
            }
            109 => ErlangTerm::Bytes(self.sized(4)?.to_vec()),
            // A float, a large integer with its sign, and a map.
            70 => self.take(8).map(|_| ErlangTerm::Other)?,
            110 => {
                let count = self.number(1)?;
                self.take(count + 1).map(|_| ErlangTerm::Other)?
            }
            116 => self.terms(4, 2, depth).map(|_| ErlangTerm::Other)?,
            _ => return None,
        })
    }
}
