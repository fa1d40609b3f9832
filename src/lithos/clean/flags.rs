//! Command-line options of `lithos_clean`.

use common::cli::{CliOption, CliProgramSpec, ManPageContent};

use crate::options;

/// A command-line option of `lithos_clean`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum LithosCleanFlag {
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

const FLAGS: &[CliOption<LithosCleanFlag>] = &[
    options::config(LithosCleanFlag::Master),
    CliOption::new(
        LithosCleanFlag::Used,
        &["--used"],
        "List the images that are in use (default)",
    ),
    CliOption::new(
        LithosCleanFlag::Unused,
        &["--unused"],
        "List the images that are not in use",
    ),
    CliOption::new(
        LithosCleanFlag::Delete,
        &["--delete-unused"],
        "Delete the images that --unused lists",
    ),
    CliOption::new(
        LithosCleanFlag::Days,
        &["-D", "--history-days"],
        "Keep the versions that were active within the last DAYS days",
    )
    .takes("DAYS"),
    CliOption::new(
        LithosCleanFlag::Min,
        &["--vmin", "--versions-min"],
        "Keep at least NUM versions, regardless of their age (default: 0)",
    )
    .takes("NUM"),
    CliOption::new(
        LithosCleanFlag::Max,
        &["--vmax", "--versions-max"],
        "Keep at most NUM versions, regardless of their age (default: 1000)",
    )
    .takes("NUM"),
    CliOption::new(
        LithosCleanFlag::Recent,
        &["--keep-recent"],
        "Keep directories that were created or modified within this period, such as 1h or 2days",
    )
    .takes("DELTA"),
    CliOption::new(
        LithosCleanFlag::Only,
        &["--only"],
        "Consider only the image with this name; can be repeated",
    )
    .takes("NAME"),
    CliOption::new(
        LithosCleanFlag::Logs,
        &["--clean-logs"],
        "Also list or delete rotated history files that contain no kept version",
    ),
    options::verbose(LithosCleanFlag::Verbose, "Print each deletion with a timestamp"),
];

/// Command-line definition and manual page of `lithos_clean`.
pub const TOOL: CliProgramSpec<LithosCleanFlag> = CliProgramSpec {
    flags: FLAGS,
    value_completions: options::VALUE_COMPLETIONS,
    manual: ManPageContent {
        section: 8,
        description: &[
            "An image is in use if a current processes file refers to it, if a running container uses it, or \
             if it belongs to a kept version in the sandbox's deployment history (config-log-dir). If \
             used-images-list is set, the names in that file are used instead of the history. The current \
             version is always kept. So are the images that a cluster needs, which verwalter lists in the \
             file .needed in image-dir.",
            "Only directories exactly image-dir-levels below image-dir are considered. With image-files, file \
             system images at that depth are considered too. An image's signature is deleted with the image. \
             Hidden directories, backups and symbolic links are never deleted, and sandboxes with auto-clean: \
             false are skipped.",
            "An entire image-dir is skipped, with a message, if the images in use cannot be determined. This \
             happens when its sandboxes have different values for auto-clean or image-dir-levels, or when the \
             history or used-images-list is missing or unreadable.",
            "Set --keep-recent to more than the time between copying an image and switching to it. A base image is \
             deleted by the first run that finds no image that refers to it. An error in any sandbox or processes file \
             stops the command before it deletes anything.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Done."),
                (
                    "1",
                    "A configuration file is invalid, or a directory was skipped because of an error.",
                ),
                (
                    "2",
                    "Invalid command line, or a directory could not be listed or cleaned.",
                ),
            ],
        )],
        see_also: &["lithos_tree(8)", "lithos_switch(8)"],
    },
    ..CliProgramSpec::new("lithos_clean", "lists and deletes images that are no longer used")
};
