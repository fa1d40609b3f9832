//! Scans the files of an image to build its `ImageDescription`. Each file is read once, block by block.
//! Symlinks are not followed.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use sha2::{Digest as _, Sha256};

use super::description::{Attributes, Description, Writer};
use super::digest::{self, HashKind};
use super::index::BLOCK_SIZE;
use crate::sys::at;
use crate::sys::fs::{walk, xattr, Kind, Moment, Visit};
use crate::sys::path::Root;

/// Describes everything below `root` except sockets, pipes and devices. An error includes the affected path.
///
/// `map_owner` translates the UID and GID of each file, because IDs inside a user namespace differ from the
/// IDs on the host.
pub fn describe(root: &Root, owner: &dyn Fn(u32, u32) -> (u32, u32)) -> io::Result<Description> {
    describe_part(root, owner, &|_| true)
}

/// Describes only the paths below `root` for which `is_included` returns true. The parent directories of an
/// included path must be included too.
pub fn describe_part(
    root: &Root,
    owner: &dyn Fn(u32, u32) -> (u32, u32),
    is_chosen: &dyn Fn(&std::path::Path) -> bool,
) -> io::Result<Description> {
    let mut writer = Writer::default();
    let mut block = vec![0; BLOCK_SIZE as usize];
    walk(root, &mut |visit| {
        if visit.moment == Moment::Leave || !is_chosen(visit.path) {
            return Ok(());
        }
        add(&mut writer, visit, owner, &mut block)
            .map_err(|e| io::Error::new(e.kind(), format!("{:?}: {e}", visit.path)))
    })?;
    Ok(writer.finish())
}

/// Describes a single-file image. The file is read from its current position to its end.
#[cfg(feature = "verwalter")]
pub fn describe_file(file: &File) -> io::Result<Description> {
    use super::layout::{BLOCKS_OF_FILES, ONLY_FILE};
    /// The number of block digests that fit within the size limit of a description.
    const MOST_BLOCKS: u64 = 500_000;
    let size = file.metadata()?.len();
    let fits = BLOCKS_OF_FILES
        .into_iter()
        .find(|block| size / block < MOST_BLOCKS);
    let block_size = fits.ok_or_else(|| {
        io::Error::other(
            "the image file is larger than 500 GB, which is the limit; move data out of the image",
        )
    })?;
    let mut seal = Sha256::new_with_prefix(super::seal::OF_FILE);
    let (mut file, mut block) = (file.try_clone()?, vec![0; block_size as usize]);
    let blocks = digest::of_file(&mut file, size, HashKind::Blake2b, &mut block, &mut |part| {
        seal.update(part)
    })?;
    let with_mode = |mode| Attributes {
        mode,
        ..Attributes::default()
    };
    let mut writer = Writer::new(block_size);
    writer.dir("".as_ref(), &with_mode(0o755));
    writer.file(
        ONLY_FILE.as_ref(),
        size,
        &blocks,
        &seal.finalize(),
        &with_mode(0o644),
    );
    Ok(writer.finish())
}

fn add(
    writer: &mut Writer,
    visit: &Visit<'_>,
    owner: &dyn Fn(u32, u32) -> (u32, u32),
    block: &mut [u8],
) -> io::Result<()> {
    let stat = &visit.stat;
    let (uid, gid) = owner(stat.uid, stat.gid);
    let mut attributes = Attributes {
        mode: stat.permissions(),
        uid,
        gid,
        seconds: stat.mtime.sec,
        more: Vec::new(),
    };
    match stat.kind() {
        Kind::Dir => {
            attributes.more = xattr::portable(visit.open()?.as_fd())?;
            writer.dir(visit.path, &attributes);
        }
        Kind::File => {
            let mut file = File::from(visit.open()?);
            attributes.more = xattr::portable(file.as_fd())?;
            let mut content = Sha256::new();
            let mut also = |part: &[u8]| content.update(part);
            let blocks = digest::of_file(&mut file, stat.size, HashKind::Blake2b, block, &mut also)?;
            writer.file(visit.path, stat.size, &blocks, &content.finalize(), &attributes);
        }
        Kind::Symlink => {
            let target = at::read_link(visit.dir, visit.name)?;
            writer.link(visit.path, target.as_ref(), &attributes);
        }
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::index::Index;
    use crate::sys::fs::tests::Temp;
    use rustc_serialize::hex::ToHex;
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn texts_describe_the_files() {
        let t = Temp::new();
        fs::create_dir(t.0.join("bin")).unwrap();
        fs::write(t.0.join("bin/x"), vec![7; 40_000]).unwrap();
        symlink("bin/x", t.0.join("link")).unwrap();
        let root = Root::open(&t.0).unwrap();
        let all = describe(&root, &|_, _| (5, 6)).unwrap();
        let index = Index::parse(&all.index).unwrap();
        assert_eq!(index.nodes.len(), 4);
        let lines: Vec<&str> = all.attributes.lines().collect();
        assert_eq!(lines.len(), 5);
        assert!(lines[2].starts_with("777 5 6 ") && lines[2].ends_with(" -"));
        assert!(lines[4].ends_with(&Sha256::digest(vec![7; 40_000]).to_hex()));
        assert_eq!(describe(&root, &|_, _| (5, 6)).unwrap(), all);
        assert_ne!(describe(&root, &|_, _| (5, 7)).unwrap().id(), all.id());
    }
}
