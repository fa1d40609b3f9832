//! The `vagga _dump_config` command, which prints the configuration as JSON.

use super::{flag, output, BuiltIn, Failure, Flag, Globals, Parsed, Project, Work};

const PRETTY: Flag = flag(&["--pretty"], "Indent the output");

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_dump_config",
    "Print the configuration, including mixins, as JSON",
    Work::Project(run),
)
.examples(&["vagga _dump_config --pretty"])
.flags(&[PRETTY])
.rare();

fn run(project: &Project, _: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let text = match parsed.has(PRETTY.key) {
        true => serde_json::to_string_pretty(&project.config),
        false => serde_json::to_string(&project.config),
    };
    let text = text.map_err(|e| {
        Failure::new(format!(
            "cannot write the configuration as JSON: {e}; please report this bug"
        ))
    })?;
    output::out(&(text + "\n"))
}
