//! Builds the escape sequences that reserve the bottom lines of a terminal and draw in them. This module does
//! no I/O.
//!
//! The sequences are from ECMA-48 and the DEC VT510 manual (DECSTBM, DECSC, DECRC). All terminals that
//! identify as xterm, screen, tmux, vt100 or linux support them.

use std::fmt::Write as _;

/// Minimum number of terminal lines left for service output.
const MIN_OUTPUT_LINES: u16 = 4;
/// DECSC and DECRC, which save and restore the cursor position and attributes.
const SAVE_CURSOR: &str = "\x1b7";
const RESTORE_CURSOR: &str = "\x1b8";
/// Resets the scrolling region and erases everything below the cursor. This removes the service status lines
/// at the bottom of the terminal, even if a resize has moved them.
pub const REMOVE_BLOCK: &str = "\x1b7\x1b[r\x1b8\x1b[J";

/// The division of the terminal into an area for service output and a block of service status lines at the
/// bottom.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusBlockLayout {
    height: u16,
    width: u16,
    /// Height of the service status area at the bottom of the terminal, in lines.
    block_height: u16,
}

impl StatusBlockLayout {
    /// Computes the layout for `lines` service status lines, which may use at most half of the terminal.
    /// Returns `None` if the terminal is too small.
    pub fn new((width, height): (u16, u16), lines: usize) -> Option<StatusBlockLayout> {
        let max_height = (height / 2).min(height.saturating_sub(MIN_OUTPUT_LINES));
        let block_height = max_height.min(u16::try_from(lines).unwrap_or(u16::MAX));
        (block_height >= 2 && width > 0).then_some(StatusBlockLayout {
            height,
            width,
            block_height,
        })
    }

    /// Returns the escape sequence that reserves the bottom lines of the terminal for the service status.
    /// Existing output scrolls up as needed, and the cursor moves with it.
    pub fn reserve(&self) -> String {
        let above = self.height - self.block_height;
        // The IND escape sequence moves the cursor down one line and keeps its column. It scrolls only if the
        // cursor is on the bottom line.
        let down = "\x1bD".repeat(self.block_height.into());
        format!(
            "{down}\x1b[{}A{SAVE_CURSOR}\x1b[1;{above}r{RESTORE_CURSOR}",
            self.block_height
        )
    }

    /// Returns the escape sequence that draws `lines` in the status area at the bottom of the terminal. Lines
    /// that do not fit are replaced by a count of the omitted lines.
    pub fn draw(&self, lines: &[String]) -> String {
        let mut out = format!("{SAVE_CURSOR}\x1b[?7l");
        for (line, row) in self
            .truncate_lines(lines)
            .iter()
            .zip(self.height - self.block_height + 1..)
        {
            let _ = write!(out, "\x1b[{row};1H\x1b[2m{line}\x1b[0m\x1b[K");
        }
        out + "\x1b[?7h" + RESTORE_CURSOR
    }

    fn truncate_lines(&self, lines: &[String]) -> Vec<String> {
        let max_lines = usize::from(self.block_height);
        let cut = |line: &String| line.chars().take(self.width.into()).collect::<String>();
        if lines.len() <= max_lines {
            return lines.iter().map(cut).collect();
        }
        let mut out: Vec<String> = lines.iter().take(max_lines - 1).map(cut).collect();
        let rest = lines.len() - out.len();
        out.push(cut(&format!(" and {rest} more")));
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A minimal terminal emulator that supports text, CR, LF and the escape sequences used by this module.
    struct TerminalEmulator {
        cells: Vec<Vec<char>>,
        cursor: (usize, usize),
        saved: (usize, usize),
        /// First and last line of the scrolling region.
        region: (usize, usize),
        wraps: bool,
    }

    impl TerminalEmulator {
        fn new(width: usize, height: usize) -> TerminalEmulator {
            TerminalEmulator {
                cells: vec![vec![' '; width]; height],
                cursor: (0, 0),
                saved: (0, 0),
                region: (0, height - 1),
                wraps: true,
            }
        }

        fn feed(&mut self, text: &str) {
            let mut rest = text.chars();
            while let Some(c) = rest.next() {
                match c {
                    '\n' => self.line_down(),
                    '\r' => self.cursor.1 = 0,
                    '\x1b' => match rest.next() {
                        Some('7') => self.saved = self.cursor,
                        Some('8') => self.cursor = self.saved,
                        Some('D') => self.line_down(),
                        Some('[') => self.control(&mut rest),
                        other => panic!("ESC {other:?}"),
                    },
                    c => self.put(c),
                }
            }
        }

        fn put(&mut self, c: char) {
            let width = self.cells[0].len();
            if self.cursor.1 == width {
                if !self.wraps {
                    return;
                }
                self.cursor.1 = 0;
                self.line_down();
            }
            self.cells[self.cursor.0][self.cursor.1] = c;
            self.cursor.1 += 1;
        }

        fn line_down(&mut self) {
            if self.cursor.0 == self.region.1 {
                let width = self.cells[0].len();
                self.cells.remove(self.region.0);
                self.cells.insert(self.region.1, vec![' '; width]);
            } else {
                self.cursor.0 = (self.cursor.0 + 1).min(self.cells.len() - 1);
            }
        }

        fn control(&mut self, rest: &mut std::str::Chars<'_>) {
            let mut text = String::new();
            let end = loop {
                match rest.next().unwrap() {
                    c if c.is_ascii_alphabetic() => break c,
                    c => text.push(c),
                }
            };
            let number = |i: usize| text.split(';').nth(i).and_then(|n| n.parse::<usize>().ok());
            match end {
                'A' => self.cursor.0 -= number(0).unwrap_or(1),
                'H' => self.cursor = (number(0).unwrap() - 1, number(1).unwrap() - 1),
                'K' => self.cells[self.cursor.0][self.cursor.1..].fill(' '),
                'J' => {
                    self.cells[self.cursor.0][self.cursor.1..].fill(' ');
                    self.cells[self.cursor.0 + 1..]
                        .iter_mut()
                        .for_each(|l| l.fill(' '));
                }
                'r' => {
                    let last = number(1).unwrap_or(self.cells.len());
                    self.region = (number(0).unwrap_or(1) - 1, last - 1);
                    self.cursor = (0, 0);
                }
                'h' | 'l' => {
                    assert_eq!(text, "?7");
                    self.wraps = end == 'h';
                }
                'm' => {}
                other => panic!("CSI {text} {other}"),
            }
        }

        fn lines(&self) -> Vec<String> {
            let line = |l: &Vec<char>| l.iter().collect::<String>().trim_end().to_string();
            self.cells.iter().map(line).collect()
        }
    }

    fn block(words: &[&str]) -> Vec<String> {
        words.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn output_scrolls_above_the_block() {
        let mut terminal = TerminalEmulator::new(10, 8);
        terminal.feed("one\r\ntwo\r\nhalf");
        let screen = StatusBlockLayout::new((10, 8), 3).unwrap();
        terminal.feed(&screen.reserve());
        terminal.feed(&screen.draw(&block(&["--", "a up", "b up"])));
        assert_eq!(
            terminal.lines(),
            ["one", "two", "half", "", "", "--", "a up", "b up"]
        );
        terminal.feed("more\r\n4\r\n5\r\n6\r\n7");
        terminal.feed(&screen.draw(&block(&["--", "a down", "b up"])));
        terminal.feed("!");
        assert_eq!(
            terminal.lines(),
            ["halfmore", "4", "5", "6", "7!", "--", "a down", "b up"]
        );
        terminal.feed(REMOVE_BLOCK);
        assert_eq!(terminal.lines(), ["halfmore", "4", "5", "6", "7!", "", "", ""]);
        terminal.feed("\r\n8\r\n9");
        assert_eq!(terminal.lines()[5..], ["8", "9", ""]);
    }

    #[test]
    fn cursor_on_bottom_line_scrolls_up_with_its_text() {
        let mut terminal = TerminalEmulator::new(10, 8);
        terminal.feed("1\r\n2\r\n3\r\n4\r\n5\r\n6\r\n7\r\n8 x");
        let screen = StatusBlockLayout::new((10, 8), 2).unwrap();
        terminal.feed(&screen.reserve());
        terminal.feed(&screen.draw(&block(&["--", "a"])));
        terminal.feed("y");
        assert_eq!(terminal.lines(), ["3", "4", "5", "6", "7", "8 xy", "--", "a"]);
    }

    #[test]
    fn truncates_long_lines_and_counts_excess_lines() {
        let mut terminal = TerminalEmulator::new(6, 8);
        let screen = StatusBlockLayout::new((6, 8), 6).unwrap();
        terminal.feed(&screen.reserve());
        terminal.feed(&screen.draw(&block(&["--", "long line", "b", "c", "d", "e"])));
        assert_eq!(terminal.lines()[4..], ["--", "long l", "b", " and 3"]);
        terminal.feed(REMOVE_BLOCK);
        assert_eq!(terminal.lines(), [""; 8]);
    }

    #[test]
    fn small_screens_have_no_block() {
        for size in [(0, 24), (80, 0), (80, 1), (80, 3), (80, 5)] {
            assert_eq!(StatusBlockLayout::new(size, 3), None, "{size:?}");
        }
        assert_eq!(StatusBlockLayout::new((80, 6), 3).unwrap().block_height, 2);
        assert_eq!(
            StatusBlockLayout::new((80, 24), 100_000).unwrap().block_height,
            12
        );
    }
}
