//! Finds the rows of an exported file while its bytes pass, without a copy on disk.

use bytes::{Buf as _, BytesMut};
use meridian_proto::raft::v1;
use prost::Message as _;

use crate::database::keys::USER;

/// Length of the name of the format, with which a file begins.
const MAGIC_BYTES: usize = 8;

/// See the module. [`crate::ExportCheck`] tells whether the file is whole.
#[derive(Default)]
pub struct ExportRows {
    unread: BytesMut,
    has_header: bool,
}

impl ExportRows {
    /// Takes the next bytes, and visits the rows of the state machine in each completed chunk.
    ///
    /// # Errors
    /// A chunk cannot be decoded.
    pub fn add(
        &mut self,
        bytes: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<(), prost::DecodeError> {
        self.unread.extend_from_slice(bytes);
        while let Some(chunk) = self.next_chunk() {
            if !std::mem::replace(&mut self.has_header, true) {
                continue;
            }
            for row in v1::SnapshotRows::decode(chunk.freeze())?.rows {
                if let (0, Some(key)) = (row.column, row.key.strip_prefix(&[USER])) {
                    visit(key, &row.value);
                }
            }
        }
        Ok(())
    }

    /// `None` if the chunk is not complete yet, and at the end, whose length is zero.
    fn next_chunk(&mut self) -> Option<BytesMut> {
        let skipped = if self.has_header { 0 } else { MAGIC_BYTES };
        let (length, rest) = self.unread.get(skipped..)?.split_first_chunk()?;
        let length = u32::from_be_bytes(*length) as usize;
        if length == 0 || rest.len() < length {
            return None;
        }
        self.unread.advance(skipped + size_of::<u32>());
        Some(self.unread.split_to(length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::snapshot::Encoder;

    #[test]
    fn rows_are_found_wherever_the_file_is_cut() {
        let header = v1::Applied {
            last: Some(v1::LogId::default()),
            ..Default::default()
        };
        let mut file = Encoder::begin(Vec::new(), &header).unwrap();
        for (column, key) in [(0, "t"), (0, "ua"), (0, "ub"), (1, "uc")] {
            let (key, value) = (key.into(), "1".into());
            let rows = vec![v1::SnapshotRow { column, key, value }];
            file.add(&v1::SnapshotRows { rows }.encode_to_vec())
                .unwrap();
        }
        let file = file.end().unwrap();
        for size in 1..=file.len() {
            let (mut rows, mut found) = (ExportRows::default(), Vec::new());
            for part in file.chunks(size) {
                rows.add(part, &mut |key, value| found.extend([key, value].concat()))
                    .unwrap();
            }
            assert_eq!(found, b"a1b1");
        }
    }
}
