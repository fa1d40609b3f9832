//! Moves the protected files out of a [layer](super::layer) that is about to be removed.
//! [`common::lithos_config::set_aside`] describes the directories.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use common::lithos_config::layers::LayerOverlay;
use common::lithos_config::set_aside::{FileProtection, sandbox_dir};
use sys::at;
use sys::fs::identity;
use sys::path::ConfinedRootDir;

use super::inheritance;
use super::layer::short_digest;

/// No container may use `layer`. An interrupted call can be repeated.
pub fn move_protected_files(scratch_dir: &Path, layer: &Path) -> io::Result<()> {
    let [process, sandbox] = [1, 2].map(|level| {
        let name = layer.iter().nth_back(level);
        name.unwrap_or_default().to_string_lossy()
    });
    let Some(protection) = FileProtection::read(scratch_dir, &sandbox, &process)? else {
        return Ok(());
    };
    let (inode, birth_time) = identity(fs::File::open(layer)?.as_fd())?;
    let id = format!("{process}.{:.8}", short_digest(&format!("{inode} {birth_time}")));
    let target = ConfinedRootDir::open(sandbox_dir(scratch_dir, &sandbox))?;
    let copies = inheritance::copy_records(layer)?;
    for overlay in LayerOverlay::read_all(layer)? {
        let LayerOverlay { mount, upper, .. } = &overlay;
        for file in overlay.protected_files(&protection)? {
            let path = mount.container_path(&file);
            let source = mount.upper_path(&file);
            let stat = upper.lstat(&source)?;
            if copies.iter().any(|copy| copy.includes(&path, &stat)) {
                continue;
            }
            let destination = Path::new(&id).join(path.strip_prefix("/").unwrap_or(&path));
            target.mkdir_all(destination.with_file_name(""), 0o755)?;
            let from = upper.resolve_parent(&source)?;
            let to = target.resolve_parent(&destination)?;
            at::rename(from.dir(), from.name, to.dir(), to.name)?;
        }
    }
    Ok(())
}
