//! The `vagga _logs` command, which shows the output of running services.

use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use super::{flag, BuiltIn, Failure, Flag, Globals, Parsed, Project, Work};
use crate::cli::output::print_in_colour;
use crate::cli::{Arity, Positional};
use crate::sys::poll;
use crate::vagga::cli::table::RUNNING;
use crate::vagga::run::make::registry::Found;
use crate::vagga::run::running_groups::{Groups, Target};
use crate::vagga::run::watch::control::{self, Request};
use crate::vagga::run::watch::log::{Line, Wanted};
use crate::vagga::run::watch::names::Names;

const FOLLOW: Flag = flag(
    &["-f", "--follow"],
    "Keep printing new output until the groups exit",
);
const TAIL: Flag = flag(&["-n", "--tail"], "Show only the last NUMBER lines of each group")
    .takes("NUMBER")
    .once();

pub const COMMAND: BuiltIn = BuiltIn::new("_logs", "Show the output of running services", Work::Project(run))
    .examples(&["vagga _logs", "vagga _logs --follow --tail 20 web"])
    .flags(&[FOLLOW, TAIL])
    .positionals(&[Positional {
        name: "name",
        arity: Arity::Rest,
        help: "Service groups or services (default: all)",
        offer: RUNNING,
    }])
    .rare()
    .yields();

/// A pending log request to one running service group.
struct Source<'a> {
    group: &'a Found,
    wanted: Wanted,
    /// The connection on which the response arrives.
    line: UnixStream,
}

fn run(project: &Project, _: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let last = parsed.last(TAIL.key).map(|text| {
        let bad = |_| COMMAND.wrong(&format!("Invalid value {text:?}: expected a number of lines"));
        text.parse::<usize>().map_err(bad)
    });
    let last = last.transpose()?;
    let groups = Groups::of(project)?;
    let mut sources: Vec<Source<'_>> = Vec::new();
    for (group, children) in by_group(&groups.targets(&parsed.positionals)?) {
        let wanted = Wanted {
            children,
            last,
            ..Wanted::default()
        };
        sources.extend(begin(group, wanted)?);
    }
    let mut printer = Printer::new(&sources);
    while !sources.is_empty() {
        let fds: Vec<_> = sources.iter().map(|source| source.line.as_fd()).collect();
        let ready = poll::wait(&fds, None)?;
        let mut others = Vec::new();
        for (source, is_ready) in sources.into_iter().zip(ready) {
            if !is_ready {
                others.push(source);
                continue;
            }
            let Source { group, wanted, line } = source;
            let Some(answer) = group.check(control::receive(line))? else {
                continue;
            };
            // The reader may have closed the pipe, as `head` does. This is not an error.
            if printer.print(group, &answer.lines).is_err() {
                return Ok(0);
            }
            let after = answer.lines.last().map(|line| line.number);
            let wait = after.is_none() && parsed.has(FOLLOW.key);
            if after.is_some() || wait {
                let after = after.unwrap_or(wanted.after);
                let next = Wanted {
                    after,
                    wait,
                    last: None,
                    ..wanted
                };
                others.extend(begin(group, next)?);
            }
        }
        sources = others;
    }
    Ok(0)
}

/// Groups the selected services by service group. An empty list selects all services of a group.
fn by_group<'a>(targets: &[Target<'a>]) -> Vec<(&'a Found, Vec<String>)> {
    let mut groups: Vec<(&Found, Vec<String>)> = Vec::new();
    for target in targets {
        let known = groups
            .iter_mut()
            .find(|(group, _)| std::ptr::eq(*group, target.group));
        let child = target.child.map(String::from);
        match (known, child) {
            (Some((_, children)), Some(child)) if !children.is_empty() => children.push(child),
            (Some((_, children)), _) => children.clear(),
            (None, child) => groups.push((target.group, child.into_iter().collect())),
        }
    }
    groups
}

/// Sends a log request to `group`. Returns `None` if the group has just exited.
fn begin(group: &Found, wanted: Wanted) -> Result<Option<Source<'_>>, Failure> {
    match group.begin(&Request::Log(wanted.clone())) {
        Ok(line) => Ok(Some(Source { group, wanted, line })),
        Err(e) => group.check(Err(e)).map(|_| None),
    }
}

/// Prints log lines prefixed with the service name, and with the group name if there are several groups.
struct Printer {
    labels: Vec<String>,
    names: Names,
    several: bool,
}

impl Printer {
    fn new(sources: &[Source<'_>]) -> Printer {
        let several = sources.len() > 1;
        let mut labels = Vec::new();
        for Source { group, wanted, .. } in sources {
            let children = group.running.children.keys();
            let shown = children.filter(|name| wanted.children.is_empty() || wanted.children.contains(name));
            labels.extend(shown.map(|child| label(group, child, several)));
        }
        let names: Vec<&str> = labels.iter().map(String::as_str).collect();
        Printer {
            names: Names::new(&names, io::stdout().is_terminal()),
            labels,
            several,
        }
    }

    fn print(&mut self, group: &Found, lines: &[Line]) -> io::Result<()> {
        let mut text = Vec::new();
        for line in lines {
            let name = label(group, &line.child, self.several);
            let index = self.labels.iter().position(|label| *label == name);
            let line = format!("{}\n", line.text);
            text.extend(self.names.put(index.unwrap_or(usize::MAX), line.as_bytes()));
        }
        print_in_colour(&String::from_utf8_lossy(&text))
    }
}

fn label(group: &Found, child: &str, several: bool) -> String {
    match several {
        true => format!("{}/{child}", group.name()),
        false => child.to_string(),
    }
}
