//! Lets the user edit secret text in an editor, and leaves no copy of that text behind.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, SystemTime};

use nix::libc::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use nix::sys::signal::SigSet;
use sys::poll::{self, SignalReceiver};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::digest::hex;

const FALLBACK_EDITORS: [&str; 3] = ["editor", "nano", "vi"];
const SHARED_MEMORY_DIR: &str = "/dev/shm";
const INTERRUPTED_EXIT_CODE: u8 = 130;
/// The file's age when the editor opens it. Saving then changes the modification time, however coarse the clock is.
const INITIAL_FILE_AGE: Duration = Duration::from_secs(60);

pub enum EditorOutcome {
    Saved(String),
    /// The editor has exited without a result, so it can be opened again.
    Unsaved(VaggaError),
}

/// Opens `text` as a file called `name`.
pub fn edit(name: &Path, text: &str) -> Result<EditorOutcome, VaggaError> {
    let editor = find_editor()?;
    let mask = SigSet::thread_get_mask()
        .map_err(io::Error::from)
        .with_action("read the signal mask")?;
    let signals =
        SignalReceiver::new(&[SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM]).with_action("receive signals")?;
    let result = create_private_dir().and_then(|dir| {
        let path = dir.join(name.file_name().unwrap_or(name.as_os_str()));
        let result = edit_file(&editor, &path, text, &signals);
        // The directory also has the editor's swap and backup files.
        fs::remove_dir_all(&dir).with_path("remove", &dir).and(result)
    });
    mask.thread_set_mask()
        .map_err(io::Error::from)
        .with_action("restore the signal mask")?;
    result
}

fn find_editor() -> Result<OsString, VaggaError> {
    let mut configured = ["VISUAL", "EDITOR"].into_iter().filter_map(std::env::var_os);
    let installed = || {
        FALLBACK_EDITORS
            .into_iter()
            .find(|name| sys::host_program::find(name).is_some())
    };
    configured
        .find(|command| !command.is_empty())
        .or_else(|| installed().map(OsString::from))
        .ok_or_else(|| {
            VaggaError::new("cannot find an editor")
                .with_hint("set EDITOR, or import a file with `vagga secret --on APP --env-file FILE`")
        })
}

/// Returns the options that keep `editor` from writing history, swap, undo and backup files to the home directory.
fn privacy_options(editor: &OsStr) -> &'static [&'static str] {
    let editor = editor.to_string_lossy();
    let program = editor.split_whitespace().next().unwrap_or_default();
    // `editor` and `vi` are links to programs such as `vim.basic`.
    let resolved = sys::host_program::find(program).and_then(|path| path.canonicalize().ok());
    let names = [Some(PathBuf::from(program)), resolved];
    let is_any_of = |known: &[&str]| {
        let mut stems = names
            .iter()
            .flatten()
            .filter_map(|path| path.file_stem()?.to_str());
        stems.any(|stem| known.contains(&stem))
    };
    if is_any_of(&["vim", "nvim", "gvim"]) {
        &["-n", "-i", "NONE", "-c", "set nobackup nowritebackup noundofile"]
    } else if is_any_of(&["nano"]) {
        // nano has no option that undoes `historylog` or `backupdir` of its configuration files.
        &["--ignorercfiles"]
    } else {
        &[]
    }
}

/// Prefers a directory in memory, so that even SIGKILL or a power failure leaves nothing on a disk.
fn create_private_dir() -> Result<PathBuf, VaggaError> {
    let name = format!(
        "vagga-secret-{}",
        hex(&sys::random::bytes::<8>().with_action("generate a name")?)
    );
    let create = |parent: PathBuf| {
        let dir = parent.join(&name);
        DirBuilder::new()
            .mode(0o700)
            .create(&dir)
            .with_path("create", &dir)?;
        Ok(dir)
    };
    create(SHARED_MEMORY_DIR.into()).or_else(|_: VaggaError| create(std::env::temp_dir()))
}

fn edit_file(
    editor: &OsString,
    path: &Path,
    text: &str,
    signals: &SignalReceiver,
) -> Result<EditorOutcome, VaggaError> {
    fs::write(path, text).with_path("write", path)?;
    let modified = || path.metadata().and_then(|metadata| metadata.modified());
    let opened_version = fs::File::open(path)
        .and_then(|file| file.set_modified(SystemTime::now() - INITIAL_FILE_AGE))
        .and_then(|()| modified())
        .with_path("write", path)?;
    // As for git, the variable can have arguments.
    let mut script = editor.clone();
    script.push(" \"$@\"");
    let mut command = sys::host_program::interruptible_command("sh");
    command.arg("-c").arg(script).arg("sh");
    let child = command.args(privacy_options(editor)).arg(path).spawn();
    let (status, is_interrupted) = child
        .and_then(|child| wait(child, signals))
        .with_action("run the editor")?;
    if is_interrupted {
        return Err(VaggaError::new("interrupted; nothing was saved").with_exit(INTERRUPTED_EXIT_CODE));
    }
    if !status.success() {
        return Ok(EditorOutcome::Unsaved(VaggaError::new(format!(
            "the editor {editor:?} failed ({status}), so nothing was saved"
        ))));
    }
    // A graphical editor can exit before it has even shown the file.
    if modified().with_action("read the edited file")? == opened_version {
        return Ok(EditorOutcome::Unsaved(
            VaggaError::new(format!(
                "the editor {editor:?} did not save the file, so nothing has changed"
            ))
            .with_hint(
                "save the file to accept it; a graphical editor must wait, as with EDITOR='code --wait'",
            ),
        ));
    }
    fs::File::open(path)
        .and_then(common::text::read)
        .map(EditorOutcome::Saved)
        .with_action("read the edited file")
}

/// Returns the editor's status, and whether a signal has ended the edit.
fn wait(mut editor: std::process::Child, signals: &SignalReceiver) -> io::Result<(ExitStatus, bool)> {
    let (mut has_keyboard_signal, mut is_terminated) = (false, false);
    loop {
        let status = editor.try_wait()?;
        for signal in signals.drain()? {
            // The terminal sends these to the editor too, which may handle them and continue.
            has_keyboard_signal |= [SIGINT, SIGQUIT].contains(&signal);
            if [SIGHUP, SIGTERM].contains(&signal) && status.is_none() {
                is_terminated = true;
                sys::process::kill(editor.id() as i32, signal)?;
            }
        }
        if let Some(status) = status.map_or_else(|| editor.try_wait(), |status| Ok(Some(status)))? {
            return Ok((status, is_terminated || has_keyboard_signal && !status.success()));
        }
        poll::wait(&[signals.fd()], None)?;
    }
}
