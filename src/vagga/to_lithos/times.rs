//! Derives file modification times from file contents, so that a changed file has a different mtime in each
//! release.
//!
//! In vagga images, all copied or generated files have one of two fixed times. Web servers and browsers treat
//! a file with the same size and mtime as unchanged (RFC 9110, validators) and would keep showing the old
//! page. rsync would also skip such a file, for example a password that was replaced by one of the same
//! length.

use std::fs::File;
use std::io;

use crate::image::digest::{self, HashKind};
use crate::image::index::BLOCK_SIZE;
use crate::sys::fs::{Kind, Moment, Time, Visit};
use crate::sys::path::Root;
use crate::vagga::build::settle;
use crate::vagga::build::step::files::copy::FIXED_TIME;

/// Replaces each fixed file time with a time that is derived from the file's content, at most about six
/// months before `epoch`.
pub fn tell_versions_apart(root: &Root, epoch: i64) -> io::Result<()> {
    let made = Time { sec: epoch, nsec: 0 };
    settle::change_times(root, &|visit, time| {
        let is_file = visit.moment == Moment::Entry && visit.stat.kind() == Kind::File;
        match is_file && (time == FIXED_TIME || time == made) {
            true => of_content(visit, epoch).map(Some),
            false => Ok(None),
        }
    })
}

fn of_content(visit: &Visit<'_>, epoch: i64) -> io::Result<Time> {
    let mut file = File::from(visit.open()?);
    let mut block = vec![0; BLOCK_SIZE as usize];
    let blocks = digest::of_file(
        &mut file,
        visit.stat.size,
        HashKind::Blake2b,
        &mut block,
        &mut |_| (),
    )?;
    let [a, b, c, ..] = HashKind::Blake2b.of(&blocks.concat());
    let before = i64::from(u32::from_le_bytes([a, b, c, 0]));
    Ok(Time {
        sec: epoch - before,
        nsec: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vagga::storage::tests::Temp;
    use std::fs;

    #[test]
    fn another_page_of_the_same_size_has_another_time() {
        let t = Temp::new("times");
        let root = Root::open(&t.0).unwrap();
        let (epoch, packaged) = (1_000_000_000, Time { sec: 5, nsec: 0 });
        let time = |text: &str, time: Time| {
            fs::write(t.0.join("page"), text).unwrap();
            root.set_times("page", time, time).unwrap();
            tell_versions_apart(&root, epoch).unwrap();
            root.lstat("page").unwrap().mtime
        };
        let first = time("one", FIXED_TIME);
        assert_eq!(time("one", Time { sec: epoch, nsec: 0 }), first);
        assert_ne!(time("two", FIXED_TIME), first);
        assert!(first.sec <= epoch && first.sec > epoch - (1 << 24));
        assert_eq!(time("one", packaged), packaged);
    }
}
