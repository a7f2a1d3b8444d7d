//! The rows of a file, in about as much memory as their texts.

use prost::encoding::{decode_varint, encode_varint};

use super::row::{RowCells, SheetRow};

/// Limits of a block. Only the rows of one block are unpacked at a time.
const BLOCK_ROWS_MAX: usize = 1000;
const BLOCK_BYTES_MAX: usize = 64 << 10;

/// Rows that follow each other. Each has its distance from the last line, its size and its cells.
#[derive(Default)]
pub(crate) struct RowBlock {
    bytes: Vec<u8>,
    count: usize,
    last_line: usize,
}

impl RowBlock {
    fn push(&mut self, row: &SheetRow) {
        // The lines of a workbook can come in any order.
        let step = row.line.wrapping_sub(self.last_line);
        let size = 2 * row.cells.0.len() + usize::from(row.has_open_quote);
        encode_varint(step as u64, &mut self.bytes);
        encode_varint(size as u64, &mut self.bytes);
        self.bytes.extend_from_slice(&row.cells.0);
        (self.count, self.last_line) = (self.count + 1, row.line);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = SheetRow> {
        let (mut rest, mut line) = (&self.bytes[..], 0_usize);
        (0..self.count).map(move |_| {
            let mut number = || decode_varint(&mut rest).expect("`push` has written it") as usize;
            line = line.wrapping_add(number());
            let (size, cells);
            size = number();
            (cells, rest) = rest.split_at(size / 2);
            SheetRow {
                line,
                cells: RowCells(cells.into()),
                has_open_quote: size % 2 == 1,
            }
        })
    }

    /// Replaces each row by the result of `change`.
    pub(crate) fn rewrite(&mut self, change: impl FnMut(SheetRow) -> Option<SheetRow>) {
        let mut new = RowBlock::default();
        self.iter()
            .filter_map(change)
            .for_each(|row| new.push(&row));
        // The same memory is used again, because this thread may not get memory that it frees.
        self.bytes.clear();
        self.bytes.reserve_exact(new.bytes.len());
        self.bytes.extend_from_slice(&new.bytes);
        (self.count, self.last_line) = (new.count, new.last_line);
    }
}

/// See the module.
#[derive(Default)]
pub struct PackedRows {
    pub(crate) blocks: Vec<RowBlock>,
}

impl PackedRows {
    pub(super) fn push(&mut self, row: &SheetRow) {
        if let Some(last) = self.blocks.last_mut() {
            if last.count < BLOCK_ROWS_MAX && last.bytes.len() < BLOCK_BYTES_MAX {
                return last.push(row);
            }
            last.bytes.shrink_to_fit();
        }
        self.blocks.push(RowBlock::default());
        self.push(row);
    }

    pub fn count(&self) -> usize {
        self.blocks.iter().map(|block| block.count).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = SheetRow> {
        self.blocks.iter().flat_map(RowBlock::iter)
    }

    /// Frees each block when its rows are taken.
    pub fn into_rows(self) -> impl Iterator<Item = SheetRow> {
        self.blocks
            .into_iter()
            .flat_map(|block| Vec::from_iter(block.iter()))
    }

    /// Replaces each row by the result of `change`.
    pub(crate) fn rewrite(&mut self, mut change: impl FnMut(SheetRow) -> Option<SheetRow>) {
        self.blocks
            .iter_mut()
            .for_each(|block| block.rewrite(&mut change));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_keep_their_lines_and_cells_over_the_borders_of_blocks() {
        let lines = (1..2500).chain([usize::MAX, 7]);
        let mut rows = PackedRows::default();
        for line in lines.clone() {
            rows.push(&SheetRow::of(line, &["", &line.to_string()]));
        }
        rows.rewrite(|row| (row.line % 2 == 1).then_some(row));
        assert!(rows.iter().all(|row| row.cell(1) == row.line.to_string()));
        let odd = lines.filter(|line| line % 2 == 1);
        assert!(rows.into_rows().map(|row| row.line).eq(odd));
    }
}
