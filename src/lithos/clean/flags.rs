//! The command line of `lithos_clean`.

use crate::cli::{Flag, Manual, Tool};
use crate::lithos::options;

/// What an option means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Opt {
    Master,
    Used,
    Unused,
    Delete,
    Days,
    Min,
    Max,
    Recent,
    Only,
    Logs,
    Verbose,
}

const FLAGS: &[Flag<Opt>] = &[
    options::config(Opt::Master),
    Flag::new(
        Opt::Used,
        &["--used"],
        "List the images that are in use (default)",
    ),
    Flag::new(Opt::Unused, &["--unused"], "List the images that are not in use"),
    Flag::new(
        Opt::Delete,
        &["--delete-unused"],
        "Delete the images that --unused lists",
    ),
    Flag::new(
        Opt::Days,
        &["-D", "--history-days"],
        "Count versions as in use that ended within the last DAYS days",
    )
    .takes("DAYS"),
    Flag::new(
        Opt::Min,
        &["--vmin", "--versions-min"],
        "Count at least NUM versions as in use, even older ones (default: 0)",
    )
    .takes("NUM"),
    Flag::new(
        Opt::Max,
        &["--vmax", "--versions-max"],
        "Count at most NUM versions as in use, even if there are more (default: 1000)",
    )
    .takes("NUM"),
    Flag::new(
        Opt::Recent,
        &["--keep-recent"],
        "Spare directories that were created or changed within this time, e.g. 1h or 2days",
    )
    .takes("DELTA"),
    Flag::new(
        Opt::Only,
        &["--only"],
        "Look at the image of this name and at no other; may be given several times",
    )
    .takes("NAME"),
    Flag::new(
        Opt::Logs,
        &["--clean-logs"],
        "Also list or delete rotated history files without a version that is in use",
    ),
    options::verbose(Opt::Verbose, "Print each deletion with the time"),
];

/// The tool.
pub const TOOL: Tool<Opt> = Tool {
    flags: FLAGS,
    values: options::VALUES,
    manual: Manual {
        section: 8,
        description: &[
            "An image is in use if an entry of a current processes file names it, if a container of it runs, or if the history \
             of the sandbox (config-log-dir) names it in a version that is kept. With used-images-list the names in that \
             file replace the history. The current version is always kept, and so is what a cluster needs: verwalter lists that in the \
             file .needed of image-dir.",
            "Candidates are directories exactly image-dir-levels below image-dir, and with image-files also files there that \
             hold a file system. The signature of an image is deleted with it. Hidden directories, backups and \
             symbolic links are never touched, and sandboxes with auto-clean: false are skipped.",
            "An image directory is left alone as a whole, with a message, if it is not certain what is in use: sandboxes with this image-dir have different values of auto-clean or image-dir-levels, there is neither history nor list, or a needed part \
             of them cannot be read.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Done."),
                ("1", "A configuration file cannot be used, or a directory was left alone because of an error."),
                ("2", "Wrong usage, or a directory could not be listed or cleaned."),
            ],
        )],
        see_also: &["lithos_tree(8)", "lithos_switch(8)"],
    },
    ..Tool::new("lithos_clean", "lists and deletes images that are no longer used")
};
