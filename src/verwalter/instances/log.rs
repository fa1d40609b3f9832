//! The end of what the instances of a role have written, for those who ask why they fail.

use std::io::{self, Read, Seek, SeekFrom};

use crate::sys::path::Root;

/// A file for each sandbox, which has the name of its role; lithos keeps them there if its configuration says nothing else.
pub const DIR: &str = "/var/log/lithos/stderr";
/// Lines of a log that are shown, and bytes that are read for them.
const LINES: usize = 3;
pub const TAIL: u32 = 8000;
/// Characters of a line that are shown.
const LONGEST: usize = 300;

/// [`last_lines`] of a role of this machine.
pub fn of_role(role: &str) -> io::Result<Vec<String>> {
    let mut file = Root::open(DIR)?.open_read(format!("{role}.log"))?;
    // A shorter one is read from its beginning.
    let _ = file.seek(SeekFrom::End(-i64::from(TAIL)));
    let mut bytes = Vec::new();
    file.take(TAIL.into()).read_to_end(&mut bytes)?;
    Ok(last_lines(&String::from_utf8_lossy(&bytes)))
}

/// What programs have written last. Lithos notes each start and end there: in a crash loop that would be all, so it is shown only if
/// there is nothing else.
pub fn last_lines(log: &str) -> Vec<String> {
    let is_note = |line: &&str| line.contains(": ----- ") && line.ends_with(" -----");
    let all = log.lines().filter(|line| !line.trim().is_empty());
    let (notes, own): (Vec<&str>, Vec<&str>) = all.partition(is_note);
    let lines = if own.is_empty() { notes } else { own };
    let last = lines.iter().skip(lines.len().saturating_sub(LINES));
    last.map(|line| line.chars().take(LONGEST).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_program_says_is_not_hidden_by_its_restarts() {
        let note = "2031-04-05T06:07:08Z: ----- Starting \"shop/web.0\" -----\n";
        let log = format!("no database\n{}", note.repeat(5));
        assert_eq!(last_lines(&log), ["no database"]);
        assert_eq!(last_lines(&note.repeat(5)), [note.trim_end(); 3]);
    }
}
