//! Identifies `lithos_knot` processes by reading `/proc`.

use std::path::Path;

use sys::proc;

/// A running `lithos_knot` process (the container launcher and init), identified by its command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LithosKnotProcess {
    pub pid: i32,
    /// The value of the `--name` argument.
    pub name: String,
    /// The value of the `--config` argument.
    pub json: String,
    /// Whether the process is setting up a container or is a container's init. This is derived from its PID
    /// namespace.
    pub role: LithosKnotProcessRole,
}

/// The role of a `lithos_knot` process: container setup or container init.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LithosKnotProcessRole {
    /// The process is setting up a container and is still in the PID namespace of `lithos_tree`.
    Setup,
    /// The process is a container's init: PID 1 of a PID namespace directly below that of `lithos_tree`.
    Init,
}

/// Returns the details of process `pid` if it runs the `lithos_knot` executable `program` with the master
/// configuration file `master`.
///
/// A process that runs `program` but has no `lithos_knot` command line yet is returned with an empty name.
pub fn identify_knot(pid: i32, master: &Path, program: &Path) -> Option<LithosKnotProcess> {
    let line = proc::command_line(pid)?;
    // During execve(2), a process briefly has the new executable but no command line. Only a later scan of
    // `/proc` can show which master configuration file the process uses.
    let is_new = line.is_empty();
    let (name, json) = if is_new {
        (String::new(), String::new())
    } else {
        parse_command_line(&line, master)?
    };
    if proc::executable_path(pid)? != program {
        return None;
    }
    let role = match proc::namespace_pids(pid)?.as_slice() {
        [_] => LithosKnotProcessRole::Setup,
        [_, 1] => LithosKnotProcessRole::Init,
        // An ordinary process in a container, or a nested `lithos_knot`.
        _ => return None,
    };
    let process = LithosKnotProcess {
        pid,
        name,
        json,
        role,
    };
    (!is_new || role == LithosKnotProcessRole::Setup).then_some(process)
}

/// Extracts the container name and its JSON configuration from a `lithos_knot` command line: `PROGRAM --name
/// NAME --master MASTER --config JSON …`.
fn parse_command_line(line: &[u8], master: &Path) -> Option<(String, String)> {
    let words: Vec<&str> = line
        .split(|b| *b == 0)
        .map(std::str::from_utf8)
        .collect::<Result<_, _>>()
        .ok()?;
    match words.as_slice() {
        [program, "--name", name, "--master", path, "--config", json, ..]
            if Path::new(program).file_name()? == "lithos_knot" && Path::new(path) == master =>
        {
            Some((name.to_string(), json.to_string()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_processes_that_are_not_knots() {
        let me = std::process::id() as i32;
        assert_eq!(identify_knot(me, Path::new("/m"), Path::new("/x")), None);
        assert_eq!(identify_knot(-1, Path::new("/m"), Path::new("/x")), None);
    }

    #[test]
    fn parses_knot_command_lines() {
        let line = b"/usr/bin/lithos_knot\0--name\0app/web.0\0--master\0/m\0--config\0{}\0--log-stderr\0";
        let found = parse_command_line(line, Path::new("/m"));
        assert_eq!(found, Some(("app/web.0".into(), "{}".into())));
        for bad in [
            &b"/usr/bin/lithos_knot\0--name\0app/web.0\0--master\0/other\0--config\0{}\0"[..],
            b"/usr/bin/lithos_cmd\0--name\0app/web.0\0--master\0/m\0--config\0{}\0",
            b"lithos_knot\0--name\0x\0",
            b"",
            b"\xff\0",
        ] {
            assert_eq!(parse_command_line(bad, Path::new("/m")), None);
        }
    }
}
