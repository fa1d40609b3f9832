//! Moves the protected files out of a [layer](super::layer) that is about to be removed.
//! [`common::lithos_config::set_aside`] describes the directories.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use common::lithos_config::layers::LayerMount;
use common::lithos_config::set_aside::FileProtection;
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
    let protection_file = FileProtection::file(scratch_dir, &sandbox, &process);
    let protection: FileProtection = match fs::read(&protection_file) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        text => serde_json::from_slice(&text?)?,
    };
    let (inode, birth_time) = identity(fs::File::open(layer)?.as_fd())?;
    let id = format!("{process}.{:.8}", short_digest(&format!("{inode} {birth_time}")));
    let target = ConfinedRootDir::open(protection_file.with_file_name(""))?;
    let copied = inheritance::copied_paths(layer)?;
    for (mount, upper) in LayerMount::read_all(layer)? {
        for file in mount.written_files(&upper)? {
            let path = mount.container_path(&file);
            let source = mount.upper_path(&file);
            let modified_at = upper.lstat(&source)?.mtime;
            let mut copies = copied.iter();
            let is_in_volume =
                copies.any(|(point, copied_at)| path.starts_with(point) && modified_at <= *copied_at);
            if is_in_volume || !protection.covers(&path) {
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
