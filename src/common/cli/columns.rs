//! Lays out the tables that the tools print.
//!
//! Each column is as wide as its widest cell, and two spaces separate the columns. A header is the first row,
//! written in upper case.

const COLUMN_GAP: &str = "  ";

/// The alignment of the cells in a column.
#[derive(Debug, Clone, Copy)]
pub enum ColumnAlignment {
    Left,
    Right,
}

/// Formats rows as a table with left-aligned columns.
pub fn table<const N: usize>(rows: &[[String; N]]) -> String {
    aligned_table([ColumnAlignment::Left; N], rows)
}

/// Formats rows as a table with the given alignment for each column. Lines have no trailing spaces.
pub fn aligned_table<const N: usize>(alignments: [ColumnAlignment; N], rows: &[[String; N]]) -> String {
    let mut widths = [0; N];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for ((cell, width), alignment) in row.iter().zip(widths).zip(alignments) {
            // Pad manually, because `format!` panics for a width above 65535 and a cell can hold a command
            // line of any length.
            let padding = " ".repeat(width - cell.chars().count());
            line.extend(match alignment {
                ColumnAlignment::Left => [cell.as_str(), padding.as_str(), COLUMN_GAP],
                ColumnAlignment::Right => [padding.as_str(), cell.as_str(), COLUMN_GAP],
            });
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_widest_cell() {
        let rows = [
            ["NAME", "SIZE", "NOTE"],
            ["zürich", "5B", ""],
            ["db", "1.5MiB", "new"],
        ];
        let rows = rows.map(|row| row.map(String::from));
        assert_eq!(
            table(&rows),
            "NAME    SIZE    NOTE\nzürich  5B\ndb      1.5MiB  new\n"
        );
        assert_eq!(
            aligned_table(
                [
                    ColumnAlignment::Left,
                    ColumnAlignment::Right,
                    ColumnAlignment::Left
                ],
                &rows
            ),
            "NAME      SIZE  NOTE\nzürich      5B\ndb      1.5MiB  new\n"
        );
        assert_eq!(table::<2>(&[]), "");
    }

    #[test]
    fn very_long_cells_are_kept() {
        let long = "x".repeat(70_000);
        assert_eq!(table(&[[long.clone()], ["y".into()]]), format!("{long}\ny\n"));
    }
}
