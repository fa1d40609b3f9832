//! Implements `writable-root` with an overlay whose upper layer is in the container's state directory.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use crate::lithos::image::OpenedImage;
use crate::sys::mount;
use crate::sys::path::ConfinedRootDir;

/// Only the host's root user can enter this directory. The container therefore cannot change the layers behind
/// the overlay through a `!Statedir` volume, and the host's users cannot run setuid files from them.
const LAYERS_DIR: &str = ".writable-root";

/// Returns a detached, writable view of `image`. `state_dir` is the container's new state directory.
pub fn mount(image: &OpenedImage, state_dir: &Path) -> io::Result<OwnedFd> {
    let state = ConfinedRootDir::open(state_dir)?;
    state.mkdir(LAYERS_DIR, 0o700)?;
    let layers = state.subroot(LAYERS_DIR)?;
    layers.mkdir("work", 0o700)?;
    layers.mkdir("upper", 0o700)?;
    // The overlay's root directory gets the owner and mode of the upper directory.
    let top = image.root.stat("/")?;
    layers.chown("upper", top.uid, top.gid)?;
    layers.chmod("upper", top.mode & 0o777)?;
    let (upper, work) = (layers.open_dir("upper")?, layers.open_dir("work")?);
    mount::detached_overlay(&image.overlay_layers(), Some([upper.as_fd(), work.as_fd()]))
}
